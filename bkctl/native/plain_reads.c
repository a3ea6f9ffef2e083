/* Decodes plain version 3 reads, and encodes their responses. Python version: wire/plain_v3.py. */

#include "protobuf.h"

enum { LENGTH_BYTES = 4, IDS_BYTES = 16, HEADER_BYTES_MAX = 15, HEAD_BYTES_MAX = 96, TAIL_BYTES_MAX = 11 };

/* Parse the request between `at` and `end` into `key`. Return its header, after the size byte, or NULL. */
static const unsigned char *read_request(const unsigned char *at, const unsigned char *end, unsigned char *key)
{
    uint64_t txn_id, ledger_id, entry_id;
    if (!skip(&at, end, "\x0A", 1) || at == end)
        return NULL;
    const unsigned char *header = ++at;
    if (!skip(&at, end, "\x08\x03\x10\x01\x18", 5) || !read_varint(&at, end, &txn_id) || at - header != header[-1]
        || !skip(&at, end, "\xA2\x06", 2) || at == end || *at != end - at - 1)
        return NULL;
    at++;
    if (!skip(&at, end, "\x08", 1) || !read_varint(&at, end, &ledger_id) || !skip(&at, end, "\x10", 1)
        || !read_varint(&at, end, &entry_id) || at != end || (ledger_id | entry_id) > INT64_MAX)
        return NULL;
    write_i64(write_i64(key, (int64_t)ledger_id), (int64_t)entry_id);
    return header;
}

PyObject *plain_read(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer buffer;
    Py_ssize_t position, end;
    if (!PyArg_ParseTuple(arguments, "y*nn:plain_read", &buffer, &position, &end))
        return NULL;
    PyObject *result = NULL;
    if (position < 0 || end < position || end > buffer.len) {
        PyErr_SetString(PyExc_ValueError, "plain_read: outside the buffer");
    } else {
        const unsigned char *frame = (const unsigned char *)buffer.buf + position, *header = NULL;
        unsigned char key[IDS_BYTES];
        Py_ssize_t left = end - position - LENGTH_BYTES, length = 0;
        if (left >= 0 && read_u32(frame) <= (size_t)left) {
            length = (Py_ssize_t)read_u32(frame);
            header = read_request(frame + LENGTH_BYTES, frame + LENGTH_BYTES + length, key);
        }
        result = header ? Py_BuildValue("Ly#y#n", (long long)read_i64(key), key, (Py_ssize_t)IDS_BYTES, header,
                                        (Py_ssize_t)header[-1], position + LENGTH_BYTES + length)
                        : Py_NewRef(Py_None);
    }
    PyBuffer_Release(&buffer);
    return result;
}

/* One response frame: the bytes before the entry, the entry, and the bytes after it. */
typedef struct {
    unsigned char head[HEAD_BYTES_MAX], tail[TAIL_BYTES_MAX];
    const unsigned char *entry;
    Py_ssize_t head_bytes, entry_bytes, tail_bytes;
} Response;

static unsigned char *write_bytes(unsigned char *at, const void *bytes, Py_ssize_t count)
{
    memcpy(at, bytes, (size_t)count);
    return at + count;
}

/* Encode the response for a (header, entry, LAC) tuple. Return -1 on error. */
static int encode(PyObject *found, Response *response)
{
    const char *header;
    Py_ssize_t header_bytes;
    long long lac;
    if (!PyTuple_Check(found)) {
        PyErr_SetString(PyExc_TypeError, "plain_read_responses: no tuple");
        return -1;
    }
    if (!PyArg_ParseTuple(found, "y#y#L", &header, &header_bytes, &response->entry, &response->entry_bytes, &lac))
        return -1;
    if (header_bytes > HEADER_BYTES_MAX || response->entry_bytes < IDS_BYTES) {
        PyErr_SetString(PyExc_ValueError, "plain_read_responses: no header or no entry");
        return -1;
    }
    unsigned char start[HEAD_BYTES_MAX], *at = write_bytes(start, "\x08\x00\x10", 3); /* status; ledgerId */
    at = write_varint(at, (uint64_t)read_i64(response->entry));
    *at++ = 0x18; /* entryId */
    at = write_varint(at, (uint64_t)read_i64(response->entry + 8));
    *at++ = 0x22; /* body */
    Py_ssize_t start_bytes = write_varint(at, (uint64_t)response->entry_bytes) - start;
    response->tail[0] = 0x28; /* maxLAC */
    response->tail_bytes = write_varint(response->tail + 1, (uint64_t)lac) - response->tail;
    Py_ssize_t rest_bytes = response->entry_bytes + response->tail_bytes;

    at = response->head + LENGTH_BYTES;
    *at++ = 0x0A;
    *at++ = (unsigned char)header_bytes;
    at = write_bytes(write_bytes(at, header, header_bytes), "\x10\x00\xA2\x06", 4); /* status; readResponse */
    at = write_varint(at, (uint64_t)(start_bytes + rest_bytes));
    response->head_bytes = write_bytes(at, start, start_bytes) - response->head;
    write_u32(response->head, (uint32_t)(response->head_bytes - LENGTH_BYTES + rest_bytes));
    return 0;
}

PyObject *plain_read_responses(PyObject *module, PyObject *found)
{
    (void)module;
    PyObject *held = PySequence_Tuple(found), *frames = NULL;
    if (!held)
        return NULL;
    Py_ssize_t count = PyTuple_Size(held), encoded = 0, total = 0;
    Response *responses = PyMem_Calloc((size_t)count + 1, sizeof *responses);
    if (!responses)
        PyErr_NoMemory();
    for (; responses && encoded < count && encode(PyTuple_GetItem(held, encoded), &responses[encoded]) == 0; encoded++)
        total += responses[encoded].head_bytes + responses[encoded].entry_bytes + responses[encoded].tail_bytes;
    if (responses && encoded == count)
        frames = PyBytes_FromStringAndSize(NULL, total);
    if (frames) {
        unsigned char *at = (unsigned char *)PyBytes_AsString(frames);
        PyThreadState *released = release_gil_for((size_t)total);
        for (const Response *each = responses; each < responses + count; each++) {
            at = write_bytes(at, each->head, each->head_bytes);
            at = write_bytes(at, each->entry, each->entry_bytes);
            at = write_bytes(at, each->tail, each->tail_bytes);
        }
        regain_gil(released);
    }
    PyMem_Free(responses);
    Py_DECREF(held);
    return frames;
}
