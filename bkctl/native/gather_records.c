/* Concatenates write cache records in a given order. Python version: storage/entry_log_writer.py. */

#include "loops.h"

int records_inside(const Py_buffer *arena, const int64_t *positions, const int64_t *sizes, Py_ssize_t count,
                   Py_ssize_t *total)
{
    *total = 0;
    for (Py_ssize_t n = 0; n < count; n++) {
        if (positions[n] < 0 || positions[n] > arena->len || sizes[n] < 0
            || sizes[n] > arena->len - positions[n] || sizes[n] > PY_SSIZE_T_MAX - *total)
            return 0;
        *total += (Py_ssize_t)sizes[n];
    }
    return 1;
}

/* Releases the GIL during the copy, so that the event loop keeps running. */
PyObject *gather_records(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer arena, position_view, size_view;
    PyObject *result = NULL;
    if (!PyArg_ParseTuple(arguments, "y*y*y*:gather_records", &arena, &position_view, &size_view))
        return NULL;
    const int64_t *positions = position_view.buf, *sizes = size_view.buf;
    Py_ssize_t count = position_view.len / (Py_ssize_t)sizeof *positions, total;
    if (position_view.itemsize != sizeof *positions || size_view.itemsize != sizeof *sizes
        || size_view.len != position_view.len || !records_inside(&arena, positions, sizes, count, &total))
        PyErr_SetString(PyExc_ValueError, "gather_records: outside the arena");
    else
        result = PyBytes_FromStringAndSize(NULL, total);
    if (result) {
        char *to = PyBytes_AsString(result);
        Py_BEGIN_ALLOW_THREADS
        for (Py_ssize_t n = 0; n < count; n++) {
            memcpy(to, (const char *)arena.buf + positions[n], (size_t)sizes[n]);
            to += sizes[n];
        }
        Py_END_ALLOW_THREADS
    }
    PyBuffer_Release(&arena);
    PyBuffer_Release(&position_view);
    PyBuffer_Release(&size_view);
    return result;
}
