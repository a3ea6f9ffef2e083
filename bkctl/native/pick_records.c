/* Extracts the records of a batch read from a range of an entry log. Python version: storage/entry_log.py. */

#include "loops.h"

enum { SIZE_BYTES = 4, IDS_BYTES = 16 };

/* Return the size of the record at `at` if it is complete and has these ids, or else 0. */
static Py_ssize_t record_bytes(const unsigned char *window, Py_ssize_t window_bytes, Py_ssize_t at, int64_t ledger_id,
                               uint64_t entry_id)
{
    if (window_bytes - at < SIZE_BYTES + IDS_BYTES)
        return 0;
    const unsigned char *entry = window + at + SIZE_BYTES;
    int32_t size = (int32_t)read_u32(window + at);
    if (size < IDS_BYTES || size > window_bytes - at - SIZE_BYTES || read_i64(entry) != ledger_id
        || (uint64_t)read_i64(entry + 8) != entry_id)
        return 0;
    return SIZE_BYTES + (Py_ssize_t)size;
}

PyObject *pick_records(PyObject *module, PyObject *arguments)
{
    (void)module;
    const unsigned char *window;
    Py_ssize_t window_bytes;
    PyObject *locations;
    long long ledger_id, first_entry_id, bytes_max, first = 0;
    if (!PyArg_ParseTuple(arguments, "y#O!LLL:pick_records", &window, &window_bytes, &PyList_Type, &locations,
                          &ledger_id, &first_entry_id, &bytes_max))
        return NULL;
    Py_ssize_t wanted = PyList_Size(locations), count = 0, end = 0, total = 0;
    Py_ssize_t *offsets = PyMem_Calloc((size_t)wanted + 1, sizeof *offsets);
    if (!offsets)
        return PyErr_NoMemory();
    for (; count < wanted; count++) {
        PyObject *item = PyList_GetItem(locations, count);
        long long location = item ? PyLong_AsLongLong(item) : -1;
        if (PyErr_Occurred())
            break;
        first = count ? first : location;
        uint64_t at = (uint64_t)location - (uint64_t)first;
        if (location < first || at < (uint64_t)end || at > (uint64_t)window_bytes)
            break;
        uint64_t entry_id = (uint64_t)first_entry_id + (uint64_t)count;
        Py_ssize_t size = record_bytes(window, window_bytes, (Py_ssize_t)at, ledger_id, entry_id);
        if (!size || (count && total + size > bytes_max))
            break;
        offsets[count] = (Py_ssize_t)at;
        end = offsets[count] + size;
        total += size;
    }
    PyObject *records = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(NULL, total);
    if (records) {
        char *to = PyBytes_AsString(records);
        PyThreadState *released = release_gil_for((size_t)total);
        for (Py_ssize_t n = 0; n < count; n++) {
            size_t size = SIZE_BYTES + (size_t)read_u32(window + offsets[n]);
            memcpy(to, window + offsets[n], size);
            to += size;
        }
        regain_gil(released);
    }
    PyMem_Free(offsets);
    return records ? Py_BuildValue("Nn", records, count) : NULL;
}
