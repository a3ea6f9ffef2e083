/* Parses successful read responses. Python version: wire/client_connection.py. */

#include "loops.h"

enum { KIND_AT = 4, IDS_AT = 12, RESPONSE_BYTES = 28 }; /* length 4 | packet header 4 | result code 4 | ids */

static const char SUCCESS_HEADER[IDS_AT - KIND_AT] = {2, 2};

PyObject *read_responses(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer responses;
    Py_ssize_t start, body_bytes_max;
    if (!PyArg_ParseTuple(arguments, "y*nn:read_responses", &responses, &start, &body_bytes_max))
        return NULL;
    const unsigned char *at = responses.buf, *end = at + responses.len;
    PyObject *found = start < 0 || start > responses.len ? NULL : PyList_New(0);
    if (!found && !PyErr_Occurred())
        PyErr_SetString(PyExc_ValueError, "read_responses: outside the buffer");
    for (at += found ? start : responses.len;
         end - at >= RESPONSE_BYTES && memcmp(at + KIND_AT, SUCCESS_HEADER, sizeof SUCCESS_HEADER) == 0;) {
        Py_ssize_t size = (Py_ssize_t)read_u32(at) + KIND_AT;
        if (size < RESPONSE_BYTES || size > end - at || size - KIND_AT > body_bytes_max)
            break;
        PyObject *response = Py_BuildValue("((LL)y#)", (long long)read_i64(at + IDS_AT),
                                           (long long)read_i64(at + IDS_AT + 8), (const char *)at + RESPONSE_BYTES,
                                           size - RESPONSE_BYTES);
        int failed = !response || PyList_Append(found, response) < 0;
        Py_XDECREF(response);
        if (failed) {
            Py_CLEAR(found);
            break;
        }
        at += size;
    }
    PyObject *result = found ? Py_BuildValue("Nn", found, (Py_ssize_t)(at - (const unsigned char *)responses.buf)) : NULL;
    PyBuffer_Release(&responses);
    return result;
}
