/* The index of a write cache, which needs no Python object per entry. Python version: storage/write_cache.py.
 *
 * The records are an array in arrival order. A hash table with linear probing, which is at most half full, finds them.
 * Records that cannot replace another one enter it only when a lookup needs them. The GIL guards both. */

#include "loops.h"

#include <stdlib.h>

enum { KEY_BYTES = 16, SIZE_BYTES = 4, CAPACITY_MIN = 512, CAPACITY_MAX = 1 << 26 };

/* The ids are unsigned, so that they sort like the bytes of the key. */
typedef struct {
    uint64_t ledger_id, entry_id;
    int64_t position;
} Record;

typedef struct {
    PyObject ob_base;
    Record *records;
    uint32_t *slots; /* twice `capacity`; each is the number of a record plus one, or 0 */
    size_t count, capacity; /* the capacity is 0 or a power of two */
    size_t hashed; /* the number of leading records that have slots; with 0, the slots are not initialized */
    uint64_t seed; /* random, because clients choose the ids */
} RecordIndex;

static int compare_entry_ids(const void *left, const void *right)
{
    const Record *one = left, *other = right;
    return (one->entry_id > other->entry_id) - (one->entry_id < other->entry_id);
}

static uint64_t mix(uint64_t value)
{
    value = (value ^ value >> 32) * 0x9E3779B97F4A7C15u;
    value = (value ^ value >> 32) * 0x9E3779B97F4A7C15u;
    return value ^ value >> 32;
}

/* Return the slot of these ids, or the free one that they would get. */
static uint32_t *probe(const RecordIndex *index, uint64_t ledger_id, uint64_t entry_id)
{
    for (uint64_t at = mix(mix(index->seed ^ ledger_id) + entry_id);; at++) {
        uint32_t *slot = &index->slots[at & (2 * index->capacity - 1)];
        const Record *record = *slot ? &index->records[*slot - 1] : NULL;
        if (!record || (record->entry_id == entry_id && record->ledger_id == ledger_id))
            return slot;
    }
}

/* Complete the hash table, and then `probe` it. The index must not be empty. */
static uint32_t *find_slot(RecordIndex *index, uint64_t ledger_id, uint64_t entry_id)
{
    if (!index->hashed)
        memset(index->slots, 0, 2 * index->capacity * sizeof *index->slots);
    while (index->hashed < index->count) {
        const Record *record = &index->records[index->hashed++];
        *probe(index, record->ledger_id, record->entry_id) = (uint32_t)index->hashed;
    }
    return probe(index, ledger_id, entry_id);
}

/* Double the capacity. Return -1 on error, which leaves the index usable. */
static int grow(RecordIndex *index)
{
    size_t capacity = index->capacity ? 2 * index->capacity : CAPACITY_MIN;
    Record *records = capacity > CAPACITY_MAX ? NULL : PyMem_Realloc(index->records, capacity * sizeof *records);
    if (records)
        index->records = records;
    uint32_t *slots = records ? PyMem_Malloc(2 * capacity * sizeof *slots) : NULL;
    if (!slots) {
        PyErr_NoMemory();
        return -1;
    }
    PyMem_Free(index->slots);
    index->slots = slots;
    index->capacity = capacity;
    index->hashed = 0;
    return 0;
}

int index_new_record(PyObject *self, const unsigned char *key, Py_ssize_t position)
{
    RecordIndex *index = (RecordIndex *)self;
    if (index->count == index->capacity && grow(index) < 0)
        return -1;
    index->records[index->count++] = (Record){(uint64_t)read_i64(key), (uint64_t)read_i64(key + 8), position};
    return 0;
}

int index_record(PyObject *self, const unsigned char *key, Py_ssize_t position)
{
    RecordIndex *index = (RecordIndex *)self;
    uint32_t slot = index->count ? *find_slot(index, (uint64_t)read_i64(key), (uint64_t)read_i64(key + 8)) : 0;
    if (!slot)
        return index_new_record(self, key, position);
    index->records[slot - 1].position = position;
    return 0;
}

