/* Serves plain reads from entry logs, on a read thread. Documentation: DirectoryStorage.fetch.
 *
 * The index and the logs are read through Python functions, which release the GIL while they wait. */

#include "reads.h"

#include <stdlib.h>

enum { SEEKS_MAX = 32, STRIDE_MAX = 16 }; /* a read needs a seek unless its id closely follows the previous one */
enum { GUESS_BYTES_MAX = 4 << 10, GAP_BYTES_MAX = 16 << 10, AHEAD_BYTES_MAX = 128 << 10 };
enum { SEQUENTIAL_READS_PER_SEEK = 8, FETCHES_PER_ADMISSION = 4 };
enum { NOT_INDEXED = -1, INVALID = -2 };
enum { LOG_HEADER_BYTES = 1024, INDEX_RECORD_BYTES = IDS_BYTES + 8 };
/* A run of at least RUN_ENTRIES_MIN entries is located by a scan of SCAN_FACTOR times as many ids. */
enum { RUN_ENTRIES_MIN = 32, SCAN_FACTOR = 16, SCAN_IDS_MAX = ENTRIES_MAX, RUN_STRIDE_MAX = 8 };

typedef struct {
    Ids ids;
    int64_t location;     /* 0 before the lookup; NOT_INDEXED or INVALID */
    int64_t wanted_bytes; /* to read in the next round */
    int span;             /* that covers it in this round, or -1 */
    char verify, corrupt;
} Entry;

typedef struct {
    int64_t location, size;
} Span;

typedef struct {
    ReadCache *cache;
    long long epoch, bytes_max;
    int count, span_count;
    int bypass_cache; /* except for the entries that are read ahead */
    Read reads[REQUESTS_MAX];
    int starts[REQUESTS_MAX + 1]; /* of each read's entries, which end with those that are read ahead */
    Entry entries[ENTRIES_MAX];
    const unsigned char *records[ENTRIES_MAX];
    Span spans[ENTRIES_MAX];
    Responses responses;
} Fetch;

static int64_t least(int64_t a, int64_t b)
{
    return a < b ? a : b;
}

/* Return by how many ids the second read starts after the first one ends, or -1. */
static int64_t distance(const Read *first, const Read *second)
{
    int64_t ids = second->first.entry_id - (first->first.entry_id + first->count);
    return first->first.ledger_id == second->first.ledger_id && ids >= 0 ? ids : -1;
}

/* Take the leading reads that one fetch should serve, at least one. Return their entry count, or -1 on error. */
static int take_reads(Fetch *fetch, PyObject *queued)
{
    int entries = 0, seeks = 0;
    for (fetch->count = 0; fetch->count < least(PyList_Size(queued), REQUESTS_MAX); fetch->count++) {
        Read *read = &fetch->reads[fetch->count];
        if (unpack_read(PyList_GetItem(queued, fetch->count), read) < 0)
            return -1;
        seeks += !fetch->count || (uint64_t)distance(read - 1, read) >= STRIDE_MAX;
        int more = entries + read->count;
        if (fetch->count && (seeks > SEEKS_MAX || more > ENTRIES_MAX || more * fetch->cache->recent_bytes > fetch->bytes_max))
            break;
        entries = more;
    }
    /* A full cache admits only a part of a sequential reader's entries. Otherwise a range that exceeds the cache would
     * evict everything else, and each of its own entries before the next reader needs it. */
    ReadCache *cache = fetch->cache;
    fetch->bypass_cache = cache->used_bytes == cache->capacity_bytes && fetch->count >= seeks * SEQUENTIAL_READS_PER_SEEK
                          && ++cache->sequential_fetches % FETCHES_PER_ADMISSION;
    return entries;
}

/* List the entries of the reads, and up to `spare` more for readers that continue where an earlier fetch ended. */
static void list_entries(Fetch *fetch, int64_t spare, int64_t ahead_max)
{
    ReadCache *cache = fetch->cache;
    int64_t recent_bytes = cache->recent_bytes ? cache->recent_bytes : GUESS_BYTES_MAX;
    int total = fetch->starts[0] = 0, sequential = 0;
    for (int n = 0; n < fetch->count; n++) {
        const Read *read = &fetch->reads[n];
        uint64_t hash = hash_ids(read->first);
        int64_t ahead = 0;
        sequential |= hash && cache->sequences[hash % SEQUENCES] == hash;
        if (n + 1 == fetch->count || distance(read, read + 1)) {
            if (sequential && !is_batch(read))
                ahead = least(least(ahead_max, spare), AHEAD_BYTES_MAX / recent_bytes);
            spare -= ahead;
            sequential = 0;
        }
        for (int k = 0; k < read->count + ahead; k++) {
            Ids ids = {read->first.ledger_id, read->first.entry_id + k};
            fetch->records[total] = NULL;
            fetch->entries[total++] = (Entry){ids, cached_location(cache, ids), least(recent_bytes, GUESS_BYTES_MAX), -1, 0, 0};
        }
        fetch->starts[n + 1] = total;
    }
}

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

