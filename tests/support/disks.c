/* An LD_PRELOAD library that makes directories hang, or puts them on slow volumes; see disks.py.
 *
 * It needs 64-bit Linux with glibc. It also records each file access below TEST_DISKS_ROOT on the main thread or with the GIL. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/fcntl.h>
#include <linux/stat.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>

/* The headers that declare the wrapped functions are left out, so that one signature serves them all. */
long syscall(long number, ...);
enum { SYNCED_WRITE = 2 | 4, NO_WAIT = 8, WAIT_AFTER = 4, PATH_BYTES = 1024, REPORT_BYTES = 1 << 20 };
enum { WORKING, ARMED, HUNG };
enum { VOLUMES = 32, MOUNTS = 64, FILE_SLOTS = 16381, PAGE_SLOTS = 262139, FILE_TYPE = 0170000, DIRECTORY = 0040000 };
enum { PAGE_BYTES = 4096, NEARBY_BYTES = 128 << 10, OPERATION_BYTES = 256 << 10, SYNC_STEP_BYTES = 4 << 20 };
enum { SECOND_NS = 1000000000, POLL_NS = 20000000 };

typedef struct {
    _Atomic int64_t operation_ns, bytes_per_s, latency_ns, rotates, paused;
    _Atomic int64_t reads, read_bytes, cached_reads, written_bytes, syncs, synced_bytes, operations, busy_ns, stalls;
    _Atomic int64_t idle_at_ns, head_inode, head_offset;
    _Atomic int64_t dirty_bytes[FILE_SLOTS]; /* by inode; files that collide pay for each other's writes */
} Volume;

/* All processes and the test map this from one file. */
static struct {
    _Atomic int64_t parent, state, blocked_calls, longest_pause_ns, report_bytes, mount_count;
    char directory[PATH_BYTES], trigger[PATH_BYTES], report[REPORT_BYTES];
    struct {
        int64_t volume;
        char directory[PATH_BYTES];
    } mounts[MOUNTS];
    Volume volumes[VOLUMES];
    struct {
        _Atomic int64_t key, due_ns;
    } arrivals[PAGE_SLOTS]; /* when the pages that were fetched last leave their volume's queue */
} *shared;
static const char *root;
static int (*holds_gil)(void);

__attribute__((constructor)) static void initialize(void) {
    long fd = syscall(SYS_openat, AT_FDCWD, getenv("TEST_DISKS_CONTROL"), O_RDWR);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, (int)fd, 0);
    holds_gil = dlsym(RTLD_DEFAULT, "PyGILState_Check");
    root = getenv("TEST_DISKS_ROOT");
}

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static void sleep_until(int64_t due_ns) {
    while (now_ns() < due_ns)
        clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &(struct timespec){due_ns / SECOND_NS, due_ns % SECOND_NS}, NULL);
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

