/* Follows the size fields of an entry log. Python version: formats/entry_log.py. */

#include "loops.h"

enum { SIZE_BYTES = 4, IDS_BYTES = 16 };

typedef struct {
    int64_t offset, size, ledger_id, entry_id;
} Row;

PyObject *split_entries(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer view;
    long long at, count_max, entry_bytes_max;
    if (!PyArg_ParseTuple(arguments, "y*LLL:split_entries", &view, &at, &count_max, &entry_bytes_max))
        return NULL;
    PyObject *result = NULL;
    Row *rows = NULL;
    if (at < 0 || at > view.len || count_max < 0) {
        PyErr_SetString(PyExc_ValueError, "split_entries: outside the data, or a negative count");
        goto done;
    }
    long long fitting = (view.len - at) / (SIZE_BYTES + IDS_BYTES), left = count_max < fitting ? count_max : fitting;
    if (!(rows = PyMem_Malloc(((size_t)left + 1) * sizeof *rows))) {
        PyErr_NoMemory();
        goto done;
    }
    Py_ssize_t count = 0;
    for (; left > 0 && view.len - at >= SIZE_BYTES + IDS_BYTES; left--) {
        const unsigned char *record = (const unsigned char *)view.buf + at;
        int64_t size = read_u32(record), ledger_id = read_i64(record + SIZE_BYTES), entry_id = read_i64(record + SIZE_BYTES + 8);
        if (size < IDS_BYTES || size > INT32_MAX || size > entry_bytes_max || size > view.len - at - SIZE_BYTES)
            break;
        if (ledger_id >= 0 && entry_id >= 0)
            rows[count++] = (Row){at + SIZE_BYTES, size, ledger_id, entry_id};
        at += SIZE_BYTES + size;
    }
    result = Py_BuildValue("y#L", (char *)rows, count * (Py_ssize_t)sizeof *rows, at);
done:
    PyMem_Free(rows);
    PyBuffer_Release(&view);
    return result;
}
