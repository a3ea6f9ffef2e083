/* The read cache of one ledger directory. Python version and documentation: storage/read_cache.py.
 *
 * Records are appended to a ring, which overwrites the oldest. A set-associative table of slots finds them, and
 * another one holds chunks of locations. The kernel allocates the pages of all three on first use. */

#include "reads.h"

#include <stdlib.h>
#include <structmember.h>
#include <sys/mman.h>

/* A slot is 0, or the value of `head` before its record, plus one, followed by TAG_BITS of the hash. */
enum { SLOT_WAYS = 16, TAG_BITS = 16, RING_BYTES_PER_SLOT = 512, SLOT_SETS_MIN = 64 };
enum { CHUNK_WAYS = 4, CHUNK_ENTRIES = 32, RING_BYTES_PER_CHUNK_BYTE = 32 };
/* The filter of fetched entries is cleared when it has as many as there are slots, so at most 1 bit in 16 is set. */
enum { FETCHED_BYTES_PER_ENTRY = 2 };
/* One repeated fetch outweighs this many first ones. The filter's false positives alone therefore cause no growth. */
enum { FIRST_FETCHES_PER_REPEAT = 8 };
enum { STEPS_PER_NORMAL_SIZE = 4 };
#define HEAD_MAX (UINT64_C(1) << (63 - TAG_BITS))

/* The positions of neighbouring entry ids in one log, with 0 for those that are not cached. */
typedef struct Chunk {
    int64_t ledger_id, number;
    uint32_t used; /* the cache's clock at the last use, which is odd; 0 if the chunk is free */
    uint32_t log_id, positions[CHUNK_ENTRIES];
} Chunk;

/* -- entries ------------------------------------------------------------------------------------------------- */

/* Return the record of a slot, or NULL if the slot is free or the record was overwritten. */
static const unsigned char *record_in(const ReadCache *cache, uint64_t slot)
{
    uint64_t start = (slot >> TAG_BITS) - 1;
    return slot && cache->head - start <= cache->ring_bytes ? cache->ring + start % cache->ring_bytes : NULL;
}

/* Each of the original `slot_sets` is divided into `split` sets by the tag, which a slot and its hash share. */
static size_t split_set(size_t set, size_t split, uint16_t tag)
{
    return set * split + (tag * split >> TAG_BITS);
}

static size_t slot_count(const ReadCache *cache)
{
    return cache->slot_sets * cache->split * SLOT_WAYS;
}

static uint64_t *slots_for(const ReadCache *cache, uint64_t hash)
{
    return cache->slots + split_set((hash >> TAG_BITS) % cache->slot_sets, cache->split, (uint16_t)hash) * SLOT_WAYS;
}

static uint64_t *find_slot(const ReadCache *cache, Ids ids)
{
    if (!cache->head)
        return NULL;
    uint64_t hash = hash_ids(ids), *set = slots_for(cache, hash);
    for (uint64_t *slot = set; slot < set + SLOT_WAYS; slot++) {
        const unsigned char *record = (uint16_t)*slot == (uint16_t)hash ? record_in(cache, *slot) : NULL;
        if (record && same_ids(read_ids(record + SIZE_BYTES), ids))
            return slot;
    }
    return NULL;
}

const unsigned char *cached_record(const ReadCache *cache, Ids ids)
{
    const uint64_t *slot = find_slot(cache, ids);
    return slot ? record_in(cache, *slot) : NULL;
}

/* A lookup misses the CPU's caches twice, for the slot and for the record. These misses can overlap between lookups. */
void prefetch_records(const ReadCache *cache, const Ids *ids, int count)
{
    for (int n = 0; cache->head && n < count; n++) {
        const uint64_t *set = slots_for(cache, hash_ids(ids[n]));
        __builtin_prefetch(set);
        __builtin_prefetch(set + SLOT_WAYS / 2);
        __builtin_prefetch(set + SLOT_WAYS - 1);
    }
    for (int n = 0; cache->head && n < count; n++) {
        uint64_t hash = hash_ids(ids[n]), *set = slots_for(cache, hash);
        for (const uint64_t *slot = set; slot < set + SLOT_WAYS; slot++) {
            if ((uint16_t)*slot == (uint16_t)hash)
                __builtin_prefetch(record_in(cache, *slot));
        }
    }
}

