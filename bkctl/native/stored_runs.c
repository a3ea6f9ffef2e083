/* Parses successful add responses into runs of consecutive entries. Python version: wire/client_connection.py. */

#include "loops.h"

enum { IDS_AT = 12, LEDGER_BYTES = 8, RESPONSE_BYTES = 28 }; /* length 4 | packet header 4 | result code 4 | ids */

static const char SUCCESS_HEADER[IDS_AT] = {0, 0, 0, RESPONSE_BYTES - 4, 2, 1};

PyObject *stored_runs(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer responses;
    Py_ssize_t start;
    if (!PyArg_ParseTuple(arguments, "y*n:stored_runs", &responses, &start))
        return NULL;
    const unsigned char *at = responses.buf, *end = at + responses.len;
    PyObject *runs = start < 0 || start > responses.len ? NULL : PyList_New(0);
    if (!runs && !PyErr_Occurred())
        PyErr_SetString(PyExc_ValueError, "stored_runs: outside the buffer");
    for (at += runs ? start : responses.len; end - at >= RESPONSE_BYTES && memcmp(at, SUCCESS_HEADER, IDS_AT) == 0;) {
        const unsigned char *first = at;
        int64_t entry_id = read_i64(at + IDS_AT + LEDGER_BYTES), last = entry_id;
        for (at += RESPONSE_BYTES; last < INT64_MAX && end - at >= RESPONSE_BYTES; at += RESPONSE_BYTES, last++) {
            if (memcmp(at, first, IDS_AT + LEDGER_BYTES) != 0 || read_i64(at + IDS_AT + LEDGER_BYTES) != last + 1)
                break;
        }
        PyObject *run = tuple_of(PyLong_FromLongLong(read_i64(first + IDS_AT)), PyLong_FromLongLong(entry_id),
                                 PyLong_FromLongLong(last));
        int failed = !run || PyList_Append(runs, run) < 0;
        Py_XDECREF(run);
        if (failed) {
            Py_CLEAR(runs);
            break;
        }
    }
    PyObject *result = runs ? Py_BuildValue("On", runs, (Py_ssize_t)(at - (const unsigned char *)responses.buf)) : NULL;
    Py_XDECREF(runs);
    PyBuffer_Release(&responses);
    return result;
}
