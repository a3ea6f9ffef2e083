/* Packs add frames with CRC digests. Python version: formats/entry.py. */

#include "loops.h"

enum { LENGTH_BYTES = 4, PREFIX_BYTES = 24, HEADER_BYTES = 32, CRC32C_BYTES = 4, DIGEST_BYTES_MAX = 8 };

int write_digest(PyObject *crc, const unsigned char *header, PyObject *payload, unsigned char *at, Py_ssize_t size)
{
    PyObject *bytes = PyBytes_FromStringAndSize((const char *)header, HEADER_BYTES);
    PyObject *first = bytes ? PyObject_CallFunctionObjArgs(crc, bytes, NULL) : NULL;
    PyObject *both = first ? PyObject_CallFunctionObjArgs(crc, payload, first, NULL) : NULL;
    unsigned long value = both ? PyLong_AsUnsignedLong(both) : 0;
    Py_XDECREF(bytes);
    Py_XDECREF(first);
    Py_XDECREF(both);
    if (PyErr_Occurred())
        return -1;
    memset(at, 0, (size_t)size);
    write_u32(at + size - 4, (uint32_t)value);
    return 0;
}

/* Return the total size of the frames, or -1 on error. */
static Py_ssize_t frames_bytes(PyObject *payloads, Py_ssize_t head_bytes)
{
    Py_ssize_t total = 0;
    for (Py_ssize_t i = 0, count = PyList_Size(payloads); i < count; i++) {
        Py_ssize_t size = PyBytes_Size(PyList_GetItem(payloads, i)); /* raises TypeError unless it is bytes */
        if (size < 0)
            return -1;
        if (size > INT32_MAX - head_bytes || size > PY_SSIZE_T_MAX - total - head_bytes) {
            PyErr_SetString(PyExc_ValueError, "pack_checked: too large for a frame");
            return -1;
        }
        total += head_bytes + size;
    }
    return total;
}

PyObject *pack_frames(PyObject *crc, Py_ssize_t digest_bytes, PyObject *prefix, long long ledger_id, long long entry_id,
                      long long lac, long long *length, PyObject *payloads)
{
    if (PyBytes_Size(prefix) != PREFIX_BYTES || digest_bytes < 4 || digest_bytes > DIGEST_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "pack_checked: invalid frame layout");
        return NULL;
    }
    Py_ssize_t head_bytes = LENGTH_BYTES + PREFIX_BYTES + HEADER_BYTES + digest_bytes;
    Py_ssize_t total = frames_bytes(payloads, head_bytes);
    PyObject *frames = total < 0 ? NULL : PyBytes_FromStringAndSize(NULL, total);
    if (!frames)
        return NULL;
    unsigned char *at = (unsigned char *)PyBytes_AsString(frames);
    for (Py_ssize_t i = 0, count = PyList_Size(payloads); i < count; i++) {
        PyObject *payload = PyList_GetItem(payloads, i);
        Py_ssize_t size = PyBytes_Size(payload);
        *length += size;
        write_u32(at, (uint32_t)(head_bytes - LENGTH_BYTES + size));
        memcpy(at + LENGTH_BYTES, PyBytes_AsString(prefix), PREFIX_BYTES);
        unsigned char *header = at + LENGTH_BYTES + PREFIX_BYTES;
        unsigned char *digest = write_i64(write_i64(write_i64(write_i64(header, ledger_id), entry_id + i), lac), *length);
        memcpy(digest + digest_bytes, PyBytes_AsString(payload), (size_t)size);
        if (digest_bytes == CRC32C_BYTES) {
            write_u32(digest, entry_crc32c(header, HEADER_BYTES + CRC32C_BYTES + size));
        } else if (write_digest(crc, header, payload, digest, digest_bytes) < 0) {
            Py_DECREF(frames);
            return NULL;
        }
        at = digest + digest_bytes + size;
    }
    return frames;
}

PyObject *pack_checked(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *crc, *prefix, *payloads;
    Py_ssize_t digest_bytes;
    long long ledger_id, entry_id, lac, length;
    if (!PyArg_ParseTuple(arguments, "OnSLLLLO!:pack_checked", &crc, &digest_bytes, &prefix, &ledger_id, &entry_id,
                          &lac, &length, &PyList_Type, &payloads))
        return NULL;
    PyObject *frames = pack_frames(crc, digest_bytes, prefix, ledger_id, entry_id, lac, &length, payloads);
    return frames ? Py_BuildValue("NL", frames, length) : NULL;
}