/* Likewise for `is_fetched_again` if the entry was requested, and otherwise for `cache_entry`. */
void prefetch_admission(const ReadCache *cache, Ids ids, int is_requested)
{
    if (is_requested && cache->fetched_bytes) {
        __builtin_prefetch(cache->fetched + (hash_ids(ids) >> 3) % cache->fetched_bytes, 1);
    } else if (cache->head) {
        const uint64_t *set = slots_for(cache, hash_ids(ids));
        __builtin_prefetch(set, 1);
        __builtin_prefetch(set + SLOT_WAYS / 2, 1);
        __builtin_prefetch(set + SLOT_WAYS - 1, 1);
    }
}

/* Weigh repeated random reads against all others. The demand is limited to one step, so that it reflects the recent load. */
static void add_demand(ReadCache *cache, int64_t bytes)
{
    int64_t demand = least(cache->demand + bytes, cache->step_bytes);
    cache->demand = demand < -cache->step_bytes ? -cache->step_bytes : demand;
}

/* Size the slots and the filter for the whole ring, unless they already are. Return whether there was memory.
 * No slot moves to a lower index, so a `discard_ledgers` that has released the GIL meanwhile misses none. */
static int enlarge_tables(ReadCache *cache)
{
    size_t count = slot_count(cache), split = (cache->ring_bytes / RING_BYTES_PER_SLOT + count - 1) / count;
    if (split <= 1)
        return 1;
    uint64_t *slots = calloc(count * split, sizeof *slots);
    unsigned char *fetched = slots ? calloc(cache->fetched_bytes, split) : NULL;
    if (!fetched) {
        free(slots);
        return 0;
    }
    for (size_t n = 0; n < count; n++)
        slots[split_set(n / SLOT_WAYS, split, (uint16_t)cache->slots[n]) * SLOT_WAYS + n % SLOT_WAYS] = cache->slots[n];
    free(cache->slots);
    free(cache->fetched);
    cache->slots = slots;
    cache->split = split;
    cache->fetched = fetched;
    cache->fetched_bytes *= split;
    cache->fetched_count = 0;
    return 1;
}

/* Return the offset for a record of this size. At the end of a lap, either grow by a step or start the next lap. */
static uint64_t make_space(ReadCache *cache, uint64_t size)
{
    uint64_t offset = cache->head % cache->ring_bytes;
    if (offset + size > (uint64_t)cache->capacity_bytes && (uint64_t)cache->capacity_bytes < cache->ring_bytes
        && cache->demand > 0 && enlarge_tables(cache)) {
        cache->capacity_bytes = least(cache->capacity_bytes + cache->step_bytes, (int64_t)cache->ring_bytes);
        cache->demand = 0;
    }
    if (offset + size <= (uint64_t)cache->capacity_bytes)
        return offset;
    cache->head += cache->ring_bytes - offset; /* a record does not wrap around */
    cache->used_bytes = cache->capacity_bytes;
    return 0;
}

void cache_entry(ReadCache *cache, const unsigned char *entry, int64_t entry_bytes, Admission admission)
{
    uint64_t size = SIZE_BYTES + (uint64_t)entry_bytes;
    if (entry_bytes < IDS_BYTES || entry_bytes > INT32_MAX || size > (uint64_t)cache->capacity_bytes / 2)
        return;
    if (cache->head > HEAD_MAX) {
        memset(cache->slots, 0, slot_count(cache) * sizeof *cache->slots);
        cache->head = 0;
    }
    /* A second copy would only evict other entries. The bytes differ if a read from the disk was corrupt. */
    const unsigned char *cached = cached_record(cache, read_ids(entry));
    if (cached && read_u32(cached) == entry_bytes && !memcmp(cached + SIZE_BYTES, entry, (size_t)entry_bytes))
        return;
    add_demand(cache, (int)admission * entry_bytes);
    uint64_t offset = make_space(cache, size), hash = hash_ids(read_ids(entry));
    uint64_t *slot = cached ? find_slot(cache, read_ids(entry)) : NULL;
    if (!slot) {
        uint64_t *set = slot = slots_for(cache, hash);
        for (uint64_t *other = set; other < set + SLOT_WAYS; other++)
            slot = *other < *slot ? other : slot;
    }
    unsigned char *record = cache->ring + offset;
    write_u32(record, (uint32_t)entry_bytes);
    memcpy(record + SIZE_BYTES, entry, (size_t)entry_bytes);
    *slot = (cache->head + 1) << TAG_BITS | (uint16_t)hash;
    cache->head += size;
    if ((uint64_t)cache->used_bytes < offset + size)
        cache->used_bytes = (long long)(offset + size);
}

