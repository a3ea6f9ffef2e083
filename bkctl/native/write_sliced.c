/* Writes and syncs one group commit of the journal, or writes one step of a flush. Python version: storage/fs.py. */

#include "loops.h"

#ifdef __linux__ /* elsewhere fdatasync(2) does not guarantee durability */

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <time.h>
#include <unistd.h>

enum { SLICE_BYTES = 512 << 10 };

int64_t monotonic_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

/* Write up to `size` bytes of the parts, which must have that many. */
static ssize_t write_first(int fd, struct iovec *parts, size_t size, off_t offset)
{
    struct iovec *last = parts;
    for (; size > last->iov_len && last - parts < IOV_MAX - 1; last++)
        size -= last->iov_len;
    size_t whole = last->iov_len;
    last->iov_len = size < whole ? size : whole;
    ssize_t written = pwritev(fd, parts, (int)(last - parts) + 1, offset);
    last->iov_len = whole;
    return written;
}

/* A large write goes to the device in slices, so that the device works while the rest is copied to the page cache. A
 * direct write is never that large. The slices are aligned, because a folio that spans two would be written twice. */
int write_parts(int fd, struct iovec *parts, int count, off_t offset)
{
    off_t end = offset;
    for (int number = 0; number < count; number++)
        end += (off_t)parts[number].iov_len;
    while (offset < end) {
        while (!parts->iov_len)
            parts++;
        off_t slice_end = end - offset > 2 * SLICE_BYTES ? (offset + 3 * SLICE_BYTES / 2) / SLICE_BYTES * SLICE_BYTES : end;
        ssize_t written = write_first(fd, parts, (size_t)(slice_end - offset), offset);
        if (written < 0 && errno == EINTR)
            continue;
        if (written <= 0)
            return written ? errno : EIO;
        if (offset + written == slice_end && slice_end < end) /* without a wait, errors are left to the sync */
            sync_file_range(fd, offset, written, SYNC_FILE_RANGE_WRITE);
        offset += written;
        for (; (size_t)written > parts->iov_len; parts++)
            written -= (ssize_t)parts->iov_len;
        parts->iov_base = (char *)parts->iov_base + written;
        parts->iov_len -= (size_t)written;
    }
    return 0;
}

/* Releases the GIL from the start of the write to the end of the sync. */
PyObject *write_sliced(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *buffers, *result = NULL;
    long long offset;
    int fd, syncs, failed = 0, sync_failed = 0;
    Py_ssize_t held = 0;
    if (!PyArg_ParseTuple(arguments, "iO!Lp:write_sliced", &fd, &PyList_Type, &buffers, &offset, &syncs))
        return NULL;
    Py_ssize_t count = PyList_Size(buffers);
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
    if (syncs && !failed)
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
