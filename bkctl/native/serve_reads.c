/* Serves plain reads from the write caches and the read cache. Documentation: server/requests/plain_reads.py.
 *
 * This makes no system call. Between the first lookup and the copy, it neither releases the GIL nor creates a
 * container, which could start the cyclic garbage collector and so run Python code. No cache can change meanwhile. */

#include "reads.h"

enum { RESPONSE_BYTES_ENOUGH = 256 << 10, BATCH_BYTES_MAX = 1 << 20 };
enum { PREFETCHED = 32 };
typedef enum { SERVED, MISSED, DECLINED } Verdict;

typedef struct {
    PyObject *index, *last_entry; /* NULL if there is no such cache */
    const unsigned char *arena;
    Py_ssize_t arena_bytes;
    int has_ledger;
} WriteCache;

/* The directory and the ledger of the current read. `held` owns the references. */
typedef struct {
    const Names *names;
    PyObject *directories, *held, *directory, *shards, *deleted, *being_deleted;
    WriteCache write_caches[2];
    ReadCache *read_cache;
    LedgerState *ledger;
    int64_t ledger_id;
    Py_ssize_t write_cache_hits; /* not yet added to the directory's counter */
} Source;

/* Return an attribute, which must have this type unless that is NULL. Return NULL on this or an earlier error. */
static PyObject *attribute(Source *source, PyObject *owner, PyObject *name, PyTypeObject *type)
{
    PyObject *value = PyErr_Occurred() ? NULL : PyObject_GetAttr(owner, name);
    if (append_new(source->held, value) < 0)
        return NULL;
    if (type && !PyType_IsSubtype(Py_TYPE(value), type))
        return PyErr_Format(PyExc_TypeError, "serve_reads: %U has the wrong type", name);
    return value;
}

static void record_hits(Source *source)
{
    if (!source->write_cache_hits)
        return;
    PyObject *name = source->names->write_cache_hits, *before = attribute(source, source->directory, name, &PyLong_Type);
    PyObject *after = before ? PyLong_FromLongLong(PyLong_AsLongLong(before) + source->write_cache_hits) : NULL;
    if (after)
        PyObject_SetAttr(source->directory, name, after);
    Py_XDECREF(after);
    source->write_cache_hits = 0;
}

static WriteCache write_cache(Source *source, PyObject *name)
{
    WriteCache found = {0};
    PyObject *cache = attribute(source, source->directory, name, NULL);
    if (!cache || cache == Py_None)
        return found;
    found.index = attribute(source, cache, source->names->index, (PyTypeObject *)source->names->record_index_type);
    found.last_entry = attribute(source, cache, source->names->last_entry, &PyDict_Type);
    PyObject *view = attribute(source, cache, source->names->view, &PyMemoryView_Type);
    Py_buffer arena;
    if (view && PyObject_GetBuffer(view, &arena, PyBUF_SIMPLE) == 0) {
        found.arena = arena.buf;
        found.arena_bytes = arena.len;
        PyBuffer_Release(&arena); /* the view keeps the arena in place */
    }
    return found;
}

static void select_directory(Source *source, PyObject *directory)
{
    const Names *names = source->names;
    record_hits(source);
    source->directory = directory;
    source->shards = attribute(source, attribute(source, directory, names->ledgers, NULL), names->parts, &PyTuple_Type);
    source->deleted = attribute(source, directory, names->_deleted, &PySet_Type);
    source->being_deleted = attribute(source, directory, names->_being_deleted, &PySet_Type);
    source->read_cache = (ReadCache *)attribute(source, directory, names->read_cache, (PyTypeObject *)names->read_cache_type);
    source->write_caches[0] = write_cache(source, names->active);
    source->write_caches[1] = write_cache(source, names->flushing);
}

static PyObject *item_for(PyObject *tuple, int64_t number)
{
    Py_ssize_t size = PyTuple_Size(tuple);
    return PyTuple_GetItem(tuple, size ? (Py_ssize_t)(number % size) : 0);
}

/* Return whether the ledger exists, and no cache or index can have entries of a deleted one with its id. */
static int select_ledger(Source *source, int64_t ledger_id)
{
    if (source->ledger && ledger_id == source->ledger_id)
        return 1;
    PyObject *directory = item_for(source->directories, ledger_id);
    if (directory && directory != source->directory)
        select_directory(source, directory);
    PyObject *shard = PyErr_Occurred() ? NULL : item_for(source->shards, ledger_id / NEIGHBOURS);
    PyObject *key = shard ? PyLong_FromLongLong(ledger_id) : NULL;
    PyObject *ledger = key ? PyDict_GetItemWithError(shard, key) : NULL;
    int usable = ledger && PyType_IsSubtype(Py_TYPE(ledger), (PyTypeObject *)source->names->ledger_state_type)
                 && !PySet_Contains(source->deleted, key) && !PySet_Contains(source->being_deleted, key);
    for (WriteCache *cache = source->write_caches; usable && cache < source->write_caches + 2; cache++)
        cache->has_ledger = cache->last_entry && PyDict_Contains(cache->last_entry, key);
    Py_XDECREF(key);
    source->ledger = usable ? (LedgerState *)ledger : NULL;
    source->ledger_id = ledger_id;
    return usable;
}