/* Cover the wanted bytes of one read with spans, and return by how many bytes they grew. */
static int64_t plan_read(Fetch *fetch, int number)
{
    const Read *read = &fetch->reads[number];
    Entry *first = fetch->entries + fetch->starts[number], *end = fetch->entries + fetch->starts[number + 1];
    int64_t added = 0, enough = is_batch(read) ? 2 * (int64_t)read->bytes_max + GAP_BYTES_MAX : AHEAD_BYTES_MAX;
    for (Entry *entry = first; entry < end && entry->location > 0 && added <= enough; entry++) {
        if (!entry->wanted_bytes)
            continue;
        Span *span = fetch->span_count ? &fetch->spans[fetch->span_count - 1] : NULL;
        /* Valid locations in two logs are at least 2**31 apart. */
        if (!span || entry->location < span->location || entry->location - span->location > span->size + GAP_BYTES_MAX) {
            if (entry - first >= read->count) /* reading ahead is not worth a seek */
                break;
            span = &fetch->spans[fetch->span_count++];
            *span = (Span){entry->location, 0};
        }
        int64_t growth = entry->location - span->location + entry->wanted_bytes - span->size;
        if (growth > 0) {
            span->size += growth;
            added += growth;
        }
        entry->span = fetch->span_count - 1;
    }
    return added;
}

/* Plan one round, and postpone the reads that exceed the limit. If the first does, it stays without its records. */
static void plan(Fetch *fetch)
{
    int64_t total = fetch->span_count = 0;
    for (int n = 0; n < fetch->count; n++) {
        int spans_before = fetch->span_count;
        int64_t size_before = spans_before ? fetch->spans[spans_before - 1].size : 0;
        if ((total += plan_read(fetch, n)) > fetch->bytes_max) {
            fetch->count = n ? n : 1;
            if ((fetch->span_count = spans_before))
                fetch->spans[spans_before - 1].size = size_before;
        }
    }
}

/* Return the entry's record in the bytes of its span, or NULL. If it is cut short, note its size for the next round. */
static const unsigned char *find_record(Fetch *fetch, Entry *entry, PyObject *window)
{
    int64_t at = entry->location - fetch->spans[entry->span].location;
    int64_t available = PyBytes_CheckExact(window) ? PyBytes_Size(window) - at : 0;
    if (available < SIZE_BYTES + IDS_BYTES)
        return NULL;
    const unsigned char *record = (unsigned char *)PyBytes_AsString(window) + at;
    if ((int32_t)read_u32(record) < IDS_BYTES || !same_ids(read_ids(record + SIZE_BYTES), entry->ids))
        return NULL;
    int64_t size = record_bytes(record), decayed = fetch->cache->recent_bytes - fetch->cache->recent_bytes / 8;
    fetch->cache->recent_bytes = size > decayed ? size : decayed;
    entry->wanted_bytes = size > available ? size : 0;
    return size > available ? NULL : record;
}

/* Read the wanted bytes. Return the object that owns them, None if there is nothing to read, or NULL on error. */
static PyObject *read_round(Fetch *fetch, PyObject *read_spans)
{
    plan(fetch);
    if (!fetch->span_count)
        return Py_NewRef(Py_None);
    PyObject *spans = PyList_New(0);
    for (const Span *span = fetch->spans; spans && span < fetch->spans + fetch->span_count; span++) {
        long long log_id = span->location >> 32, offset = (span->location & UINT32_MAX) - SIZE_BYTES;
        if (append_new(spans, Py_BuildValue("LLL", log_id, (long long)span->size, offset)) < 0)
            Py_CLEAR(spans);
    }
    PyObject *found = spans ? PyObject_CallFunctionObjArgs(read_spans, spans, NULL) : NULL;
    PyObject *windows = found ? PySequence_Tuple(found) : NULL;
    Py_XDECREF(spans);
    Py_XDECREF(found);
    for (int n = 0; windows && n < fetch->starts[fetch->count]; n++) {
        Entry *entry = &fetch->entries[n];
        entry->wanted_bytes = 0;
        if (entry->span < 0)
            continue;
        PyObject *window = PyTuple_GetItem(windows, entry->span);
        if (window)
            fetch->records[n] = find_record(fetch, entry, window);
        else
            Py_CLEAR(windows);
        entry->span = -1;
    }
    return windows;
}

