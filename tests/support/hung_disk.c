/* An LD_PRELOAD library that makes a directory hang or sync slowly, for Linux with glibc; see hung_disk.py.
 *
 * It also records each file access below HUNG_DISK_ROOT on the main thread or with the GIL. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>

/* The headers that declare the wrapped functions are left out, so that one signature serves them all. */
long syscall(long number, ...);
enum { CURRENT_DIRECTORY = -100, READ_WRITE = 2, NO_WAIT = 8, PATH_BYTES = 1024, REPORT_BYTES = 1 << 20 };
enum { WORKING, ARMED, HUNG };

static struct {
    _Atomic int64_t parent, state, blocked_calls, longest_pause_ns, report_bytes, sync_ms;
    char directory[PATH_BYTES], trigger[PATH_BYTES], report[REPORT_BYTES];
} *shared;
static const char *root;
static int (*holds_gil)(void);

__attribute__((constructor)) static void initialize(void) {
    long fd = syscall(SYS_openat, CURRENT_DIRECTORY, getenv("HUNG_DISK_CONTROL"), READ_WRITE);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, (int)fd, 0);
    holds_gil = dlsym(RTLD_DEFAULT, "PyGILState_Check");
    root = getenv("HUNG_DISK_ROOT");
}

/* Its children may block, because they serve only one directory. */
static int is_bookie(void) { return syscall(SYS_getppid) == shared->parent; }

static int is_main_thread(void) { return is_bookie() && syscall(SYS_gettid) == syscall(SYS_getpid); }

static int is_below(const char *path, const char *directory) {
    size_t length = strlen(directory);
    return !strncmp(path, directory, length) && (path[length] == '/' || !path[length]);
}

static int is_hung(const char *path) { return shared->state == HUNG && is_below(path, shared->directory); }

static void report(const char *fault, const char *call, const char *path) {
    char line[2 * PATH_BYTES];
    int length = snprintf(line, sizeof line, "%s: %s %s\n", fault, call, path + strlen(root));
    int64_t end = shared->report_bytes += length;
    if (end < REPORT_BYTES)
        memcpy(shared->report + end - length, line, length);
}

static void enter(const char *call, const char *path) {
    if (!root || !path || !is_below(path, root))
        return;
    if (is_main_thread())
        report("event loop", call, path);
    else if (is_bookie() && holds_gil && holds_gil())
        report("GIL", call, path);
    if (shared->state == ARMED && strstr(path + strlen(root), shared->trigger))
        shared->state = HUNG;
    shared->blocked_calls += is_hung(path);
    while (is_hung(path))
        nanosleep(&(struct timespec){0, 20000000}, NULL);
}

static void delay_sync(const char *path) {
    int64_t ms = shared->sync_ms;
    if (ms && is_below(path, shared->directory))
        nanosleep(&(struct timespec){ms / 1000, ms % 1000 * 1000000}, NULL);
}

static const char *path_of(long fd) {
    static __thread char path[PATH_BYTES];
    char link[32];
    int saved = errno;
    snprintf(link, sizeof link, "/proc/self/fd/%d", (int)fd);
    long length = syscall(SYS_readlinkat, CURRENT_DIRECTORY, link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    errno = saved;
    return path;
}

static void time_iteration(int begins) {
    static int64_t began_ns;
    struct timespec now;
    if (!is_main_thread())
        return;
    clock_gettime(CLOCK_MONOTONIC, &now);
    int64_t now_ns = now.tv_sec * 1000000000 + now.tv_nsec;
    if (begins)
        began_ns = now_ns;
    else if (began_ns && shared->state == HUNG && now_ns - began_ns > shared->longest_pause_ns)
        shared->longest_pause_ns = now_ns - began_ns;
}

#define WRAP(name, before, after)                                                \
    long wrapped_##name(long, long, long, long, long, long) __asm__(#name);      \
    long wrapped_##name(long a, long b, long c, long d, long e, long f) {        \
        static long (*real)(long, long, long, long, long, long);                 \
        if (!real)                                                               \
            real = dlsym(RTLD_NEXT, #name);                                      \
        before;                                                                  \
        long result = real(a, b, c, d, e, f);                                    \
        after;                                                                   \
        return result;                                                           \
    }
#define PATH(name) WRAP(name, enter(#name, (const char *)a), )
#define AT(name) WRAP(name, enter(#name, (const char *)b), )
#define FD(name) WRAP(name, enter(#name, path_of(a)), )
#define BOTH(KIND, name) KIND(name) KIND(name##64)
#define POLL(name) WRAP(name, time_iteration(0), time_iteration(1))
/* No test cuts the power, and a slow real sync could make a healthy directory time out. */
#define SYNC(name) WRAP(name, enter(#name, path_of(a)); delay_sync(path_of(a)); return 0, )
/* Nothing of a hung directory is in the page cache. */
#define FLAGGED_READ(name) \
    WRAP(name, if (!(e & NO_WAIT)) enter(#name, path_of(a)); else if (is_hung(path_of(a))) return (errno = EAGAIN, -1), )

BOTH(PATH, open) BOTH(PATH, fopen) BOTH(PATH, stat) BOTH(PATH, lstat) BOTH(PATH, statvfs) BOTH(PATH, statfs)
PATH(access) PATH(opendir) PATH(mkdir) PATH(rmdir) PATH(rename) PATH(link) PATH(unlink) PATH(readlink)
BOTH(AT, openat) BOTH(AT, fstatat) BOTH(AT, __xstat) BOTH(AT, __lxstat) AT(statx) AT(linkat) AT(unlinkat)
BOTH(FD, pread) BOTH(FD, pwrite) BOTH(FD, preadv) BOTH(FD, pwritev) BOTH(FD, fstat) BOTH(FD, ftruncate)
BOTH(FD, fallocate) BOTH(FD, posix_fallocate) BOTH(FD, posix_fadvise)
FD(read) FD(write) FD(close) FD(flock) FD(pwritev2) FD(pwritev64v2) FD(sync_file_range)
SYNC(fsync) SYNC(fdatasync) FLAGGED_READ(preadv2) FLAGGED_READ(preadv64v2) POLL(epoll_wait) POLL(epoll_pwait)
