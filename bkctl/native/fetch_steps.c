/* The steps of a fetch that need neither the index nor a file. See fetch.h. */

#include "fetch.h"

#include <stdlib.h>

enum { SEEKS_MAX = 32, STRIDE_MAX = 16 }; /* a read needs a seek unless its id closely follows the previous one */
enum { GUESS_BYTES_MAX = 4 << 10, GAP_BYTES_MAX = 16 << 10, AHEAD_BYTES_MAX = 128 << 10 };
enum { SEQUENTIAL_READS_PER_SEEK = 8, FETCHES_PER_ADMISSION = 4 };
enum { SEQUENCE_MATCHES = 2 }; /* random reads often match once by chance */
enum { STRIDED_READS = 3, STRIDE_PROBED_MAX = 8 };

/* Return by how many ids the second read starts after the first one ends, or -1. */
static int64_t distance(const Read *first, const Read *second)
{
    int64_t ids = second->first.entry_id - (first->first.entry_id + first->count);
    return first->first.ledger_id == second->first.ledger_id && ids >= 0 ? ids : -1;
}

/* Return how many consecutive reads, ending with one of this entry, have each started where an earlier one ended.
 * The count stops at SEQUENCE_MATCHES. It replaces the bits of the hash that select the element of `sequences`. */
static int matches_of(const ReadCache *cache, Ids ids)
{
    uint64_t hash = hash_ids(ids), noted = cache->sequences[hash % SEQUENCES];
    return noted / SEQUENCES == hash / SEQUENCES ? (int)(noted % SEQUENCES) : 0;
}

/* Return whether this entry follows STRIDED_READS recently fetched ones at equal distances, as in a scan of a stripe. */
static int continues_stride(const ReadCache *cache, Ids ids)
{
    for (int stride = 1; stride <= STRIDE_PROBED_MAX; stride++) {
        int n = 1;
        while (n <= STRIDED_READS && matches_of(cache, (Ids){ids.ledger_id, ids.entry_id - n * stride + 1}))
            n++;
        if (n > STRIDED_READS)
            return 1;
    }
    return 0;
}

/* Note that `count` entries were fetched for a read. Python version and documentation: storage/read_ahead.py. */
static void note_sequence(ReadCache *cache, Ids first, int count)
{
    char *in_sequence = &cache->in_sequence[hash_ids((Ids){first.ledger_id, 0}) % SEQUENCES];
    int matches = matches_of(cache, first), is_match = matches || *in_sequence || !first.entry_id;
    uint64_t next = hash_ids((Ids){first.ledger_id, first.entry_id + count});
    cache->sequences[next % SEQUENCES] = next - next % SEQUENCES + (is_match ? SEQUENCE_MATCHES : 1);
    *in_sequence = matches == SEQUENCE_MATCHES;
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
        if (fetch->count && (seeks > SEEKS_MAX || more > ENTRIES_MAX || more * fetch->recent_bytes > fetch->bytes_max))
            break;
        entries = more;
    }
    fetch->sequential = fetch->count >= seeks * SEQUENTIAL_READS_PER_SEEK;
    return entries;
}

/* List the entries of the reads, and up to `spare` more for readers that continue a sequence of earlier fetches. */
static void list_entries(Fetch *fetch, int64_t spare, int64_t ahead_max)
{
    ReadCache *cache = fetch->cache;
    int64_t recent_bytes = fetch->recent_bytes ? fetch->recent_bytes : GUESS_BYTES_MAX;
    int total = fetch->starts[0] = 0, sequential = 0, striped = 0;
    for (int n = 0; n < fetch->count; n++) {
        const Read *read = &fetch->reads[n];
        int64_t ahead = 0;
        sequential |= matches_of(cache, read->first) == SEQUENCE_MATCHES;
        int64_t gap = n + 1 < fetch->count ? distance(read, read + 1) : -1;
        if (gap) {
            /* Small gaps indicate a striped ledger. Most ids ahead of it are on other bookies, and would need lookups. */
            int is_small_gap = (uint64_t)gap < STRIDE_MAX;
            if (sequential && !is_batch(read) && !striped && !is_small_gap)
                ahead = least(least(ahead_max, spare), AHEAD_BYTES_MAX / recent_bytes);
            spare -= ahead;
            sequential = 0;
            striped = is_small_gap;
        }
        IdCursor cursor = ids_of(read);
        for (int k = 0; k < read->count + ahead; k++) {
            Ids ids = next_ids(read, &cursor);
            fetch->records[total] = NULL;
            fetch->entries[total++] = (Entry){ids, cached_location(cache, ids), least(recent_bytes, GUESS_BYTES_MAX), -1, 0, 0};
        }
        fetch->starts[n + 1] = total;
    }
}

