/* Counts a Python process's syncs, and the CPU time of its threads while they hold the GIL. See bookie_cost.py.
 *
 * CPython signals the condition variable `switch_cond` whenever it takes the GIL, and `cond` whenever it drops it.
 * The first signal of a process is the former. In `struct _gil_runtime_state`, only a mutex lies between the two. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static struct { int64_t timed, held_ns, takes, syncs, pid; } *counters; /* the measurement sets `timed` */
static int (*signal_condition)(pthread_cond_t *);
static int is_child; /* an index process has its own GIL, so only its syncs count */
static char *taken;
static __thread int64_t taken_ns;

__attribute__((constructor)) static void start(void)
{
    signal_condition = dlsym(RTLD_NEXT, "pthread_cond_signal");
    counters = mmap(NULL, sizeof *counters, PROT_READ | PROT_WRITE, MAP_SHARED, open(getenv("COUNTERS"), O_RDWR), 0);
    if (!counters->pid)
        counters->pid = getpid();
    is_child = counters->pid != getpid();
}

static int64_t thread_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * INT64_C(1000000000) + now.tv_nsec;
}

int pthread_cond_signal(pthread_cond_t *condition)
{
    if (is_child)
        return signal_condition(condition);
    if (!taken)
        taken = (char *)condition;
    if ((char *)condition == taken) {
        counters->takes++;
        taken_ns = counters->timed ? thread_ns() : 0;
    } else if (taken_ns && (char *)condition == taken - sizeof(pthread_mutex_t) - sizeof(pthread_cond_t)) {
        counters->held_ns += thread_ns() - taken_ns;
    }
    return signal_condition(condition);
}

int fdatasync(int fd)
{
    __atomic_add_fetch(&counters->syncs, 1, __ATOMIC_RELAXED);
    return (int)syscall(SYS_fdatasync, fd);
}

int fsync(int fd)
{
    __atomic_add_fetch(&counters->syncs, 1, __ATOMIC_RELAXED);
    return (int)syscall(SYS_fsync, fd);
}
