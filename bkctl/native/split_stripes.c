/* Splits a block of add frames among the bookies of an ensemble. Python version: formats/request_v2.py. */

#include "loops.h"

enum { LENGTH_BYTES = 4 };

typedef struct {
    Py_ssize_t size;
    char *to; /* where its next frame goes, or NULL if there is nothing to copy */
} Stripe;

typedef struct {
    const unsigned char *start, *end;
    Py_ssize_t first_index, ensemble_size, write_quorum_size;
} Block;

/* Pass each frame to the stripes of its write set. Those with a buffer copy it, and the others count its size.
 * Return -1 on error. */
static int distribute(const Block *block, Stripe *stripes)
{
    Py_ssize_t first_index = block->first_index;
    for (const unsigned char *at = block->start; at < block->end;) {
        if (block->end - at < LENGTH_BYTES || read_u32(at) > (size_t)(block->end - at - LENGTH_BYTES)) {
            PyErr_SetString(PyExc_ValueError, "split_stripes: incomplete frame");
            return -1;
        }
        Py_ssize_t size = LENGTH_BYTES + (Py_ssize_t)read_u32(at), index = first_index;
        for (Py_ssize_t replica = 0; replica < block->write_quorum_size; replica++) {
            Stripe *stripe = &stripes[index];
            if (stripe->to) {
                memcpy(stripe->to, at, (size_t)size);
                stripe->to += size;
            } else {
                stripe->size += size;
            }
            index = next_index(index, block->ensemble_size);
        }
        at += size;
        first_index = next_index(first_index, block->ensemble_size);
    }
    return 0;
}

/* Fill the list `result` with the frames of each stripe. Return -1 on error. */
static int split(PyObject *frames, const Block *block, Stripe *stripes, PyObject *result)
{
    if (distribute(block, stripes) < 0)
        return -1;
    for (Py_ssize_t i = 0; i < block->ensemble_size; i++) {
        int has_all = stripes[i].size == block->end - block->start; /* as for a single entry, which needs no copy */
        PyObject *part = has_all ? Py_NewRef(frames) : PyBytes_FromStringAndSize(NULL, stripes[i].size);
        if (!part)
            return -1;
        stripes[i] = (Stripe){0, has_all ? NULL : PyBytes_AsString(part)};
        PyList_SetItem(result, i, part);
    }
    return distribute(block, stripes);
}

PyObject *stripes_of(PyObject *frames, long long first_entry_id, Py_ssize_t ensemble_size, long long write_quorum_size)
{
    if (first_entry_id < 0 || write_quorum_size < 1 || write_quorum_size > ensemble_size) {
        PyErr_SetString(PyExc_ValueError, "split_stripes: invalid entry id or quorum");
        return NULL;
    }
    raise_trim_threshold(CLIENT_BATCHES_BYTES);
    Py_ssize_t count = count_stripes(ensemble_size, write_quorum_size);
    PyObject *result = PyList_New(count);
    if (!result)
        return NULL;
    if (count == 1) {
        PyList_SetItem(result, 0, Py_NewRef(frames));
        return result;
    }
    const unsigned char *start = (const unsigned char *)PyBytes_AsString(frames);
    Block block = {start, start + PyBytes_Size(frames), (Py_ssize_t)(first_entry_id % ensemble_size), ensemble_size,
                   (Py_ssize_t)write_quorum_size};
    Stripe *stripes = PyMem_Calloc((size_t)count, sizeof(Stripe));
    if (!stripes)
        PyErr_NoMemory();
    if (!stripes || split(frames, &block, stripes, result) < 0)
        Py_CLEAR(result);
    PyMem_Free(stripes);
    return result;
}

PyObject *split_stripes(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *frames;
    long long first_entry_id, write_quorum_size;
    Py_ssize_t ensemble_size;
    if (!PyArg_ParseTuple(arguments, "SLnL:split_stripes", &frames, &first_entry_id, &ensemble_size, &write_quorum_size))
        return NULL;
    return stripes_of(frames, first_entry_id, ensemble_size, write_quorum_size);
}
