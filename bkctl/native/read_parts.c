/* Reads several file ranges while the GIL is released. Python version: storage/fs.py. */

#define _GNU_SOURCE
#include "loops.h"

static thread_local long long waited_ns;

long long disk_wait_ns(void)
{
    return waited_ns;
}

#ifdef __linux__

#include <errno.h>
#include <fcntl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifndef RWF_NOWAIT
#define RWF_NOWAIT 8
#endif

enum { PROBED_BYTES_MAX = 16 << 10, CACHED_NS = 50000 };

static void read_part(Part *part)
{
    while (part->count < part->size) {
        ssize_t count = pread(part->fd, part->to + part->count, (size_t)(part->size - part->count),
                              part->offset + part->count);
        if (count < 0 && errno == EINTR)
            continue;
        if (count < 0)
            part->failure = errno;
        if (count <= 0) /* the end of the file */
            return;
        part->count += count;
    }
}

/* Read a part from the page cache. Return 0 if it is not all there, or the file system cannot tell. */
static int read_resident(Part *part)
{
    struct iovec to = {part->to, (size_t)part->size};
    /* Older C libraries have no wrapper. A 64-bit kernel takes the whole offset from the first of its two words. */
    ssize_t count = syscall(SYS_preadv2, (long)part->fd, &to, 1L, (long)part->offset, (long)(part->offset >> 32),
                            (long)RWF_NOWAIT);
    part->count = count > 0 ? count : 0;
    return count == part->size;
}

static long long clock_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Return how often this thread has slept. Unlike the elapsed time, that does not depend on the load of the CPUs. */
static long sleeps(void)
{
    struct rusage usage;
    return getrusage(RUSAGE_THREAD, &usage) ? 0 : usage.ru_nvcsw;
}

/* From the first range that is not in the page cache, submit all to the disk at once, and then read them.
 * A large range is not probed, because its miss would start the kernel's read-ahead, which also loads the gaps. */
void read_at_once(Part *parts, Py_ssize_t count)
{
    long slept = sleeps();
    long long began_ns = clock_ns();
    while (count > 1 && parts->size <= PROBED_BYTES_MAX && read_resident(parts))
        parts++, count--;
    for (Py_ssize_t i = 0; count > 1 && i < count; i++)
        posix_fadvise(parts[i].fd, parts[i].offset, parts[i].size, POSIX_FADV_WILLNEED);
    for (Py_ssize_t i = 0; i < count; i++)
        read_part(&parts[i]);
    long long took_ns = clock_ns() - began_ns;
    if (took_ns > CACHED_NS && sleeps() > slept)
        waited_ns += took_ns;
}

/* Parse a (descriptor, size, offset) tuple, and allocate its buffer. */
static int prepare(Part *part, PyObject *wanted)
{
    if (!PyTuple_Check(wanted)) {
        PyErr_SetString(PyExc_TypeError, "read_parts: no part of a file");
        return -1;
    }
    if (!PyArg_ParseTuple(wanted, "inL:read_parts", &part->fd, &part->size, &part->offset))
        return -1;
    part->found = PyBytes_FromStringAndSize(NULL, part->size); /* fails if the size is negative */
    part->to = part->found ? PyBytes_AsString(part->found) : NULL;
    return part->found ? 0 : -1;
}

/* Return the bytes of a part, or its errno. */
static PyObject *result_of(Part *part)
{
    if (part->failure)
        return PyLong_FromLong(part->failure);
    return part->count == part->size ? Py_NewRef(part->found) : PyBytes_FromStringAndSize(part->to, part->count);
}

PyObject *read_parts(PyObject *module, PyObject *wanted)
{
    (void)module;
    if (!PyList_Check(wanted)) {
        PyErr_SetString(PyExc_TypeError, "read_parts: no list");
        return NULL;
    }
    Py_ssize_t count = PyList_Size(wanted), prepared = 0;
    Part *parts = PyMem_Calloc((size_t)count + 1, sizeof *parts);
    PyObject *results = parts ? PyList_New(0) : PyErr_NoMemory();
    while (results && prepared < count && prepare(&parts[prepared], PyList_GetItem(wanted, prepared)) == 0)
        prepared++;
    if (results && prepared == count) {
        Py_BEGIN_ALLOW_THREADS
        read_at_once(parts, count);
        Py_END_ALLOW_THREADS
        for (Py_ssize_t i = 0; results && i < count; i++) {
            PyObject *result = result_of(&parts[i]);
            if (!result || PyList_Append(results, result) < 0)
                Py_CLEAR(results);
            Py_XDECREF(result);
        }
    } else {
        Py_CLEAR(results);
    }
    for (Py_ssize_t i = 0; parts && i < count; i++)
        Py_XDECREF(parts[i].found);
    PyMem_Free(parts);
    return results;
}

#endif
