/* An LD_PRELOAD library that sets Python's wall clock a year ahead, for `make test-next-year`.
 *
 * Other libraries keep the real time, because they pass absolute deadlines to the kernel. libfaketime 0.9.10
 * is no alternative: it breaks either time.sleep or the timeouts of Python's locks.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <link.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define AHEAD_S (366 * 24 * 3600)

/* The interpreter's code. The range is empty in other programs. */
static uintptr_t python_start, python_size;

static int note_segment_of(struct dl_phdr_info *object, size_t size, void *address) {
    for (int index = 0; index < object->dlpi_phnum; index++) {
        const ElfW(Phdr) *segment = &object->dlpi_phdr[index];
        uintptr_t start = object->dlpi_addr + segment->p_vaddr;
        if (segment->p_type == PT_LOAD && (uintptr_t)address - start < segment->p_memsz) {
            python_start = start;
            python_size = segment->p_memsz;
            return 1;
        }
    }
    return 0;
}

__attribute__((constructor)) static void find_python(void) {
    dl_iterate_phdr(note_segment_of, dlsym(RTLD_DEFAULT, "Py_IsInitialized"));
}

static time_t offset_for(void *caller) {
    return (uintptr_t)caller - python_start < python_size ? AHEAD_S : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME) {
        now->tv_sec += offset_for(__builtin_return_address(0));
    }
    return result;
}

time_t time(time_t *result) {
    struct timespec now;
    syscall(SYS_clock_gettime, CLOCK_REALTIME, &now);
    now.tv_sec += offset_for(__builtin_return_address(0));
    if (result != NULL) {
        *result = now.tv_sec;
    }
    return now.tv_sec;
}
