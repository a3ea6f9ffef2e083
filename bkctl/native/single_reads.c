/* Encodes pipelined single reads, and matches their responses. Python version: wire/client_connection.py. */

#include "loops.h"

enum { LENGTH_BYTES = 4, IDS_BYTES = 16 };
enum { REQUEST_IDS_AT = 8, REQUEST_BYTES = 24 };    /* length 4 | packet header 4 | ids */
enum { RESPONSE_IDS_AT = 12, RESPONSE_BYTES = 28 }; /* length 4 | packet header 4 | result code 4 | ids */

static const char SUCCESS_HEADER[RESPONSE_IDS_AT - LENGTH_BYTES] = {2, 2};

/* Return the request frames for a tuple of entry ids, or NULL on error. */
static PyObject *pack_requests(uint32_t header, long long ledger_id, PyObject *entry_ids)
{
    Py_ssize_t count = PyTuple_Size(entry_ids);
    PyObject *frames = PyBytes_FromStringAndSize(NULL, count * REQUEST_BYTES);
    unsigned char *at = frames ? (unsigned char *)PyBytes_AsString(frames) : NULL;
    for (Py_ssize_t n = 0; frames && n < count; n++) {
        long long entry_id = PyLong_AsLongLong(PyTuple_GetItem(entry_ids, n));
        write_u32(at, REQUEST_BYTES - LENGTH_BYTES);
        write_u32(at + LENGTH_BYTES, header);
        at = write_i64(write_i64(at + REQUEST_IDS_AT, ledger_id), entry_id);
        if (entry_id == -1 && PyErr_Occurred())
            Py_CLEAR(frames);
    }
    return frames;
}

/* Append `request`, a tuple of one request id, to those that wait for the entry. Return -1 on error. */
static int add_waiter(PyObject *waiting, const char *ids, PyObject *request)
{
    PyObject *key = PyBytes_FromStringAndSize(ids, IDS_BYTES);
    PyObject *earlier = key ? Py_XNewRef(PyDict_GetItemWithError(waiting, key)) : NULL;
    PyObject *requests = earlier ? PySequence_Concat(earlier, request) : PyErr_Occurred() ? NULL : Py_NewRef(request);
    int result = requests ? PyDict_SetItem(waiting, key, requests) : -1;
    Py_XDECREF(requests);
    Py_XDECREF(earlier);
    Py_XDECREF(key);
    return result;
}

PyObject *request_reads(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *waiting, *request_id, *ids;
    unsigned int header;
    long long ledger_id;
    if (!PyArg_ParseTuple(arguments, "O!OILO:request_reads", &PyDict_Type, &waiting, &request_id, &header, &ledger_id, &ids))
        return NULL;
    PyObject *entry_ids = PySequence_Tuple(ids), *request = entry_ids ? PyTuple_Pack(1, request_id) : NULL;
    PyObject *frames = request ? pack_requests(header, ledger_id, entry_ids) : NULL;
    const char *start = frames ? PyBytes_AsString(frames) : NULL;
    for (Py_ssize_t at = 0, end = frames ? PyBytes_Size(frames) : 0; frames && at < end; at += REQUEST_BYTES) {
        if (add_waiter(waiting, start + at + REQUEST_IDS_AT, request) < 0)
            Py_CLEAR(frames);
    }
    Py_XDECREF(request);
    Py_XDECREF(entry_ids);
    return frames;
}

/* Remove and return the id of the oldest request that waits for the entry. Return NULL if none does, or on error. */
static PyObject *take_waiter(PyObject *waiting, const unsigned char *ids)
{
    PyObject *key = PyBytes_FromStringAndSize((const char *)ids, IDS_BYTES);
    PyObject *requests = key ? Py_XNewRef(PyDict_GetItemWithError(waiting, key)) : NULL;
    PyObject *request_id = requests ? Py_XNewRef(PyTuple_GetItem(requests, 0)) : NULL;
    if (request_id && PyTuple_Size(requests) > 1) {
        PyObject *later = PyTuple_GetSlice(requests, 1, PyTuple_Size(requests));
        if (!later || PyDict_SetItem(waiting, key, later) < 0)
            Py_CLEAR(request_id);
        Py_XDECREF(later);
    } else if (request_id && PyDict_DelItem(waiting, key) < 0) {
        Py_CLEAR(request_id);
    }
    Py_XDECREF(requests);
    Py_XDECREF(key);
    return request_id;
}

/* Append the id and the entry of a response frame to the two lists of its request. Return -1 on error. */
static int add_arrival(PyObject *arrived, PyObject *request_id, const unsigned char *frame, Py_ssize_t size)
{
    PyObject *lists = Py_XNewRef(PyDict_GetItemWithError(arrived, request_id));
    if (!lists && !PyErr_Occurred() && (lists = Py_BuildValue("[][]")) && PyDict_SetItem(arrived, request_id, lists) < 0)
        Py_CLEAR(lists);
    PyObject *entries = lists ? PyTuple_GetItem(lists, 1) : NULL;
    int failed = !entries
                 || append_stolen(PyTuple_GetItem(lists, 0), PyLong_FromLongLong(read_i64(frame + RESPONSE_IDS_AT + 8))) < 0
                 || append_stolen(entries, PyBytes_FromStringAndSize((const char *)frame + RESPONSE_BYTES, size - RESPONSE_BYTES)) < 0;
    Py_XDECREF(lists);
    return failed ? -1 : 0;
}

PyObject *read_responses(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *waiting, *arrived;
    Py_buffer responses;
    Py_ssize_t start, body_bytes_max;
    if (!PyArg_ParseTuple(arguments, "O!O!y*nn:read_responses", &PyDict_Type, &waiting, &PyDict_Type, &arrived, &responses,
                          &start, &body_bytes_max))
        return NULL;
    if (start < 0 || start > responses.len) {
        PyErr_SetString(PyExc_ValueError, "read_responses: outside the buffer");
        start = responses.len;
    }
    while (responses.len - start >= RESPONSE_BYTES) {
        const unsigned char *frame = (const unsigned char *)responses.buf + start;
        int64_t size = LENGTH_BYTES + (int64_t)read_u32(frame);
        if (memcmp(frame + LENGTH_BYTES, SUCCESS_HEADER, sizeof SUCCESS_HEADER) != 0 || size < RESPONSE_BYTES
            || size > responses.len - start || size - LENGTH_BYTES > body_bytes_max)
            break;
        PyObject *request_id = take_waiter(waiting, frame + RESPONSE_IDS_AT);
        int taken = request_id && add_arrival(arrived, request_id, frame, (Py_ssize_t)size) == 0;
        Py_XDECREF(request_id);
        if (!taken)
            break;
        start += (Py_ssize_t)size;
    }
    PyBuffer_Release(&responses);
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(start);
}
