/* Runs a whole fetch on a read thread, including its index lookups. Documentation: EntryLoader.fetch.
 *
 * The index and the logs are read through Python functions, which release the GIL while they wait. */

#include "fetch.h"

enum { LOG_HEADER_BYTES = 1024, INDEX_RECORD_BYTES = IDS_BYTES + 8 };
/* A run of at least RUN_ENTRIES_MIN entries is located by a scan of SCAN_FACTOR times as many ids. */
enum { RUN_ENTRIES_MIN = 32, SCAN_FACTOR = 16, SCAN_IDS_MAX = ENTRIES_MAX, RUN_STRIDE_MAX = 8 };

static int is_valid(int64_t location)
{
    return location > 0 && (int32_t)location >= LOG_HEADER_BYTES + SIZE_BYTES;
}

/* Return how many entries from `first` on lack a location and closely follow each other. */
static int64_t unlocated_run(const Entry *first, const Entry *end)
{
    const Entry *entry = first;
    while (entry < end && !entry->location && entry->ids.ledger_id == first->ids.ledger_id
           && (uint64_t)(entry->ids.entry_id - first->ids.entry_id) <= (uint64_t)(entry - first) * RUN_STRIDE_MAX)
        entry++;
    return entry - first;
}

/* Cache the locations of `count` ids from `first` on. Return -1 on error. */
static int scan_locations(Fetch *fetch, PyObject *scan, Ids first, int64_t count)
{
    Ids end = {first.ledger_id, first.entry_id + count};
    PyObject *arguments = tuple_of(new_key(first, IDS_BYTES), new_key(end, IDS_BYTES), PyLong_FromLongLong(count));
    PyObject *packed = arguments ? PyObject_CallObject(scan, arguments) : NULL;
    Py_XDECREF(arguments);
    char *bytes;
    Py_ssize_t size;
    int result = packed ? PyBytes_AsStringAndSize(packed, &bytes, &size) : -1;
    if (result == 0 && size % INDEX_RECORD_BYTES == 0 && fetch->epoch == fetch->cache->epoch) {
        for (const unsigned char *at = (unsigned char *)bytes; size; at += INDEX_RECORD_BYTES, size -= INDEX_RECORD_BYTES) {
            if (read_i64(at) == first.ledger_id && is_valid(read_i64(at + IDS_BYTES)))
                cache_location(fetch->cache, read_ids(at), read_i64(at + IDS_BYTES));
        }
    }
    Py_XDECREF(packed);
    return result;
}

/* Locate the entries of sequential readers, and their next ones, by scanning the index. That costs a fraction of the
 * lookups, and does not fill the block cache. It never proves that an entry is missing. Return -1 on error. */
static int locate_runs(Fetch *fetch, PyObject *scan)
{
    Entry *end = fetch->entries + fetch->starts[fetch->count], *scanned = fetch->entries;
    for (int n = 0; n < fetch->count && fetch->epoch == fetch->cache->epoch; n++) {
        Entry *first = fetch->entries + fetch->starts[n];
        int64_t run = first < scanned ? 0 : unlocated_run(first, end);
        if (run < RUN_ENTRIES_MIN)
            continue;
        if (scan_locations(fetch, scan, first->ids, least(run * SCAN_FACTOR, SCAN_IDS_MAX)) < 0)
            return -1;
        scanned = first + run;
        for (Entry *entry = first; entry < end; entry++)
            entry->location = entry->location ? entry->location : cached_location(fetch->cache, entry->ids);
    }
    return 0;
}

/* Look up the locations that are not cached. Return -1 on error. */
static int locate(Fetch *fetch, PyObject *look_up)
{
    Entry *end = fetch->entries + fetch->starts[fetch->count];
    PyObject *keys = PyList_New(0);
    for (Entry *entry = fetch->entries; keys && entry < end; entry++) {
        if (!entry->location && append_new(keys, new_key(entry->ids, IDS_BYTES)) < 0)
            Py_CLEAR(keys);
    }
    PyObject *found = keys && PyList_Size(keys) ? PyObject_CallFunctionObjArgs(look_up, keys, NULL) : NULL;
    Py_ssize_t next = 0;
    for (Entry *entry = fetch->entries; found && entry < end && !PyErr_Occurred(); entry++) {
        PyObject *value = entry->location ? NULL : PyList_GetItem(found, next++);
        if (!value)
            continue;
        int64_t location = value == Py_None ? 0 : PyLong_AsLongLong(value);
        int valid = is_valid(location);
        entry->location = valid ? location : value == Py_None ? NOT_INDEXED : INVALID;
        if (valid && fetch->epoch == fetch->cache->epoch)
            cache_location(fetch->cache, entry->ids, location);
    }
    Py_XDECREF(keys);
    Py_XDECREF(found);
    return PyErr_Occurred() ? -1 : 0;
}

/* Read the planned spans, and add their sizes to `size_bytes`. Return the owner of their bytes, or NULL on error. */
static PyObject *read_planned(Fetch *fetch, PyObject *read_spans, size_t *size_bytes)
{
    PyObject *spans = PyList_New(0);
    for (const Span *span = fetch->spans; spans && span < fetch->spans + fetch->span_count; span++) {
        if (append_new(spans, Py_BuildValue("LLL", log_id_of(span->location), (long long)span->size, offset_of(span))) < 0)
            Py_CLEAR(spans);
    }
    PyObject *found = spans ? PyObject_CallFunctionObjArgs(read_spans, spans, NULL) : NULL;
    PyObject *windows = found ? PySequence_Tuple(found) : NULL;
    Py_XDECREF(spans);
    Py_XDECREF(found);
    for (int n = 0; windows && n < fetch->span_count; n++) {
        PyObject *window = PyTuple_GetItem(windows, n);
        if (!window) {
            Py_CLEAR(windows);
        } else if (PyBytes_CheckExact(window)) { /* otherwise it is an error */
            fetch->spans[n].bytes = (unsigned char *)PyBytes_AsString(window);
            fetch->spans[n].available = PyBytes_Size(window);
            *size_bytes += (size_t)PyBytes_Size(window);
        }
    }
    return windows;
}

PyObject *fetch_reads(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *queued, *cache, *scan, *look_up, *read_spans, *exempt_ledgers, *windows[ROUNDS] = {0}, *result = NULL;
    int bytes_max;
    long long ahead_max;
    if (!PyArg_ParseTuple(arguments, "O!iLO!OOOO:fetch_reads", &PyList_Type, &queued, &bytes_max, &ahead_max,
                          names->read_cache_type, &cache, &exempt_ledgers, &scan, &look_up, &read_spans))
        return NULL;
    Fetch *fetch = new_fetch(queued, bytes_max, ahead_max, cache, exempt_ledgers);
    size_t size_bytes = 0;
    long long waited_ns = disk_wait_ns();
    if (fetch && locate_runs(fetch, scan) == 0 && locate(fetch, look_up) == 0) {
        for (int round = 0; round < ROUNDS; round++) {
            plan_spans(fetch);
            if (!fetch->span_count || !(windows[round] = read_planned(fetch, read_spans, &size_bytes)))
                break;
            find_records(fetch);
        }
    }
    if (!PyErr_Occurred()) {
        fetch->waited_ns = disk_wait_ns() - waited_ns;
        PyThreadState *released = release_gil_for(size_bytes);
        verify_records(fetch);
        regain_gil(released);
        result = finish_fetch(fetch);
    }
    for (int round = 0; round < ROUNDS; round++)
        Py_XDECREF(windows[round]);
    PyMem_Free(fetch);
    return result;
}