/* Select the entries for a CRC check, unless their ledger is exempt. Return -1 on error. */
static int select_for_check(Fetch *fetch, PyObject *exempt_ledgers)
{
    for (int n = 0, exempt = 0; exempt_ledgers != Py_None && n < fetch->count; n++) {
        if (!n || fetch->reads[n].first.ledger_id != fetch->reads[n - 1].first.ledger_id) {
            PyObject *key = new_key(fetch->reads[n].first, IDS_BYTES / 2);
            exempt = key ? PySet_Contains(exempt_ledgers, key) : -1;
            Py_XDECREF(key);
        }
        if (exempt < 0)
            return -1;
        for (int k = fetch->starts[n]; k < fetch->starts[n + 1]; k++)
            fetch->entries[k].verify = !exempt;
    }
    return 0;
}

/* glibc returns free memory to the kernel once it exceeds twice the largest mapped block that was ever freed; see
 * mallopt(3). Freeing one larger block lets a thread keep its buffers, whose page faults cost a third of a batch read. */
void raise_trim_threshold(size_t size)
{
    static size_t largest;
    if (size > largest) {
        void *volatile block = malloc(largest = size);
        free(block);
    }
}

Fetch *new_fetch(PyObject *queued, int bytes_max, long long ahead_max, PyObject *cache, PyObject *exempt_ledgers)
{
    raise_trim_threshold(bytes_max > 0 ? 2 * (size_t)bytes_max : 0);
    Fetch *fetch = PyMem_Malloc(sizeof *fetch);
    if (!fetch) {
        PyErr_NoMemory();
        return NULL;
    }
    fetch->cache = (ReadCache *)cache;
    fetch->epoch = fetch->cache->epoch;
    fetch->recent_bytes = fetch->cache->recent_bytes;
    fetch->bytes_max = bytes_max;
    fetch->waited_ns = 0;
    int entries = take_reads(fetch, queued);
    if (entries >= 0)
        list_entries(fetch, ENTRIES_MAX - entries, ahead_max > 0 ? ahead_max : 0);
    if (entries >= 0 && select_for_check(fetch, exempt_ledgers) == 0)
        return fetch;
    PyMem_Free(fetch);
    return NULL;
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
            *span = (Span){.location = entry->location};
        } else if (entry->wanted_bytes == GUESS_BYTES_MAX) {
            /* A record is probably as large as the one before it, and a second round would cost another seek. */
            int64_t step = entry->location - entry[-1].location;
            if (step > GUESS_BYTES_MAX && step <= GUESS_BYTES_MAX + GAP_BYTES_MAX)
                entry->wanted_bytes = step;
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

/* This postpones the reads that exceed the limit. If the first does, it stays without its records. */
void plan_spans(Fetch *fetch)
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
static const unsigned char *find_record(Fetch *fetch, Entry *entry)
{
    const Span *span = &fetch->spans[entry->span];
    int64_t at = entry->location - span->location, available = span->available - at;
    if (available < SIZE_BYTES + IDS_BYTES)
        return NULL;
    const unsigned char *record = span->bytes + at;
    if ((int32_t)read_u32(record) < IDS_BYTES || !same_ids(read_ids(record + SIZE_BYTES), entry->ids))
        return NULL;
    int64_t size = record_bytes(record), decayed = fetch->recent_bytes - fetch->recent_bytes / 8;
    fetch->recent_bytes = size > decayed ? size : decayed;
    entry->wanted_bytes = size > available ? size : 0;
    return size > available ? NULL : record;
}

void find_records(Fetch *fetch)
{
    for (int n = 0; n < fetch->starts[fetch->count]; n++) {
        Entry *entry = &fetch->entries[n];
        entry->wanted_bytes = 0;
        if (entry->span >= 0)
            fetch->records[n] = find_record(fetch, entry);
        entry->span = -1;
    }
}

void verify_records(Fetch *fetch)
{
    for (int n = 0; n < fetch->starts[fetch->count]; n++) {
        const unsigned char *record = fetch->records[n];
        Entry *entry = &fetch->entries[n];
        entry->corrupt = record && entry->verify && !entry_matches_crc(record + SIZE_BYTES, read_u32(record));
    }
}

/* Most entries are read only once, so a requested one is usually cached from its second fetch on. */
static void admit_requested(const Fetch *fetch, Ids ids, const unsigned char *record, int bypass_cache)
{
    ReadCache *cache = fetch->cache;
    int is_again = is_fetched_again(cache, ids, read_u32(record));
    if (bypass_cache || fetch->epoch != cache->epoch || !(is_again || admits_first_fetches(cache)))
        return;
    /* Several readers of one backlog also fetch each entry again, but none of them returns to it. */
    if (!fetch->sequential && !continues_stride(cache, ids))
        cache_entry(cache, record + SIZE_BYTES, read_u32(record), is_again ? REPEATED : LIKELY_REPEATED);
    else if (is_again)
        cache_entry(cache, record + SIZE_BYTES, read_u32(record), STREAMED);
}

/* Add the response to one read if its records are there, and return whether they are.
 * With `bypass_cache`, only the entries that were read ahead are cached. */
static int respond(Fetch *fetch, int number, int bypass_cache)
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
    admit_requested(fetch, read->first, records[0], bypass_cache);
    for (int n = count; n < found && fetch->epoch == fetch->cache->epoch; n++)
        cache_entry(fetch->cache, records[n] + SIZE_BYTES, read_u32(records[n]), STREAMED);
    fetch->cache->read_ahead += found - count;
    note_sequence(fetch->cache, read->first, found);
    return 1;
}