static const char *path_of(long fd) {
    static __thread char path[PATH_BYTES];
    char link[32];
    int saved = errno;
    snprintf(link, sizeof link, "/proc/self/fd/%d", (int)fd);
    long length = syscall(SYS_readlinkat, AT_FDCWD, link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    errno = saved;
    return path;
}

/* Return the ordinary path of a file that a bookie names through a pinned directory. */
static const char *resolve(const char *path) {
    static const char prefix[] = "/proc/self/fd/";
    static __thread char resolved[2 * PATH_BYTES];
    if (!path || strncmp(path, prefix, sizeof prefix - 1))
        return path;
    char *rest;
    long fd = strtol(path + sizeof prefix - 1, &rest, 10);
    snprintf(resolved, sizeof resolved, "%s%s", path_of(fd), rest);
    return resolved;
}

static void enter(const char *call, const char *path) {
    path = resolve(path);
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
        sleep_until(now_ns() + POLL_NS);
}

static void time_iteration(int begins) {
    static int64_t began_ns;
    if (!is_main_thread())
        return;
    if (begins)
        began_ns = now_ns();
    else if (began_ns && shared->state == HUNG && now_ns() - began_ns > shared->longest_pause_ns)
        shared->longest_pause_ns = now_ns() - began_ns;
}

/* Volumes */

static int64_t larger(int64_t a, int64_t b) { return a > b ? a : b; }

/* A later mount hides an earlier one. */
static Volume *volume_of(const char *path) {
    for (int64_t n = root ? shared->mount_count : 0; n--;)
        if (is_below(path, shared->mounts[n].directory))
            return &shared->volumes[shared->mounts[n].volume];
    return NULL;
}

/* Return the volume of a name that may be relative to the directory `fd`. */
static Volume *volume_at(int fd, long name_address) {
    const char *name = name_address ? (const char *)name_address : "";
    char current[PATH_BYTES] = "", path[2 * PATH_BYTES];
    if (*name == '/')
        return volume_of(resolve(name));
    if (fd == AT_FDCWD)
        syscall(SYS_getcwd, current, sizeof current);
    snprintf(path, sizeof path, "%s/%s", fd == AT_FDCWD ? current : path_of(fd), name);
    return volume_of(path);
}

/* Give each volume its own st_dev, which is the first field of a struct stat. Linux uses only its lower half. */
static void set_device(Volume *volume, long status) {
    if (volume)
        *(uint64_t *)status |= (uint64_t)(1 + volume - shared->volumes) << 44;
}

static struct statx status_of(long fd) {
    struct statx status = {0};
    syscall(SYS_statx, fd, "", AT_EMPTY_PATH, STATX_TYPE | STATX_INO, &status);
    return status;
}

/* Append a request to the volume's queue, and return the time at which its transfer ends. */
static int64_t submit(Volume *volume, int64_t arrival_ns, int64_t inode, int64_t offset, int64_t bytes) {
    int64_t rate = volume->bytes_per_s, transfer_ns = rate ? (double)bytes * SECOND_NS / rate : 0;
    int64_t last_inode = atomic_exchange(&volume->head_inode, inode);
    int64_t distance = labs(offset - atomic_exchange(&volume->head_offset, offset + bytes));
    int64_t operations, cost_ns;
    if (volume->rotates) { /* read-ahead begins up to its own size after the offset that was read */
        operations = inode != last_inode || distance > larger(bytes, NEARBY_BYTES);
        cost_ns = operations * volume->operation_ns + transfer_ns;
    } else {
        operations = (bytes + OPERATION_BYTES - 1) / OPERATION_BYTES;
        cost_ns = larger(operations * volume->operation_ns, transfer_ns);
    }
    volume->operations += operations;
    volume->busy_ns += cost_ns;
    int64_t idle_ns = volume->idle_at_ns, end_ns;
    do
        end_ns = larger(idle_ns, arrival_ns) + cost_ns;
    while (!atomic_compare_exchange_weak(&volume->idle_at_ns, &idle_ns, end_ns));
    return end_ns;
}

/* Wait until `due_ns` and for the end of a pause, and return the later of these times. */
static int64_t wait_for(Volume *volume, int64_t due_ns) {
    sleep_until(due_ns);
    if (!volume->paused)
        return due_ns;
    volume->stalls++;
    while (volume->paused)
        sleep_until(now_ns() + POLL_NS);
    return now_ns();
}

static void charge_sync(Volume *volume, long fd) {
    if (!volume)
        return;
    struct statx file = status_of(fd);
    int is_directory = (file.stx_mode & FILE_TYPE) == DIRECTORY;
    int64_t dirty = is_directory ? PAGE_BYTES : atomic_exchange(&volume->dirty_bytes[file.stx_ino % FILE_SLOTS], 0);
    int64_t bytes = (dirty + PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES, at_ns = wait_for(volume, now_ns());
    if (!bytes)
        return;
    volume->head_inode = 0; /* even an append waits for the platter */
    for (int64_t done = 0; done < bytes; done += SYNC_STEP_BYTES) { /* other requests can run between the steps */
        int64_t step = bytes - done < SYNC_STEP_BYTES ? bytes - done : SYNC_STEP_BYTES;
        at_ns = wait_for(volume, submit(volume, at_ns, file.stx_ino, done, step));
        volume->synced_bytes += step;
    }
    wait_for(volume, at_ns + volume->latency_ns);
    volume->syncs++;
}

static void charge_write(Volume *volume, long fd, long bytes, long flags) {
    if (!volume || bytes <= 0)
        return;
    volume->written_bytes += bytes;
    volume->dirty_bytes[status_of(fd).stx_ino % FILE_SLOTS] += bytes;
    if (flags & SYNCED_WRITE || syscall(SYS_fcntl, fd, F_GETFL) & (O_DSYNC | O_DIRECT))
        charge_sync(volume, fd);
}

/* Return the bytes that the kernel has requested from real disks for this thread. */
static int64_t fetched_bytes(void) {
    struct rusage usage;
    getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_inblock * 512;
}

typedef struct {
    Volume *volume;
    int64_t fd, offset, began_ns, fetched_bytes;
} Read;

/* An `offset` of -1 stands for the file's position. */
static Read begin_read(Volume *volume, long fd, long offset) {
    if (!volume)
        return (Read){0};
    return (Read){volume, fd, offset < 0 ? syscall(SYS_lseek, fd, 0L, SEEK_CUR) : offset, now_ns(), fetched_bytes()};
}

static int64_t page_key(uint32_t inode, int64_t offset) { return ((int64_t)inode << 30) + offset / PAGE_BYTES; }

static void set_arrival(int64_t inode, int64_t offset, int64_t bytes, int64_t due_ns) {
    for (int64_t key = page_key(inode, offset); key < page_key(inode, offset + bytes); key++) {
        shared->arrivals[key % PAGE_SLOTS].due_ns = due_ns;
        shared->arrivals[key % PAGE_SLOTS].key = key;
    }
}

/* Return the time at which the last page of a range arrives, whichever thread has requested it. */
static int64_t arrival_of(int64_t inode, int64_t offset, int64_t bytes) {
    int64_t due_ns = 0;
    for (int64_t key = page_key(inode, offset); key <= page_key(inode, offset + bytes - 1); key++)
        if (shared->arrivals[key % PAGE_SLOTS].key == key)
            due_ns = larger(due_ns, shared->arrivals[key % PAGE_SLOTS].due_ns);
    return due_ns;
}

/* Return whether the call missed the page cache. If it does not block, the thread's next read waits instead. */
static int charge_read(Read read, int blocks) {
    static __thread int64_t due_by_volume_ns[VOLUMES];
    Volume *volume = read.volume;
    if (!volume)
        return 0;
    int64_t *due_ns = &due_by_volume_ns[volume - shared->volumes], bytes = fetched_bytes() - read.fetched_bytes;
    if (bytes) {
        int64_t arrival_ns = blocks ? wait_for(volume, read.began_ns) : read.began_ns;
        int64_t inode = status_of(read.fd).stx_ino;
        *due_ns = submit(volume, arrival_ns, inode, read.offset, bytes) + volume->latency_ns;
        set_arrival(inode, read.offset, bytes, *due_ns);
        volume->reads++;
        volume->read_bytes += bytes;
    }
    if (blocks && *due_ns) {
        wait_for(volume, *due_ns);
        *due_ns = 0;
    }
    return bytes > 0;
}

/* Return the result of a read. With NO_WAIT, a miss fails even if the real disk has responded at once. */
static long end_read(Read read, long flags, long result) {
    int missed = charge_read(read, !(flags & NO_WAIT));
    int is_cached = read.volume && !missed && result > 0;
    int64_t due_ns = is_cached ? arrival_of(status_of(read.fd).stx_ino, read.offset, result) : 0;
    int is_queued = due_ns > now_ns();
    if ((missed || is_queued) && flags & NO_WAIT)
        return errno = EAGAIN, -1;
    if (is_queued)
        wait_for(read.volume, due_ns);
    if (is_cached)
        read.volume->cached_reads++;
    return result;
}

/* Wrappers */

static Volume *enter_file(const char *call, long fd) {
    const char *path = path_of(fd);
    enter(call, path);
    return volume_of(path);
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
#define BOTH(KIND, name, ...) KIND(name, ##__VA_ARGS__) KIND(name##64, ##__VA_ARGS__)
#define POLL(name) WRAP(name, time_iteration(0), time_iteration(1))
#define STAT(name, fd, path, status) \
    WRAP(name, enter(#name, (const char *)path), if (!(int)result) set_device(volume_at(fd, path), status))
#define FD_STAT(name, fd, status) \
    WRAP(name, Volume *volume = enter_file(#name, fd), if (!(int)result) set_device(volume, status))
#define LINK(name, old_fd, old, new_fd, new)     \
    WRAP(name, enter(#name, (const char *)old); \
         if (volume_at(old_fd, old) != volume_at(new_fd, new)) return (errno = EXDEV, -1), )
/* No test cuts the power, and a slow real sync could make a healthy directory time out. */
#define SYNC(name) WRAP(name, charge_sync(enter_file(#name, a), a); return 0, )
/* Without a wait, it leaves the dirty bytes to the next sync. */
#define WRITE_BACK(name) \
    WRAP(name, Volume *volume = enter_file(#name, a); if (d & WAIT_AFTER) charge_sync(volume, a); return 0, )
#define WRITE(name, flags) WRAP(name, Volume *volume = enter_file(#name, a), charge_write(volume, a, result, flags))
#define PREFETCH(name) WRAP(name, Read read = begin_read(enter_file(#name, a), a, b), charge_read(read, 0))
/* Nothing of a hung directory is in the page cache. */
#define BEGIN_READ(call, fd, offset, flags) \
    const char *path = path_of(fd);         \
    if (!(flags & NO_WAIT))                 \
        enter(call, path);                  \
    else if (is_hung(path))                 \
        return errno = EAGAIN, -1;          \
    Read read = begin_read(volume_of(path), fd, offset)
#define READ(name, offset, flags) WRAP(name, BEGIN_READ(#name, a, offset, flags), result = end_read(read, flags, result))

BOTH(PATH, open) BOTH(PATH, fopen) BOTH(PATH, statvfs) BOTH(PATH, statfs) BOTH(AT, openat) AT(statx) AT(unlinkat)
PATH(access) PATH(opendir) PATH(mkdir) PATH(rmdir) PATH(unlink) PATH(readlink)
BOTH(STAT, stat, AT_FDCWD, a, b) BOTH(STAT, lstat, AT_FDCWD, a, b) BOTH(STAT, fstatat, a, b, c) BOTH(FD_STAT, fstat, a, b)
BOTH(STAT, __xstat, AT_FDCWD, b, c) BOTH(STAT, __lxstat, AT_FDCWD, b, c)
BOTH(STAT, __fxstatat, b, c, d) BOTH(FD_STAT, __fxstat, b, c)
LINK(rename, AT_FDCWD, a, AT_FDCWD, b) LINK(link, AT_FDCWD, a, AT_FDCWD, b)
LINK(renameat, a, b, c, d) LINK(linkat, a, b, c, d)
READ(read, -1, 0) READ(readv, -1, 0) BOTH(READ, pread, d, 0) BOTH(READ, preadv, d, 0)
READ(preadv2, d, e) READ(preadv64v2, d, e) BOTH(PREFETCH, posix_fadvise) PREFETCH(readahead)
WRITE(write, 0) WRITE(writev, 0) BOTH(WRITE, pwrite, 0) BOTH(WRITE, pwritev, 0) WRITE(pwritev2, e) WRITE(pwritev64v2, e)
BOTH(FD, ftruncate) BOTH(FD, fallocate) BOTH(FD, posix_fallocate) FD(close) FD(flock)
SYNC(fsync) SYNC(fdatasync) WRITE_BACK(sync_file_range) POLL(epoll_wait) POLL(epoll_pwait)

/* The C extension calls preadv2 by its number. */
long syscall(long number, ...) {
    static long (*real)(long, ...);
    if (!real)
        real = dlsym(RTLD_NEXT, "syscall");
    va_list list;
    va_start(list, number);
    long a = va_arg(list, long), b = va_arg(list, long), c = va_arg(list, long);
    long d = va_arg(list, long), e = va_arg(list, long), f = va_arg(list, long);
    va_end(list);
    if (number != SYS_preadv2)
        return real(number, a, b, c, d, e, f);
    BEGIN_READ("preadv2", a, d, f);
    return end_read(read, f, real(number, a, b, c, d, e, f));
}
