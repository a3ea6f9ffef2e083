/* Writes and syncs one group commit of the journal. Python version: storage/fs.py. */

#include "loops.h"

#ifdef __linux__ /* elsewhere fdatasync(2) does not guarantee durability */

#include <errno.h>
#include <time.h>
#include <unistd.h>

int64_t monotonic_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

int write_parts(int fd, struct iovec *parts, int count, off_t offset)
{
    while (count) {
        ssize_t written = pwritev(fd, parts, count, offset);
        if (written < 0 && errno == EINTR)
            continue;
        if (written <= 0)
            return written ? errno : EIO;
        offset += written;
        for (; count && (size_t)written >= parts->iov_len; parts++, count--)
            written -= (ssize_t)parts->iov_len;
        if (count) {
            parts->iov_base = (char *)parts->iov_base + written;
            parts->iov_len -= (size_t)written;
        }
    }
    return 0;
}

/* Releases the GIL from the start of the write to the end of the sync. */
PyObject *write_synced(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *buffers, *result = NULL;
    long long offset;
    int fd, failed = 0, sync_failed = 0;
    Py_ssize_t held = 0;
    if (!PyArg_ParseTuple(arguments, "iO!L:write_synced", &fd, &PyList_Type, &buffers, &offset))
        return NULL;
    Py_ssize_t count = PyList_Size(buffers);
    if (count > 1024) { /* IOV_MAX */
        PyErr_SetString(PyExc_ValueError, "write_synced: too many buffers");
        return NULL;
    }
    Py_buffer *views = PyMem_Malloc(((size_t)count + 1) * sizeof *views);
    struct iovec *parts = PyMem_Malloc(((size_t)count + 1) * sizeof *parts);
    if (!views || !parts) {
        PyErr_NoMemory();
        goto done;
    }
    for (; held < count; held++) {
        if (PyObject_GetBuffer(PyList_GetItem(buffers, held), &views[held], PyBUF_SIMPLE) < 0)
            goto done;
        parts[held] = (struct iovec){views[held].buf, (size_t)views[held].len};
    }
    int64_t written_ns = 0;
    Py_BEGIN_ALLOW_THREADS
    failed = write_parts(fd, parts, (int)count, offset);
    written_ns = monotonic_ns();
    if (!failed)
        sync_failed = fdatasync(fd) ? errno : 0;
    Py_END_ALLOW_THREADS
    if (failed) {
        errno = failed;
        PyErr_SetFromErrno(PyExc_OSError);
    } else {
        result = Py_BuildValue("Li", (long long)written_ns, sync_failed);
    }
done:
    while (held)
        PyBuffer_Release(&views[--held]);
    PyMem_Free(views);
    PyMem_Free(parts);
    return result;
}

#endif