/* Add the response to one read if its records are there, and return whether they are. */
static int respond(Fetch *fetch, int number)
{
    const Read *read = &fetch->reads[number];
    int start = fetch->starts[number], listed = fetch->starts[number + 1] - start, found = 0, complete;
    const unsigned char **records = fetch->records + start;
    int64_t size_bytes;
    while (found < listed && records[found])
        found++;
    int count = fitting_records(read, records, found, &size_bytes, &complete);
    if (!count || !(complete || fetch->entries[start + found].location == NOT_INDEXED) || size_bytes > fetch->bytes_max)
        return 0;
    add_response(&fetch->responses, read, records, count);
    if (is_batch(read)) /* a scan would evict everything else, and a thread costs it little */
        return 1;
    for (int n = fetch->bypass_cache ? count : 0; n < found && fetch->epoch == fetch->cache->epoch; n++)
        cache_entry(fetch->cache, records[n] + SIZE_BYTES, read_u32(records[n]));
    fetch->cache->read_ahead += found - count;
    uint64_t next = hash_ids((Ids){read->first.ledger_id, read->first.entry_id + found});
    fetch->cache->sequences[next % SEQUENCES] = next;
    return 1;
}

/* Select the records of a read for a CRC check, unless its ledger is exempt. Return -1 on error. */
static int select_for_check(Fetch *fetch, int number, PyObject *exempt_ledgers)
{
    if (exempt_ledgers == Py_None)
        return 0;
    PyObject *key = new_key(fetch->reads[number].first, IDS_BYTES / 2);
    int exempt = key ? PySet_Contains(exempt_ledgers, key) : -1;
    Py_XDECREF(key);
    for (int n = fetch->starts[number]; !exempt && n < fetch->starts[number + 1]; n++)
        fetch->entries[n].verify = fetch->records[n] != NULL;
    return exempt;
}

static PyObject *finish(Fetch *fetch, PyObject *queued, PyObject *exempt_ledgers)
{
    Responses *responses = &fetch->responses;
    PyObject *declined = PyList_New(0), *suspects = PyList_New(0), *result = NULL;
    int taken = 0;
    clear_responses(responses);
    for (; taken < fetch->count && responses->size_bytes <= fetch->bytes_max && !PyErr_Occurred(); taken++) {
        if (respond(fetch, taken))
            select_for_check(fetch, taken, exempt_ledgers);
        else
            append_new(declined, PySequence_GetItem(queued, taken));
    }
    PyObject *frames = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(NULL, responses->size_bytes);
    if (frames) {
        char *to = PyBytes_AsString(frames);
        PyThreadState *released = release_gil_for((size_t)responses->size_bytes);
        copy_responses(responses, to);
        for (int n = 0; n < fetch->starts[taken]; n++) {
            const unsigned char *record = fetch->records[n];
            fetch->entries[n].corrupt = fetch->entries[n].verify && !entry_matches_crc(record + SIZE_BYTES, read_u32(record));
        }
        regain_gil(released);
        for (int n = 0; n < fetch->starts[taken]; n++) {
            if (fetch->entries[n].corrupt && append_new(suspects, new_key(fetch->entries[n].ids, IDS_BYTES)) < 0)
                break;
        }
    }
    if (!PyErr_Occurred())
        result = Py_BuildValue("(iOnnO)O", taken, frames, responses->entries, responses->entry_bytes, declined, suspects);
    Py_XDECREF(frames);
    Py_XDECREF(declined);
    Py_XDECREF(suspects);
    return result;
}

/* glibc returns free memory to the kernel once it exceeds twice the largest mapped block that was ever freed; see
 * mallopt(3). Freeing one larger block lets a thread keep its buffers, whose page faults cost a third of a batch read. */
static void raise_trim_threshold(size_t size)
{
    static size_t largest;
    if (size > largest) {
        void *volatile block = malloc(largest = size);
        free(block);
    }
}

PyObject *fetch_reads(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *queued, *cache, *scan, *look_up, *read_spans, *exempt_ledgers, *first = NULL, *second = NULL, *result = NULL;
    int bytes_max;
    long long ahead_max;
    if (!PyArg_ParseTuple(arguments, "O!iLO!OOOO:fetch_reads", &PyList_Type, &queued, &bytes_max, &ahead_max,
                          names->read_cache_type, &cache, &scan, &look_up, &read_spans, &exempt_ledgers))
        return NULL;
    raise_trim_threshold(bytes_max > 0 ? 2 * (size_t)bytes_max : 0);
    Fetch *fetch = PyMem_Malloc(sizeof *fetch);
    if (!fetch)
        return PyErr_NoMemory();
    fetch->cache = (ReadCache *)cache;
    fetch->epoch = fetch->cache->epoch;
    fetch->bytes_max = bytes_max;
    int entries = take_reads(fetch, queued);
    if (entries >= 0) {
        list_entries(fetch, ENTRIES_MAX - entries, ahead_max > 0 ? ahead_max : 0);
        /* The index has no sizes, so a second round reads the records that were larger than guessed. */
        if (locate_runs(fetch, scan) == 0 && locate(fetch, look_up) == 0 && (first = read_round(fetch, read_spans))
            && (first == Py_None || (second = read_round(fetch, read_spans))))
            result = finish(fetch, queued, exempt_ledgers);
    }
    Py_XDECREF(first);
    Py_XDECREF(second);
    PyMem_Free(fetch);
    return result;
}
