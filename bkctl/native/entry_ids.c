/* Selects and describes the entry ids of stripes. Python versions: quorum/reads.py and formats/entry_batch.py. */

#include "reads.h"

PyObject *select_ids(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *ids;
    const char *selected;
    Py_ssize_t period;
    if (!PyArg_ParseTuple(arguments, "Oy#:select_ids", &ids, &selected, &period))
        return NULL;
    if (!period)
        return PyErr_Format(PyExc_ValueError, "select_ids: there is no write set");
    PyObject *entry_ids = PySequence_Tuple(ids), *found = entry_ids ? PyList_New(0) : NULL;
    for (Py_ssize_t n = 0, count = found ? PyTuple_Size(entry_ids) : 0; found && n < count; n++) {
        PyObject *item = PyTuple_GetItem(entry_ids, n);
        long long entry_id = PyLong_AsLongLong(item), rest = entry_id % period;
        if ((entry_id == -1 && PyErr_Occurred()) || (selected[rest < 0 ? rest + period : rest] && PyList_Append(found, item) < 0))
            Py_CLEAR(found);
    }
    Py_XDECREF(entry_ids);
    return found;
}

/* Return the shortest period of the ids and set `*mask`, or return 0. The ids must be ascending and not negative. */
static int64_t period_of(const int64_t *ids, Py_ssize_t count, unsigned long long *mask)
{
    *mask = 0;
    for (Py_ssize_t step = 1; step < count && ids[step] - ids[0] <= PERIOD_MAX; step++) {
        int64_t period = ids[step] - ids[0];
        Py_ssize_t n = step;
        *mask |= 1ULL << (ids[step - 1] - ids[0]);
        while (n < count && ids[n] - ids[n - step] == period)
            n++;
        if (n == count)
            return period;
    }
    return 0;
}

PyObject *find_pattern(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *entry_ids;
    if (!PyArg_ParseTuple(arguments, "O:find_pattern", &entry_ids) || !(entry_ids = PySequence_Tuple(entry_ids)))
        return NULL;
    Py_ssize_t count = PyTuple_Size(entry_ids), n = 0;
    int64_t *ids = PyMem_Malloc((size_t)count * sizeof *ids);
    if (!ids)
        PyErr_NoMemory();
    while (ids && n < count && (ids[n] = PyLong_AsLongLong(PyTuple_GetItem(entry_ids, n))) > (n ? ids[n - 1] : -1))
        n++;
    unsigned long long mask = 0;
    long long period = n == count ? period_of(ids, count, &mask) : 0;
    PyMem_Free(ids);
    Py_DECREF(entry_ids);
    return PyErr_Occurred() ? NULL : period ? Py_BuildValue("LK", period, mask) : Py_NewRef(Py_None);
}