int admits_first_fetches(const ReadCache *cache)
{
    return cache->demand > 0 && cache->used_bytes < STEPS_PER_NORMAL_SIZE * cache->step_bytes;
}

int is_fetched_again(ReadCache *cache, Ids ids, int64_t entry_bytes)
{
    if (!cache->fetched_bytes)
        return 0;
    uint64_t hash = hash_ids(ids);
    unsigned char *byte = cache->fetched + (hash >> 3) % cache->fetched_bytes, bit = (unsigned char)(1 << (hash & 7));
    if (*byte & bit)
        return 1;
    add_demand(cache, -entry_bytes / FIRST_FETCHES_PER_REPEAT);
    if (++cache->fetched_count > cache->fetched_bytes / FETCHED_BYTES_PER_ENTRY) {
        memset(cache->fetched, 0, cache->fetched_bytes);
        cache->fetched_count = 1;
    }
    *byte |= bit;
    return 0;
}

/* -- locations ----------------------------------------------------------------------------------------------- */

static Chunk *find_chunk(ReadCache *cache, Ids ids, int create)
{
    if (ids.entry_id < 0 || !cache->chunk_sets)
        return NULL;
    int64_t number = ids.entry_id / CHUNK_ENTRIES;
    /* A ledger's chunks take consecutive sets, so that they do not evict each other. */
    Chunk *set = cache->chunks + (hash_ids((Ids){ids.ledger_id, 0}) + (uint64_t)number) % cache->chunk_sets * CHUNK_WAYS;
    Chunk *oldest = set;
    uint32_t now = cache->clock += 2;
    for (Chunk *chunk = set; chunk < set + CHUNK_WAYS; chunk++) {
        if (chunk->used && chunk->ledger_id == ids.ledger_id && chunk->number == number) {
            chunk->used = now;
            return chunk;
        }
        if (oldest->used && (!chunk->used || now - chunk->used > now - oldest->used))
            oldest = chunk;
    }
    if (!create)
        return NULL;
    *oldest = (Chunk){.ledger_id = ids.ledger_id, .number = number, .used = now};
    return oldest;
}

int64_t cached_location(ReadCache *cache, Ids ids)
{
    const Chunk *chunk = find_chunk(cache, ids, 0);
    uint32_t position = chunk ? chunk->positions[ids.entry_id % CHUNK_ENTRIES] : 0;
    return position ? (int64_t)((uint64_t)chunk->log_id << 32 | position) : 0;
}

void cache_location(ReadCache *cache, Ids ids, int64_t location)
{
    Chunk *chunk = find_chunk(cache, ids, 1);
    uint32_t log_id = (uint32_t)((uint64_t)location >> 32);
    if (!chunk)
        return;
    if (chunk->log_id != log_id)
        memset(chunk->positions, 0, sizeof chunk->positions);
    chunk->log_id = log_id;
    chunk->positions[ids.entry_id % CHUNK_ENTRIES] = (uint32_t)location;
}

/* -- methods ------------------------------------------------------------------------------------------------- */

/* Decode an entry key. Return -1 on error. */
static int decode_key(PyObject *key, Ids *ids)
{
    char *bytes;
    Py_ssize_t size;
    if (!key || PyBytes_AsStringAndSize(key, &bytes, &size) < 0)
        return -1;
    if (size != IDS_BYTES) {
        PyErr_SetString(PyExc_ValueError, "ReadCache: an entry key has 16 bytes");
        return -1;
    }
    *ids = read_ids((unsigned char *)bytes);
    return 0;
}