PyObject *finish_fetch(Fetch *fetch)
{
    ReadCache *cache = fetch->cache;
    cache->recent_bytes = fetch->recent_bytes;
    /* A full cache admits only a part of a sequential reader's entries. Otherwise a range that exceeds the cache would
     * evict everything else, and each of its own entries before the next reader needs it. */
    int bypass_cache = cache->used_bytes == cache->capacity_bytes && fetch->sequential
                       && ++cache->sequential_fetches % FETCHES_PER_ADMISSION;
    Responses *responses = &fetch->responses;
    PyObject *declined = PyList_New(0), *suspects = PyList_New(0), *result = NULL;
    int taken = 0;
    clear_responses(responses);
    for (int n = 0; n < fetch->count; n++) {
        for (int k = fetch->starts[n]; k < fetch->starts[n + 1] && !is_batch(&fetch->reads[n]); k++)
            prefetch_admission(cache, fetch->entries[k].ids, k == fetch->starts[n]);
    }
    for (; taken < fetch->count && responses->size_bytes <= fetch->bytes_max && !PyErr_Occurred(); taken++) {
        if (!respond(fetch, taken, bypass_cache))
            append_new(declined, pack_read(&fetch->reads[taken]));
    }
    for (int n = 0; n < fetch->starts[taken] && !PyErr_Occurred(); n++) {
        if (fetch->entries[n].corrupt)
            append_new(suspects, new_key(fetch->entries[n].ids, IDS_BYTES));
    }
    PyObject *frames = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(NULL, responses->size_bytes);
    if (frames) {
        char *to = PyBytes_AsString(frames);
        PyThreadState *released = release_gil_for((size_t)responses->size_bytes);
        copy_responses(responses, to);
        regain_gil(released);
        result = Py_BuildValue("(iNnnOL)O", taken, frames, responses->entries, responses->entry_bytes, declined,
                               fetch->waited_ns, suspects);
    }
    Py_XDECREF(declined);
    Py_XDECREF(suspects);
    return result;
}
