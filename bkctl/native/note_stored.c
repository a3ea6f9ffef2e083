/* The client's loop over add responses. Python version: quorum/responses.py. */

#include "loops.h"

enum {
    LAST_ENTRY_ID = 1, /* field positions in a block of quorum/pending.py */
    SIZE_BYTES = 3,
    BOOKIES_MAX = 32, /* larger ensembles are handled in Python */
};

/* Set `*last` to the last entry that `quorum` bookies have stored without gaps. `stored_below` has at most
 * BOOKIES_MAX items. Return -1 on error. */
static int stored_by(PyObject *stored_below, int64_t quorum, int64_t *last)
{
    int64_t below[BOOKIES_MAX];
    Py_ssize_t size = PyList_Size(stored_below);
    for (Py_ssize_t i = 0; i < size; i++) {
        below[i] = PyLong_AsLongLong(PyList_GetItem(stored_below, i));
        if (below[i] == -1 && PyErr_Occurred())
            return -1;
    }
    *last = -1;
    for (Py_ssize_t i = 0; i < size; i++) {
        int64_t replicas = 0;
        for (Py_ssize_t j = 0; j < size; j++)
            replicas += below[j] >= below[i];
        if (replicas >= quorum && below[i] - 1 > *last)
            *last = below[i] - 1;
    }
    return 0;
}

/* Remove the pending blocks that end at or before `acked`. Return -1 on error. */
static int settle(PendingCounts *pending, PyObject *blocks, int64_t acked)
{
    while (pending->_next_block <= acked) {
        PyObject *first = PyLong_FromLongLong(pending->_next_block);
        PyObject *block = first ? PyDict_GetItemWithError(blocks, first) : NULL;
        int64_t last = block ? PyLong_AsLongLong(PyTuple_GetItem(block, LAST_ENTRY_ID)) : -1;
        int64_t size_bytes = block ? PyLong_AsLongLong(PyTuple_GetItem(block, SIZE_BYTES)) : -1;
        int whole = block && !PyErr_Occurred() && last <= acked;
        if (whole && PyDict_DelItem(blocks, first) == 0) {
            pending->entries -= last + 1 - pending->_next_block;
            pending->bytes -= size_bytes;
            pending->_next_block = last + 1;
        }
        Py_XDECREF(first);
        if (PyErr_Occurred())
            return -1;
        if (!whole)
            break;
    }
    return 0;
}

/* Implement LedgerAdds.stored_next. Return 1 if the responses were processed, 0 if they need the slow path, or -1 on
 * error. If further entries are now acknowledged, set `*acked` to the last one. */
static int stored_next(const FastPath *path, PyObject *bookie_id, int64_t first, int64_t last, int64_t *acked)
{
    PyObject *index = PyDict_GetItemWithError(path->index_of, bookie_id);
    if (!index) /* the bookie was replaced */
        return PyErr_Occurred() ? -1 : 0;
    Py_ssize_t at = PyLong_AsSsize_t(index);
    PyObject *item = at == -1 && PyErr_Occurred() ? NULL : PyList_GetItem(path->stored_below, at);
    int64_t next = item ? PyLong_AsLongLong(item) : -1;
    if (next == -1 && PyErr_Occurred())
        return -1;
    if (!path->adds->ordinary || next != first || last > path->pending->last_pushed
        || PyList_Size(path->stored_below) > BOOKIES_MAX)
        return 0;
    PyObject *moved = PyLong_FromLongLong(last + 1);
    if (!moved || PyList_SetItem(path->stored_below, at, moved) < 0) /* steals the reference */
        return -1;
    int64_t stored = -1;
    if (last <= path->acks->acked)
        return 1;
    if (stored_by(path->stored_below, path->acks->ack_quorum_size, &stored) < 0)
        return -1;
    if (stored > path->acks->acked) {
        if (settle(path->pending, path->blocks, stored) < 0)
            return -1;
        *acked = path->acks->acked = path->adds->last_add_confirmed = stored;
    }
    return 1;
}

/* Append (ledger id, entry id). */
static int append_acked(PyObject *acked, PyObject *ledger_id, int64_t entry_id)
{
    PyObject *last = PyLong_FromLongLong(entry_id), *result = last ? PyTuple_Pack(2, ledger_id, last) : NULL;
    Py_XDECREF(last);
    int failed = !result || PyList_Append(acked, result) < 0;
    Py_XDECREF(result);
    return failed ? -1 : 0;
}

PyObject *note_stored(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *writers, *bookie_id, *runs, *acked = NULL, *rest = NULL, *result = NULL;
    if (!PyArg_ParseTuple(arguments, "O!OO!:note_stored", &PyDict_Type, &writers, &bookie_id, &PyList_Type,
                          &runs)
        || !(acked = PyList_New(0)) || !(rest = PyList_New(0)))
        goto done;
    for (Py_ssize_t i = 0; i < PyList_Size(runs); i++) {
        PyObject *run = PyList_GetItem(runs, i);
        if (!PyTuple_Check(run) || PyTuple_Size(run) != 3) {
            PyErr_SetString(PyExc_TypeError, "note_stored: expected a run of responses");
            goto done;
        }
        long long first = PyLong_AsLongLong(PyTuple_GetItem(run, 1)), last = PyLong_AsLongLong(PyTuple_GetItem(run, 2));
        if ((first == -1 || last == -1) && PyErr_Occurred())
            goto done;
        PyObject *found = PyDict_GetItemWithError(writers, PyTuple_GetItem(run, 0));
        int64_t last_acked = -1;
        int noted = 0;
        if (found && is_fast_path(names, found))
            noted = stored_next((FastPath *)found, bookie_id, first, last, &last_acked);
        else if (PyErr_Occurred())
            noted = -1;
        if (noted < 0 || (last_acked >= 0 && append_acked(acked, PyTuple_GetItem(run, 0), last_acked) < 0)
            || (noted == 0 && PyList_Append(rest, run) < 0))
            goto done;
    }
    result = PyTuple_Pack(2, acked, rest);
done:
    Py_XDECREF(acked);
    Py_XDECREF(rest);
    return result;
}
