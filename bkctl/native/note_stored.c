/* The client's loop over add responses. Python version: quorum/responses.py. */

#include "loops.h"

enum {
    LAST_ENTRY_ID = 1, /* field positions in a block of quorum/pending.py */
    FRAMES = 2,
    BOOKIES_MAX = 32, /* larger ensembles are handled in Python */
};

typedef struct {
    PyObject *ledger_id; /* borrowed */
    long long first, last;
} Run;

/* A bookie in the ensemble of a writer. */
typedef struct {
    const FastPath *path;
    Py_ssize_t index, ensemble_size;
    int64_t watermark;
} Member;

/* Return -1 on error. */
static int parse_run(PyObject *item, Run *run)
{
    if (!PyTuple_Check(item) || PyTuple_Size(item) != 3) {
        PyErr_SetString(PyExc_TypeError, "note_stored: expected a run of responses");
        return -1;
    }
    run->ledger_id = PyTuple_GetItem(item, 0);
    run->first = PyLong_AsLongLong(PyTuple_GetItem(item, 1));
    run->last = PyLong_AsLongLong(PyTuple_GetItem(item, 2));
    return (run->first == -1 || run->last == -1) && PyErr_Occurred() ? -1 : 0;
}

/* Return 1 if the ledger has a writer whose ensemble includes the bookie, 0 if not, or -1 on error. */
static int find_member(const Names *names, PyObject *writers, PyObject *ledger_id, PyObject *bookie_id, Member *member)
{
    PyObject *found = PyDict_GetItemWithError(writers, ledger_id);
    const FastPath *path = found && is_fast_path(names, found) ? (FastPath *)found : NULL;
    PyObject *index = path ? PyDict_GetItemWithError(path->index_of, bookie_id) : NULL;
    if (!index)
        return PyErr_Occurred() ? -1 : 0;
    Py_ssize_t at = PyLong_AsSsize_t(index);
    PyObject *item = at == -1 && PyErr_Occurred() ? NULL : PyList_GetItem(path->stored_below, at);
    *member = (Member){path, at, PyList_Size(path->stored_below), item ? PyLong_AsLongLong(item) : -1};
    return member->watermark == -1 && PyErr_Occurred() ? -1 : 1;
}

/* Return the entry of the bookie's stripe that follows `entry_id`, which is not negative. The result is unsigned,
 * because it can exceed the highest entry id. */
static uint64_t stored_after(const Member *member, int64_t entry_id)
{
    uint64_t next = (uint64_t)entry_id + 1;
    int64_t distance = member->index - (int64_t)(next % (uint64_t)member->ensemble_size);
    if (distance < 0)
        distance += member->ensemble_size;
    int64_t skipped = distance - member->path->acks->write_quorum_size + 1;
    return skipped > 0 ? next + (uint64_t)skipped : next;
}

/* Extend `run` by the runs from `*next` on that continue it in the bookie's stripe, and advance `*next` past them.
 * Return -1 on error. */
static int join_runs(const Member *member, PyObject *runs, Py_ssize_t *next, Run *run)
{
    for (; *next < PyList_Size(runs) && member->watermark <= run->first; ++*next) {
        Run following;
        if (parse_run(PyList_GetItem(runs, *next), &following) < 0)
            return -1;
        if (following.first <= run->last || (uint64_t)following.first != stored_after(member, run->last))
            break;
        int is_same_ledger = PyObject_RichCompareBool(following.ledger_id, run->ledger_id, Py_EQ);
        if (is_same_ledger <= 0)
            return is_same_ledger;
        run->last = following.last;
    }
    return 0;
}

/* Set `*last` to the result of AckWatermarks.quorum_stored, for at most BOOKIES_MAX bookies. Return -1 on error. */
static int quorum_stored(const FastPath *path, Py_ssize_t size, int64_t *last)
{
    int64_t below[BOOKIES_MAX];
    for (Py_ssize_t i = 0; i < size; i++) {
        below[i] = PyLong_AsLongLong(PyList_GetItem(path->stored_below, i));
        if (below[i] == -1 && PyErr_Occurred())
            return -1;
    }
    int64_t stored = path->acks->acked;
    Py_ssize_t first_index = (Py_ssize_t)(((uint64_t)stored + 1) % (uint64_t)size);
    for (; stored < path->pending->last_pushed; stored++, first_index = next_index(first_index, size)) {
        int64_t replicas = 0;
        for (Py_ssize_t i = 0, index = first_index; i < path->acks->write_quorum_size; i++, index = next_index(index, size))
            replicas += below[index] > stored + 1;
        if (replicas < path->acks->ack_quorum_size)
            break;
    }
    *last = stored;
    return 0;
}

/* Remove the pending blocks that end at or before `acked`. Return -1 on error. */
static int settle(PendingCounts *pending, PyObject *blocks, int64_t acked)
{
    while (pending->_next_block <= acked) {
        PyObject *first = PyLong_FromLongLong(pending->_next_block);
        PyObject *block = first ? PyDict_GetItemWithError(blocks, first) : NULL;
        PyObject *frames = block ? PyTuple_GetItem(block, FRAMES) : NULL;
        int64_t last = frames ? PyLong_AsLongLong(PyTuple_GetItem(block, LAST_ENTRY_ID)) : -1;
        int64_t size_bytes = frames ? PyBytes_Size(frames) : -1;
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
static int stored_next(const Member *member, const Run *run, int64_t *acked)
{
    const FastPath *path = member->path;
    if (!path->adds->ordinary || member->watermark != run->first || run->last > path->pending->last_pushed
        || member->ensemble_size > BOOKIES_MAX)
        return 0;
    PyObject *moved = PyLong_FromUnsignedLongLong(stored_after(member, run->last));
    if (!moved || PyList_SetItem(path->stored_below, member->index, moved) < 0) /* steals the reference */
        return -1;
    int64_t stored = -1;
    if (run->last <= path->acks->acked)
        return 1;
    if (quorum_stored(path, member->ensemble_size, &stored) < 0)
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
    for (Py_ssize_t next = 0; next < PyList_Size(runs);) {
        Run run;
        Member member;
        int64_t last_acked = -1;
        if (parse_run(PyList_GetItem(runs, next++), &run) < 0)
            goto done;
        int is_member = find_member(names, writers, run.ledger_id, bookie_id, &member);
        if (is_member < 0 || (is_member && join_runs(&member, runs, &next, &run) < 0))
            goto done;
        int noted = is_member ? stored_next(&member, &run, &last_acked) : 0;
        if (noted < 0 || (last_acked >= 0 && append_acked(acked, run.ledger_id, last_acked) < 0)
            || (!noted && append_stolen(rest, Py_BuildValue("OLL", run.ledger_id, run.first, run.last)) < 0))
            goto done;
    }
    result = PyTuple_Pack(2, acked, rest);
done:
    Py_XDECREF(acked);
    Py_XDECREF(rest);
    return result;
}
