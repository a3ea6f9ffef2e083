/* An LD_PRELOAD library that sets the wall clock a year ahead, for `make test-next-year`.
 *
 * The kernel keeps the real time, so absolute deadlines are converted back, and files appear a year older.
 * libfaketime 0.9.10 is no alternative: it breaks either time.sleep or the timeouts of Python's locks.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define AHEAD_S (366 * 24 * 3600)
#define MONOTONIC_S_MAX 1000000000 /* a later deadline refers to the wall clock */

#define FIND_REAL(name) \
    static __typeof__(name) *real; \
    if (real == NULL) real = dlsym(RTLD_NEXT, #name)

int clock_gettime(clockid_t clock, struct timespec *now) {
    FIND_REAL(clock_gettime);
    int result = real(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += AHEAD_S;
    }
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    FIND_REAL(gettimeofday);
    int result = real(now, zone);
    now->tv_sec += AHEAD_S;
    return result;
}

time_t time(time_t *result) {
    FIND_REAL(time);
    time_t now = real(NULL) + AHEAD_S;
    if (result != NULL) {
        *result = now;
    }
    return now;
}

static struct timespec in_real_time(const struct timespec *deadline) {
    struct timespec converted = *deadline;
    if (converted.tv_sec > MONOTONIC_S_MAX) {
        converted.tv_sec -= AHEAD_S;
    }
    return converted;
}

/* RocksDB waits with this function. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    FIND_REAL(pthread_cond_timedwait);
    struct timespec converted = in_real_time(deadline);
    return real(condition, mutex, &converted);
}

/* Python's locks wait with this function if it was built for a glibc without sem_clockwait. */
int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    FIND_REAL(sem_timedwait);
    struct timespec converted = in_real_time(deadline);
    return real(semaphore, &converted);
}

/* gRPC waits with futexes. */
long syscall(long number, ...) {
    FIND_REAL(syscall);
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++) {
        words[index] = va_arg(arguments, long);
    }
    va_end(arguments);
    struct timespec converted;
    if (number == SYS_futex && (words[1] & FUTEX_CLOCK_REALTIME) && words[3] != 0) {
        converted = in_real_time((const struct timespec *)words[3]);
        words[3] = (long)&converted;
    }
    return real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
