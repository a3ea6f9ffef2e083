/* Cuts a block of add frames at a frame boundary. Python version: formats/request_v2.py. */

#include "loops.h"

enum { LENGTH_BYTES = 4, LEDGER_ID_AT = 28, ENTRY_ID_AT = 36, IDS_END = 44 };

PyObject *cut_adds(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer block;
    Py_ssize_t start, bytes_max;
    if (!PyArg_ParseTuple(arguments, "y*nn:cut_adds", &block, &start, &bytes_max))
        return NULL;
    if (start < 0 || start > block.len) {
        PyBuffer_Release(&block);
        PyErr_SetString(PyExc_ValueError, "cut_adds: invalid offset");
        return NULL;
    }
    const unsigned char *data = block.buf;
    Py_ssize_t last = start, end = start, largest = 0;
    while (end < block.len) {
        Py_ssize_t size = block.len - end;
        if (size >= LENGTH_BYTES && read_u32(data + end) < (size_t)(size - LENGTH_BYTES))
            size = LENGTH_BYTES + (Py_ssize_t)read_u32(data + end);
        if (end > start && end + size - start > bytes_max)
            break;
        last = end;
        end += size;
        if (size > largest)
            largest = size;
    }
    long long ledger_id = -1, entry_id = -1;
    if (end - last >= IDS_END) {
        ledger_id = read_i64(data + last + LEDGER_ID_AT);
        entry_id = read_i64(data + last + ENTRY_ID_AT);
    }
    PyBuffer_Release(&block);
    return Py_BuildValue("nnLL", end, largest, ledger_id, entry_id);
}
