/* Waits for a change of a counter, on Linux. A condition variable would cost one more system call per wake-up. */

#ifndef BKCTL_FUTEX_H
#define BKCTL_FUTEX_H

#include "loops.h"

#include <sys/syscall.h>
#include <time.h>

enum { FUTEX_WAIT_PRIVATE = 128, FUTEX_WAKE_PRIVATE = 129 }; /* as in linux/futex.h, which musl does not include */

/* Wait for `futex_wake`, unless the counter differs from `seen`. `timeout` may be NULL. Return 0, or -1 with errno. */
static inline long futex_wait(uint32_t *counter, uint32_t seen, const struct timespec *timeout)
{
    return syscall(SYS_futex, counter, FUTEX_WAIT_PRIVATE, seen, timeout, NULL, 0);
}

/* Wake one waiting thread. */
static inline void futex_wake(uint32_t *counter)
{
    syscall(SYS_futex, counter, FUTEX_WAKE_PRIVATE, 1, NULL, NULL, 0);
}

#endif