static PyObject *none_unless_error(void)
{
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static PyObject *get(PyObject *self, PyObject *key)
{
    ReadCache *cache = (ReadCache *)self;
    Ids ids;
    const unsigned char *record = decode_key(key, &ids) < 0 ? NULL : cached_record(cache, ids);
    if (!record)
        return none_unless_error();
    cache->hits++;
    return PyBytes_FromStringAndSize((const char *)record + SIZE_BYTES, read_u32(record));
}

static PyObject *add(PyObject *self, PyObject *arguments)
{
    ReadCache *cache = (ReadCache *)self;
    PyObject *entries;
    long long epoch;
    if (!PyArg_ParseTuple(arguments, "O!L:add", &PyList_Type, &entries, &epoch))
        return NULL;
    for (Py_ssize_t n = 0, size; epoch == cache->epoch && n < PyList_Size(entries); n++) {
        char *entry;
        if (PyBytes_AsStringAndSize(PyList_GetItem(entries, n), &entry, &size) < 0)
            return NULL;
        cache_entry(cache, (unsigned char *)entry, size, STREAMED);
    }
    return Py_NewRef(Py_None);
}

static PyObject *add_locations(PyObject *self, PyObject *arguments)
{
    const unsigned char *keys;
    Py_ssize_t keys_bytes;
    Py_buffer locations;
    int64_t location;
    if (!PyArg_ParseTuple(arguments, "y#y*:add_locations", &keys, &keys_bytes, &locations))
        return NULL;
    size_t count = (size_t)keys_bytes / IDS_BYTES;
    if (keys_bytes % IDS_BYTES || (size_t)locations.len != count * sizeof location) {
        PyErr_SetString(PyExc_ValueError, "add_locations: each key needs one location");
        count = 0;
    }
    for (size_t n = 0; n < count; n++) {
        memcpy(&location, (char *)locations.buf + n * sizeof location, sizeof location);
        cache_location((ReadCache *)self, read_ids(keys + n * IDS_BYTES), location);
    }
    PyBuffer_Release(&locations);
    return none_unless_error();
}

static PyObject *consecutive_locations(PyObject *self, PyObject *arguments)
{
    long long ledger_id, entry_id, count;
    if (!PyArg_ParseTuple(arguments, "LLL:consecutive_locations", &ledger_id, &entry_id, &count))
        return NULL;
    PyObject *found = PyList_New(0);
    for (; found && count > 0 && entry_id < INT64_MAX; count--, entry_id++) {
        int64_t location = cached_location((ReadCache *)self, (Ids){ledger_id, entry_id});
        if (!location)
            break;
        if (append_new(found, PyLong_FromLongLong(location)) < 0)
            Py_CLEAR(found);
    }
    return found;
}

/* Return whether the set contains the id. An error counts as a match, because an eviction is always safe. */
static int is_among(PyObject *ledger_ids, int64_t ledger_id)
{
    PyObject *number = PyLong_FromLongLong(ledger_id);
    int found = !number || PySet_Contains(ledger_ids, number);
    Py_XDECREF(number);
    return found;
}

/* Let other threads run now and then, because the scan of a large cache would stall the event loop. */
static void share_gil(size_t step)
{
    if (step && step % (1 << 15) == 0)
        PyEval_RestoreThread(PyEval_SaveThread());
}

static void discard_ledgers(ReadCache *cache, PyObject *ledger_ids)
{
    for (size_t n = 0; n < cache->chunk_sets * CHUNK_WAYS; share_gil(++n)) {
        if (cache->chunks[n].used && is_among(ledger_ids, cache->chunks[n].ledger_id))
            cache->chunks[n].used = 0;
    }
    cache->epoch++; /* a fetch may have taken one of these locations meanwhile */
    for (size_t n = 0; cache->head && n < slot_count(cache); share_gil(++n)) {
        const unsigned char *record = record_in(cache, cache->slots[n]);
        if (record && is_among(ledger_ids, read_i64(record + SIZE_BYTES)))
            cache->slots[n] = 0;
    }
}

static PyObject *discard(PyObject *self, PyObject *arguments)
{
    ReadCache *cache = (ReadCache *)self;
    const unsigned char *keys;
    Py_ssize_t keys_bytes;
    PyObject *ledger_ids;
    if (!PyArg_ParseTuple(arguments, "y#O:discard", &keys, &keys_bytes, &ledger_ids))
        return NULL;
    if (keys_bytes % IDS_BYTES)
        return PyErr_Format(PyExc_ValueError, "ReadCache: an entry key has 16 bytes");
    if ((ledger_ids = PyFrozenSet_New(ledger_ids))) {
        cache->epoch++;
        for (Py_ssize_t at = 0; at < keys_bytes; at += IDS_BYTES) {
            Ids ids = read_ids(keys + at);
            uint64_t *slot = find_slot(cache, ids);
            Chunk *chunk = find_chunk(cache, ids, 0);
            if (slot)
                *slot = 0;
            if (chunk)
                chunk->positions[ids.entry_id % CHUNK_ENTRIES] = 0;
        }
        if (PySet_Size(ledger_ids))
            discard_ledgers(cache, ledger_ids);
        Py_DECREF(ledger_ids);
    }
    return none_unless_error();
}

static unsigned char *new_ring(size_t size)
{
    void *ring = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANON | MAP_NORESERVE, -1, 0);
    if (ring == MAP_FAILED)
        return NULL;
#ifdef MADV_HUGEPAGE
    madvise(ring, size, MADV_HUGEPAGE); /* otherwise nearly every random read misses the TLB */
#endif
    return ring;
}