/* Return the entry's record in a write cache, which supersedes any other, or NULL. */
static const unsigned char *unflushed_record(const Source *source, Ids ids)
{
    for (const WriteCache *cache = source->write_caches; cache < source->write_caches + 2; cache++) {
        Py_ssize_t at = cache->has_ledger ? indexed_position(cache->index, ids.ledger_id, ids.entry_id) : -1;
        if (at < 0)
            continue;
        if (at <= cache->arena_bytes - SIZE_BYTES && record_bytes(cache->arena + at) <= cache->arena_bytes - at)
            return cache->arena + at;
        PyErr_SetString(PyExc_ValueError, "serve_reads: a record is outside its write cache");
    }
    return NULL;
}

static Verdict serve(Source *source, Read *read, int version2, Responses *responses)
{
    if (!select_ledger(source, read->first.ledger_id))
        return DECLINED;
    if (!version2) {
        PyObject *lac = source->ledger->max_lac, *limbo = source->ledger->limbo;
        if (!lac || !PyLong_CheckExact(lac) || (limbo != Py_False && limbo != Py_None))
            return DECLINED;
        read->lac = PyLong_AsLongLong(lac);
    }
    const unsigned char *records[BATCH_ENTRIES_MAX];
    char unflushed[BATCH_ENTRIES_MAX];
    int found = 0, any_unflushed = 0, complete;
    IdCursor cursor = ids_of(read);
    for (int n = 0; n < read->count; n++) {
        Ids ids = next_ids(read, &cursor);
        records[n] = unflushed_record(source, ids);
        any_unflushed |= unflushed[n] = records[n] != NULL;
        if (found == n && (records[n] || (records[n] = cached_record(source->read_cache, ids))))
            found++;
    }
    int64_t size_bytes;
    int count = fitting_records(read, records, found, &size_bytes, &complete);
    if (!complete)
        return any_unflushed ? DECLINED : MISSED; /* a fetch sees only flushed entries */
    if (is_batch(read) && size_bytes > BATCH_BYTES_MAX) /* it needs a reservation */
        return DECLINED;
    add_response(responses, read, records, count);
    for (int n = 0; n < count; n++) {
        source->write_cache_hits += unflushed[n];
        source->read_cache->hits += !unflushed[n];
    }
    return SERVED;
}

/* Prefetch the records of the next reads, on the guess that they use the same directory. */
static void prefetch_reads(const ReadCache *cache, const unsigned char *frames, Py_ssize_t available, int version2)
{
    Ids ids[PREFETCHED];
    Read read;
    int count = 0;
    for (Py_ssize_t at = 0, size; count < PREFETCHED && (size = decode_read(frames + at, available - at, version2, 0, &read));
         at += size)
        ids[count++] = read.first;
    prefetch_records(cache, ids, count);
}

/* Return a dict with a list of these reads for each of their directories, or NULL on error. */
static PyObject *group_by_directory(PyObject *directories, const Read *reads, int count)
{
    PyObject *groups = PyDict_New();
    for (const Read *read = reads; groups && read < reads + count; read++) {
        PyObject *directory = item_for(directories, read->first.ledger_id);
        PyObject *group = Py_XNewRef(PyDict_GetItem(groups, directory));
        if (!group && (group = PyList_New(0)) && PyDict_SetItem(groups, directory, group) < 0)
            Py_CLEAR(group);
        if (!group || append_new(group, pack_read(read)) < 0)
            Py_CLEAR(groups);
        Py_XDECREF(group);
    }
    return groups;
}

PyObject *serve_reads(PyObject *module, PyObject *arguments)
{
    Source source = {.names = PyModule_GetState(module)};
    Py_buffer input;
    Py_ssize_t position, end;
    int version2, batch_bytes_max, missed = 0, entries = 0, interrupted = 0;
    if (!PyArg_ParseTuple(arguments, "y*nnpiO!:serve_reads", &input, &position, &end, &version2, &batch_bytes_max,
                          &PyTuple_Type, &source.directories))
        return NULL;
    Responses responses;
    Read misses[REQUESTS_MAX], read;
    clear_responses(&responses);
    if (position < 0 || end < position || end > input.len)
        PyErr_SetString(PyExc_ValueError, "serve_reads: outside the buffer");
    else
        source.held = PyList_New(0);
    while (!PyErr_Occurred()) {
        Py_ssize_t size = decode_read((unsigned char *)input.buf + position, end - position, version2, batch_bytes_max, &read);
        if (!size)
            break;
        entries += read.count;
        interrupted = responses.count + missed == REQUESTS_MAX || entries > ENTRIES_MAX
                      || responses.size_bytes >= RESPONSE_BYTES_ENOUGH;
        Verdict verdict = interrupted ? DECLINED : serve(&source, &read, version2, &responses);
        if (verdict == DECLINED)
            break;
        if (verdict == MISSED)
            misses[missed++] = read;
        position += size;
        if ((responses.count + missed) % PREFETCHED == 1)
            prefetch_reads(source.read_cache, (unsigned char *)input.buf + position, end - position, version2);
    }
    record_hits(&source);
    PyObject *frames = PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(NULL, responses.size_bytes), *result = NULL;
    if (frames) {
        copy_responses(&responses, PyBytes_AsString(frames));
        result = Py_BuildValue("nNnnNi", position, frames, responses.entries, responses.entry_bytes,
                               group_by_directory(source.directories, misses, missed), interrupted);
    }
    Py_XDECREF(source.held);
    PyBuffer_Release(&input);
    return result;
}
