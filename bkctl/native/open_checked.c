/* Verifies and unpacks an entry with a CRC digest. Python version: formats/entry.py. */

#include "loops.h"

enum { HEADER_BYTES = 32, DIGEST_BYTES_MAX = 8, RESPONSE_BYTES = 28, LENGTH_BYTES = 4 };

static const unsigned char READ_HEADER[] = {2, 2, 0, 0}, SUCCESS[4]; /* version and opcode; return code 0 */

/* The expected ids and digest type of an entry. */
typedef struct {
    PyObject *crc;
    Py_ssize_t digest_bytes;
    long long ledger_id, entry_id;
} Expected;

/* Return the payload of the entry at `header`, None if it is another entry or corrupt, or NULL on error. */
static PyObject *open_payload(const Expected *expected, const unsigned char *header, Py_ssize_t size)
{
    Py_ssize_t digest_bytes = expected->digest_bytes, payload_bytes = size - HEADER_BYTES - digest_bytes;
    if (digest_bytes < 4 || digest_bytes > DIGEST_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "open_checked: invalid digest size");
        return NULL;
    }
    if (payload_bytes < 0 || read_i64(header) != expected->ledger_id || read_i64(header + 8) != expected->entry_id)
        return Py_NewRef(Py_None);
    const unsigned char *digest = header + HEADER_BYTES;
    PyObject *payload = PyBytes_FromStringAndSize((const char *)digest + digest_bytes, payload_bytes);
    unsigned char computed[DIGEST_BYTES_MAX];
    if (!payload || write_digest(expected->crc, header, payload, computed, digest_bytes) < 0) {
        Py_XDECREF(payload);
        return NULL;
    }
    if (memcmp(digest, computed, (size_t)digest_bytes) != 0) {
        Py_DECREF(payload);
        return Py_NewRef(Py_None);
    }
    return payload;
}

/* Return (entry id, payload, LAC, length), or None. Steals the reference to `payload`. */
static PyObject *entry_fields(const Expected *expected, const unsigned char *header, PyObject *payload)
{
    if (!payload || payload == Py_None)
        return payload;
    return Py_BuildValue("LNLL", expected->entry_id, payload, (long long)read_i64(header + 16),
                         (long long)read_i64(header + 24));
}

PyObject *open_checked(PyObject *module, PyObject *arguments)
{
    (void)module;
    Expected expected;
    PyObject *body;
    if (!PyArg_ParseTuple(arguments, "OnLLO:open_checked", &expected.crc, &expected.digest_bytes,
                          &expected.ledger_id, &expected.entry_id, &body))
        return NULL;
    if (!PyBytes_Check(body))
        return Py_NewRef(Py_None);
    const unsigned char *header = (const unsigned char *)PyBytes_AsString(body);
    return entry_fields(&expected, header, open_payload(&expected, header, PyBytes_Size(body)));
}

/* Return whether the frame of `size` bytes is exactly one successful response with the expected entry. */
static int is_expected_response(const Expected *expected, const unsigned char *frame, Py_ssize_t size)
{
    return size >= RESPONSE_BYTES && read_u32(frame) == (uint64_t)size - LENGTH_BYTES
           && memcmp(frame + 4, READ_HEADER, 4) == 0 && memcmp(frame + 8, SUCCESS, 4) == 0
           && read_i64(frame + 12) == expected->ledger_id && read_i64(frame + 20) == expected->entry_id;
}

PyObject *open_response(PyObject *module, PyObject *arguments)
{
    (void)module;
    Expected expected;
    PyTypeObject *type;
    const char *data;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(arguments, "O!OnLLy#:open_response", &PyType_Type, &type, &expected.crc,
                          &expected.digest_bytes, &expected.ledger_id, &expected.entry_id, &data, &size))
        return NULL;
    const unsigned char *frame = (const unsigned char *)data, *header = frame + RESPONSE_BYTES;
    if (!is_expected_response(&expected, frame, size))
        return Py_NewRef(Py_None);
    PyObject *found = entry_fields(&expected, header, open_payload(&expected, header, size - RESPONSE_BYTES));
    if (!found || found == Py_None)
        return found;
    newfunc new_tuple = (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new); /* a NamedTuple's own __new__ is slower */
    PyObject *fields = PyType_IsSubtype(type, &PyTuple_Type) ? PyTuple_Pack(1, found) : NULL;
    PyObject *entry = fields ? new_tuple(type, fields, NULL) : NULL;
    if (!entry && !PyErr_Occurred())
        PyErr_SetString(PyExc_TypeError, "open_response: expected a subclass of tuple");
    Py_XDECREF(fields);
    Py_DECREF(found);
    return entry;
}