static PyObject *new_cache(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    Py_ssize_t size, grown_size = 0;
    if (!PyArg_ParseTuple(arguments, "n|n:ReadCache", &size, &grown_size))
        return NULL;
    ReadCache *cache = (ReadCache *)PyType_GenericAlloc(type, 0);
    if (!cache || size <= 0)
        return (PyObject *)cache;
    cache->capacity_bytes = size;
    cache->ring_bytes = (uint64_t)(grown_size > size ? grown_size : size);
    cache->step_bytes = size / STEPS_PER_NORMAL_SIZE;
    cache->split = cache->clock = 1;
    cache->slot_sets = (size_t)size / RING_BYTES_PER_SLOT / SLOT_WAYS;
    cache->slot_sets = cache->slot_sets < SLOT_SETS_MIN ? SLOT_SETS_MIN : cache->slot_sets;
    cache->chunk_sets = (size_t)size / RING_BYTES_PER_CHUNK_BYTE / (CHUNK_WAYS * sizeof(Chunk));
    cache->ring = new_ring(cache->ring_bytes);
    cache->slots = calloc(slot_count(cache), sizeof *cache->slots);
    cache->chunks = calloc(cache->chunk_sets * CHUNK_WAYS + 1, sizeof(Chunk));
    cache->fetched_bytes = slot_count(cache) * FETCHED_BYTES_PER_ENTRY;
    cache->fetched = calloc(cache->fetched_bytes, 1);
    if (cache->ring && cache->slots && cache->chunks && cache->fetched)
        return (PyObject *)cache;
    Py_DECREF((PyObject *)cache);
    return PyErr_NoMemory();
}

static void free_cache(PyObject *self)
{
    ReadCache *cache = (ReadCache *)self;
    PyObject *type = (PyObject *)Py_TYPE(self);
    if (cache->ring)
        munmap(cache->ring, cache->ring_bytes);
    free(cache->slots);
    free(cache->chunks);
    free(cache->fetched);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"add", add, METH_VARARGS, NULL},
    {"add_locations", add_locations, METH_VARARGS, NULL},
    {"consecutive_locations", consecutive_locations, METH_VARARGS, NULL},
    {"discard", discard, METH_VARARGS, NULL},
    {"get", get, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};
#define COUNTER(name) {#name, T_LONGLONG, offsetof(ReadCache, name), READONLY, NULL}
static PyMemberDef members[] = {
    COUNTER(capacity_bytes), COUNTER(epoch), COUNTER(hits), COUNTER(read_ahead), COUNTER(used_bytes), {NULL, 0, 0, 0, NULL},
};
static PyType_Slot type_slots[] = {
    {Py_tp_new, new_cache}, {Py_tp_dealloc, free_cache}, {Py_tp_methods, methods}, {Py_tp_members, members}, {0, NULL},
};
PyType_Spec read_cache_spec = {"_loops.ReadCache", sizeof(ReadCache), 0, Py_TPFLAGS_DEFAULT, type_slots};