Py_ssize_t indexed_position(PyObject *self, int64_t ledger_id, int64_t entry_id)
{
    RecordIndex *index = (RecordIndex *)self;
    uint32_t slot = index->count ? *find_slot(index, (uint64_t)ledger_id, (uint64_t)entry_id) : 0;
    return slot ? (Py_ssize_t)index->records[slot - 1].position : -1;
}

/* Return the bytes of an entry key, or NULL if the object is not one. */
static const unsigned char *key_bytes(PyObject *key)
{
    return PyBytes_Check(key) && PyBytes_Size(key) == KEY_BYTES ? (unsigned char *)PyBytes_AsString(key) : NULL;
}

static Py_ssize_t position_of(PyObject *self, PyObject *key)
{
    const unsigned char *ids = key_bytes(key);
    return ids ? indexed_position(self, read_i64(ids), read_i64(ids + 8)) : -1;
}

static PyObject *get(PyObject *self, PyObject *key)
{
    Py_ssize_t position = position_of(self, key);
    return position < 0 ? Py_NewRef(Py_None) : PyLong_FromSsize_t(position);
}

static int contains(PyObject *self, PyObject *key)
{
    return position_of(self, key) >= 0;
}

static int set_item(PyObject *self, PyObject *key, PyObject *value)
{
    const unsigned char *ids = key_bytes(key);
    Py_ssize_t position = ids && value ? PyLong_AsSsize_t(value) : -1;
    if (position >= 0)
        return index_record(self, ids, position);
    PyErr_SetString(PyExc_ValueError, "RecordIndex: expected an entry key and a position");
    return -1;
}

static Py_ssize_t length(PyObject *self)
{
    return (Py_ssize_t)((RecordIndex *)self)->count;
}

static PyObject *entry_ids(PyObject *self, PyObject *argument)
{
    const RecordIndex *index = (RecordIndex *)self;
    uint64_t ledger_id = (uint64_t)PyLong_AsLongLong(argument);
    PyObject *result = PyErr_Occurred() ? NULL : PyList_New(0);
    for (size_t n = 0; result && n < index->count; n++) {
        if (index->records[n].ledger_id != ledger_id)
            continue;
        PyObject *entry_id = PyLong_FromLongLong((int64_t)index->records[n].entry_id);
        if (!entry_id || PyList_Append(result, entry_id) < 0)
            Py_CLEAR(result);
        Py_XDECREF(entry_id);
    }
    return result;
}

static PyObject *discard_ledger(PyObject *self, PyObject *argument)
{
    RecordIndex *index = (RecordIndex *)self;
    uint64_t ledger_id = (uint64_t)PyLong_AsLongLong(argument);
    if (PyErr_Occurred())
        return NULL;
    size_t kept = 0;
    for (size_t n = 0; n < index->count; n++) {
        if (index->records[n].ledger_id != ledger_id)
            index->records[kept++] = index->records[n];
    }
    if (kept < index->count) {
        index->count = kept;
        index->hashed = 0;
    }
    return Py_NewRef(Py_None);
}

/* Sort stably by ledger id, with one counting pass for each byte that varies. Return the array that has the result. */
static Record *sort_by_ledger(Record *records, Record *spare, size_t count)
{
    uint64_t varying = 0;
    for (size_t n = 1; n < count; n++)
        varying |= records[n].ledger_id ^ records[0].ledger_id;
    for (int shift = 0; shift < 64; shift += 8) {
        if (!(uint8_t)(varying >> shift))
            continue;
        size_t starts[UINT8_MAX + 2] = {0};
        for (size_t n = 0; n < count; n++)
            starts[(uint8_t)(records[n].ledger_id >> shift) + 1]++;
        for (int digit = 1; digit <= UINT8_MAX; digit++)
            starts[digit] += starts[digit - 1];
        for (size_t n = 0; n < count; n++)
            spare[starts[(uint8_t)(records[n].ledger_id >> shift)]++] = records[n];
        Record *sorted = spare;
        spare = records;
        records = sorted;
    }
    return records;
}

