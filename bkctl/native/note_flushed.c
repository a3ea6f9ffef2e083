/* Updates the ledgers of a flush. Python version: storage/flushed_ledgers.py. */

#include "loops.h"

enum { KEY_BYTES = 16, LEDGER_BYTES = 8 };

/* Return a borrowed reference to a ledger. Return NULL if it is unknown or deleted, or on error. */
static LedgerState *find_ledger(const Names *names, PyObject *shards, PyObject *deleted, int64_t ledger_id)
{
    PyObject *id = ledger_id < 0 ? NULL : PyLong_FromLongLong(ledger_id), *found = NULL;
    if (id && PySet_Contains(deleted, id) == 0)
        found = PyDict_GetItemWithError(PyTuple_GetItem(shards, (Py_ssize_t)(ledger_id / NEIGHBOURS % PyTuple_Size(shards))), id);
    Py_XDECREF(id);
    if (!found || PyObject_TypeCheck(found, (PyTypeObject *)names->ledger_state_type))
        return (LedgerState *)found;
    PyErr_SetString(PyExc_TypeError, "note_flushed: expected a LedgerState");
    return NULL;
}

/* Advance the ledger past its keys, and return whether its entry ids have started again. */
static int advance(LedgerState *ledger, const unsigned char *key, const unsigned char *end, int has_superseded)
{
    int64_t before = ledger->flushed_entry_id;
    int is_repeated = 0;
    for (; key < end; key += KEY_BYTES) {
        int64_t entry_id = read_i64(key + LEDGER_BYTES);
        is_repeated |= entry_id == before;
        if (entry_id > ledger->flushed_entry_id)
            ledger->flushed_entry_id = entry_id;
    }
    return before < 0 ? has_superseded : is_repeated || ledger->flushed_entry_id == before;
}

PyObject *note_flushed(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    Py_buffer keys;
    PyObject *shards, *deleted, *doubtful = NULL;
    int has_superseded;
    if (!PyArg_ParseTuple(arguments, "y*O!O!p:note_flushed", &keys, &PyTuple_Type, &shards, &PySet_Type, &deleted,
                          &has_superseded))
        return NULL;
    if (keys.len % KEY_BYTES || PyTuple_Size(shards) < 1)
        PyErr_SetString(PyExc_ValueError, "note_flushed: expected entry keys and shards");
    else
        doubtful = PyList_New(0);
    for (const unsigned char *key = keys.buf, *end = key + keys.len; doubtful && key < end;) {
        const unsigned char *first = key;
        while (key < end && memcmp(key, first, LEDGER_BYTES) == 0)
            key += KEY_BYTES;
        LedgerState *ledger = find_ledger(names, shards, deleted, read_i64(first));
        int is_doubtful = ledger && (advance(ledger, first, key, has_superseded) || !ledger->writer_checked);
        if ((!ledger && PyErr_Occurred()) || (is_doubtful && PyList_Append(doubtful, (PyObject *)ledger) < 0))
            Py_CLEAR(doubtful);
    }
    PyBuffer_Release(&keys);
    return doubtful;
}

/* Store the highest entry id that the index may have for a ledger. Return -1 on error. */
static int highest_indexed(LedgerState *ledger, PyObject *name, int64_t *highest)
{
    int64_t flushed = ledger->flushed_entry_id;
    PyObject *value = PyObject_GetAttr((PyObject *)ledger, name);
    if (!value)
        return -1;
    int64_t initial = value == Py_None ? INT64_MAX : PyLong_AsLongLong(value);
    Py_DECREF(value);
    *highest = initial > flushed ? initial : flushed;
    return initial == -1 && PyErr_Occurred() ? -1 : 0;
}

PyObject *flag_repeated(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    Py_buffer keys;
    PyObject *shards, *deleted, *name = NULL, *result = NULL;
    if (!PyArg_ParseTuple(arguments, "y*O!O!:flag_repeated", &keys, &PyTuple_Type, &shards, &PySet_Type, &deleted))
        return NULL;
    if (keys.len % KEY_BYTES || PyTuple_Size(shards) < 1)
        PyErr_SetString(PyExc_ValueError, "flag_repeated: expected entry keys and shards");
    else if ((name = PyUnicode_InternFromString("initial_entry_id")))
        result = PyBytes_FromStringAndSize(NULL, keys.len / KEY_BYTES);
    char *flag = result ? PyBytes_AsString(result) : NULL;
    for (const unsigned char *key = keys.buf, *end = key + keys.len; result && key < end;) {
        const unsigned char *first = key;
        int64_t highest = -1;
        LedgerState *ledger = find_ledger(names, shards, deleted, read_i64(first));
        if (ledger ? highest_indexed(ledger, name, &highest) < 0 : PyErr_Occurred() != NULL)
            Py_CLEAR(result);
        for (; result && key < end && memcmp(key, first, LEDGER_BYTES) == 0; key += KEY_BYTES)
            *flag++ = ledger && read_i64(key + LEDGER_BYTES) <= highest;
    }
    Py_XDECREF(name);
    PyBuffer_Release(&keys);
    return result;
}
