/* Splits a log stream's entry into its records. Python version: formats/log_record.py. */

#include "loops.h"

enum { HEADER_BYTES = 20 }; /* i64 meta, i64 transaction id, i32 length */

/* Return 1 if the records fill exactly `size` bytes, 0 if they do not, or -1 on error. */
static int split(const unsigned char *at, Py_ssize_t size, PyObject *metas, PyObject *txids, PyObject *payloads)
{
    const unsigned char *end = at + size;
    while (at < end) {
        if (end - at < HEADER_BYTES)
            return 0;
        uint32_t length = read_u32(at + 16);
        if (length > INT32_MAX || (Py_ssize_t)length > end - at - HEADER_BYTES)
            return 0;
        if (append_stolen(metas, PyLong_FromLongLong(read_i64(at)))
            || append_stolen(txids, PyLong_FromLongLong(read_i64(at + 8)))
            || append_stolen(payloads, PyBytes_FromStringAndSize((const char *)at + HEADER_BYTES, (Py_ssize_t)length)))
            return -1;
        at += HEADER_BYTES + length;
    }
    return 1;
}

PyObject *split_records(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer records;
    if (!PyArg_ParseTuple(arguments, "y*:split_records", &records))
        return NULL;
    PyObject *metas = PyList_New(0), *txids = PyList_New(0), *payloads = PyList_New(0), *result = NULL;
    int done = metas && txids && payloads ? split(records.buf, records.len, metas, txids, payloads) : -1;
    if (done > 0)
        result = PyTuple_Pack(3, metas, txids, payloads);
    else if (done == 0)
        result = Py_NewRef(Py_None);
    Py_XDECREF(metas);
    Py_XDECREF(txids);
    Py_XDECREF(payloads);
    PyBuffer_Release(&records);
    return result;
}