/* Sort the records of each ledger whose entries have not arrived in order. */
static void sort_within_ledgers(Record *records, size_t count)
{
    for (size_t first = 0, end; first < count; first = end) {
        int is_ascending = 1;
        for (end = first + 1; end < count && records[end].ledger_id == records[first].ledger_id; end++)
            is_ascending &= records[end - 1].entry_id < records[end].entry_id;
        if (!is_ascending)
            qsort(records + first, end - first, sizeof *records, compare_entry_ids);
    }
}

/* Sort the records, which have as much spare space after them, and fill the columns. Return -1 on error. */
static int sort(Record *records, size_t count, const Py_buffer *arena, unsigned char *keys, int64_t *positions,
                int64_t *sizes)
{
    size_t n = 0;
    Py_BEGIN_ALLOW_THREADS
    records = sort_by_ledger(records, records + count, count);
    sort_within_ledgers(records, count);
    for (; n < count && records[n].position <= arena->len - SIZE_BYTES; n++) {
        keys = write_i64(write_i64(keys, (int64_t)records[n].ledger_id), (int64_t)records[n].entry_id);
        positions[n] = records[n].position;
    }
    for (size_t at = 0; at < n; at++) /* in a loop of their own, more of these cache misses overlap */
        sizes[at] = SIZE_BYTES + (int64_t)read_u32((unsigned char *)arena->buf + positions[at]);
    Py_END_ALLOW_THREADS
    if (n == count)
        return 0;
    PyErr_SetString(PyExc_ValueError, "sorted_records: a record is outside the arena");
    return -1;
}

/* This sorts a copy, because readers use the index meanwhile. */
static PyObject *sorted_records(PyObject *self, PyObject *argument)
{
    const RecordIndex *index = (RecordIndex *)self;
    Py_buffer arena;
    if (PyObject_GetBuffer(argument, &arena, PyBUF_SIMPLE) < 0)
        return NULL;
    size_t count = index->count;
    Record *copy = PyMem_Malloc(2 * count * sizeof *copy);
    if (copy && count)
        memcpy(copy, index->records, count * sizeof *copy);
    PyObject *keys = copy ? PyBytes_FromStringAndSize(NULL, (Py_ssize_t)count * KEY_BYTES) : PyErr_NoMemory();
    PyObject *positions = keys ? PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(count * sizeof(int64_t))) : NULL;
    PyObject *sizes = positions ? PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(count * sizeof(int64_t))) : NULL;
    if (sizes && sort(copy, count, &arena, (unsigned char *)PyBytes_AsString(keys), (int64_t *)PyBytes_AsString(positions),
                      (int64_t *)PyBytes_AsString(sizes)) < 0)
        Py_CLEAR(keys);
    PyMem_Free(copy);
    PyBuffer_Release(&arena);
    return tuple_of(keys, positions, sizes);
}

static PyObject *new_index(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    const Names *names = PyType_GetModuleState(type);
    PyObject *self = PyArg_ParseTuple(arguments, ":RecordIndex") ? PyType_GenericAlloc(type, 0) : NULL;
    if (self)
        ((RecordIndex *)self)->seed = (uint64_t)PyObject_Hash(names->index); /* Python randomizes a string's hash */
    return self;
}

static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    PyMem_Free(((RecordIndex *)self)->records);
    PyMem_Free(((RecordIndex *)self)->slots);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"discard_ledger", discard_ledger, METH_O, NULL},
    {"entry_ids", entry_ids, METH_O, NULL},
    {"get", get, METH_O, NULL},
    {"sorted_records", sorted_records, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot type_slots[] = {
    {Py_tp_new, (void *)new_index},     {Py_tp_dealloc, (void *)deallocate},     {Py_tp_methods, methods},
    {Py_sq_contains, (void *)contains}, {Py_mp_ass_subscript, (void *)set_item}, {Py_sq_length, (void *)length},
    {0, NULL},
};

PyType_Spec record_index_spec = {
    .name = "bkctl.native._loops.RecordIndex",
    .basicsize = sizeof(RecordIndex),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = type_slots,
};
