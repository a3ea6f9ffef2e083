/* The client's fast path for a few adds to one ledger. Python version: quorum/fast_path.py. */

#include "loops.h"

enum { BLOCK_ITEMS = 4 };

/* Return the frames of the next entries, and add their payload bytes to `*length`. Return NULL on error. */
static PyObject *pack(const Names *names, PyObject *digester, const FastPath *path, PyObject *payloads,
                      long long *length)
{
    long long ledger_id = path->adds->ledger_id, first = path->pending->last_pushed + 1;
    long long lac = path->adds->last_add_confirmed;
    PyObject *packing = PyObject_GetAttr(digester, names->packing), *frames = NULL;
    if (!packing)
        return NULL;
    if (packing == Py_None) { /* the digest is not a CRC */
        PyObject *packed = PyObject_CallMethod(digester, "pack_block", "LLLLO", ledger_id, first, lac, *length, payloads);
        if (packed && PyArg_ParseTuple(packed, "SL", &frames, length))
            Py_INCREF(frames);
        Py_XDECREF(packed);
    } else {
        PyObject *crc = PyTuple_GetItem(packing, 0), *size = PyTuple_GetItem(packing, 1);
        PyObject *prefix = PyTuple_GetItem(packing, 2);
        Py_ssize_t digest_bytes = size ? PyLong_AsSsize_t(size) : -1;
        if (prefix && digest_bytes >= 0)
            frames = pack_frames(crc, digest_bytes, prefix, ledger_id, first, lac, length, payloads);
    }
    Py_DECREF(packing);
    return frames;
}

/* Return a block as defined in quorum/pending.py, or NULL on error. */
static PyObject *new_block(const FastPath *path, PyObject *frames, Py_ssize_t count)
{
    long long first = path->pending->last_pushed + 1;
    PyObject *items[] = {PyLong_FromLongLong(first), PyLong_FromLongLong(first + count - 1), Py_NewRef(frames),
                         PyLong_FromLongLong(path->pending->admitted)};
    return named_tuple((PyTypeObject *)path->new_block, BLOCK_ITEMS, items);
}

PyObject *add_next(const Names *names, FastPath *path, PyObject *digester, PyObject *payloads)
{
    long long length = path->adds->length;
    Py_ssize_t count = PyList_Size(payloads);
    PyObject *frames = pack(names, digester, path, payloads, &length);
    if (!frames)
        return NULL;
    PyObject *stripes = stripes_of(frames, path->pending->last_pushed + 1, PyList_Size(path->stored_below),
                                   path->acks->write_quorum_size);
    PyObject *block = stripes ? new_block(path, frames, count) : NULL;
    PyObject *first = block ? PyLong_FromLongLong(path->pending->last_pushed + 1) : NULL;
    if (first && PyDict_SetItem(path->blocks, first, block) == 0) {
        path->adds->length = length;
        path->adds->lac_sent = path->adds->last_add_confirmed;
        path->pending->last_pushed += count;
        path->pending->admitted += count;
        path->pending->entries += count;
        path->pending->bytes += PyBytes_Size(frames);
    } else {
        Py_CLEAR(stripes);
    }
    Py_XDECREF(first);
    Py_XDECREF(block);
    Py_DECREF(frames);
    return stripes;
}

PyObject *add_few(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *path, *digester, *payloads;
    if (!PyArg_ParseTuple(arguments, "O!OO!:add_few", names->path_type, &path, &digester, &PyList_Type, &payloads))
        return NULL;
    return add_next(names, (FastPath *)path, digester, payloads);
}
