/* Decodes the user records in a log stream's entry. Python version: streams/reader_state.py. */

#include "loops.h"

enum { HEADER_BYTES = 20, FLAGS = 7, POSITION_SHIFT = 16 };

/* The values that all records of the entry share. */
typedef struct {
    PyTypeObject *position_type, *record_type;
    PyObject *number, *entry_id;
    PyObject *txid; /* the last transaction id as an object, which the next record usually shares */
    int64_t last_txid;
} Decoder;

static PyObject *txid_of(Decoder *decoder, const unsigned char *at)
{
    int64_t txid = read_i64(at + 8);
    if (!decoder->txid || txid != decoder->last_txid) {
        Py_XDECREF(decoder->txid);
        decoder->txid = PyLong_FromLongLong(txid);
        decoder->last_txid = txid;
    }
    return Py_XNewRef(decoder->txid);
}

static PyObject *position_of(const Decoder *decoder, Py_ssize_t slot)
{
    PyObject *items[] = {Py_NewRef(decoder->number), Py_NewRef(decoder->entry_id), PyLong_FromSsize_t(slot)};
    return named_tuple(decoder->position_type, 3, items);
}

static PyObject *record_of(Decoder *decoder, const unsigned char *at, uint32_t length, Py_ssize_t slot, PyObject *before)
{
    PyObject *position = PyLong_FromUnsignedLong((uint32_t)((uint64_t)read_i64(at) >> POSITION_SHIFT));
    PyObject *sequence_id = position ? PyNumber_Add(before, position) : NULL; /* the sum may exceed 64 bits */
    Py_XDECREF(position);
    PyObject *items[] = {position_of(decoder, slot), txid_of(decoder, at),
                         PyBytes_FromStringAndSize((const char *)at + HEADER_BYTES, (Py_ssize_t)length),
                         sequence_id};
    return named_tuple(decoder->record_type, 4, items);
}

/* Append all records to `found`. Return 1 on success, 0 if one is malformed or not a user record, or -1 on error. */
static int read_all(Decoder *decoder, const unsigned char *at, Py_ssize_t size, PyObject *before, PyObject *found)
{
    const unsigned char *end = at + size;
    for (Py_ssize_t slot = 0; at < end; slot++) {
        if (end - at < HEADER_BYTES || at[7] & FLAGS)
            return 0;
        uint32_t length = read_u32(at + 16);
        if (length > INT32_MAX || (Py_ssize_t)length > end - at - HEADER_BYTES)
            return 0;
        PyObject *record = record_of(decoder, at, length, slot, before);
        int failed = !record || PyList_Append(found, record) < 0;
        Py_XDECREF(record);
        if (failed)
            return -1;
        at += HEADER_BYTES + length;
    }
    return 1;
}

PyObject *user_records(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer records;
    Decoder decoder = {0};
    PyObject *before;
    if (!PyArg_ParseTuple(arguments, "y*O!O!O!O!O!:user_records", &records, &PyLong_Type, &decoder.number, &PyLong_Type,
                          &decoder.entry_id, &PyLong_Type, &before, &PyType_Type, &decoder.position_type, &PyType_Type,
                          &decoder.record_type))
        return NULL;
    if (!PyType_IsSubtype(decoder.position_type, &PyTuple_Type)
        || !PyType_IsSubtype(decoder.record_type, &PyTuple_Type)) {
        PyBuffer_Release(&records);
        PyErr_SetString(PyExc_TypeError, "user_records: expected NamedTuple types");
        return NULL;
    }
    PyObject *found = PyList_New(0);
    int done = found ? read_all(&decoder, records.buf, records.len, before, found) : -1;
    PyBuffer_Release(&records);
    Py_XDECREF(decoder.txid);
    if (done > 0)
        return found;
    Py_XDECREF(found);
    return done < 0 ? NULL : Py_NewRef(Py_None);
}
