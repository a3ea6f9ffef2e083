/* Verifies, merges and unpacks batches of entries. Python versions: formats/entry.py and formats/entry_batch.py. */

#include "loops.h"

enum { SIZE_BYTES = 4, HEADER_BYTES = 32, CRC32C_BYTES = 4, CRC32_BYTES = 8 };

/* The records of a batch read that are not consumed yet. */
typedef struct {
    const unsigned char *at;
    Py_ssize_t left;
} Records;

/* Consume a record and return its entry, or return NULL if the next one is invalid or incomplete. */
static const unsigned char *next_record(Records *records, Py_ssize_t *size)
{
    if (records->left < SIZE_BYTES)
        return NULL;
    uint32_t length = read_u32(records->at);
    if (length > INT32_MAX || (Py_ssize_t)length > records->left - SIZE_BYTES)
        return NULL;
    const unsigned char *entry = records->at + SIZE_BYTES;
    *size = (Py_ssize_t)length;
    records->at = entry + *size;
    records->left -= SIZE_BYTES + *size;
    return entry;
}

PyObject *count_records(PyObject *module, PyObject *argument)
{
    (void)module;
    Py_buffer view;
    if (PyObject_GetBuffer(argument, &view, PyBUF_SIMPLE) < 0)
        return NULL;
    Records records = {view.buf, view.len};
    Py_ssize_t count = 0, size = 0;
    while (next_record(&records, &size))
        count++;
    Py_ssize_t end = view.len - records.left;
    PyBuffer_Release(&view);
    return Py_BuildValue("nnn", count, end - size, end);
}

PyObject *copy_records(PyObject *module, PyObject *argument)
{
    (void)module;
    Py_buffer view;
    if (PyObject_GetBuffer(argument, &view, PyBUF_SIMPLE) < 0)
        return NULL;
    Records records = {view.buf, view.len};
    PyObject *entries = PyList_New(0);
    const unsigned char *entry;
    Py_ssize_t size;
    while (entries && (entry = next_record(&records, &size))) {
        if (append_stolen(entries, PyBytes_FromStringAndSize((const char *)entry, size)) < 0)
            Py_CLEAR(entries);
    }
    PyBuffer_Release(&view);
    return entries;
}

/* The entries of a batch: the records in `view`, or the `items` of a tuple if that is not NULL. */
typedef struct {
    Py_buffer view;
    Records records;
    PyObject *items;
    Py_ssize_t next_item;
} Entries;

/* Return -1 on error. Otherwise the caller must call `close_entries`. */
static int open_entries(Entries *entries, PyObject *source)
{
    *entries = (Entries){0};
    if (!PyObject_CheckBuffer(source)) {
        entries->items = PySequence_Tuple(source); /* no callback can change this copy */
        return entries->items ? 0 : -1;
    }
    if (PyObject_GetBuffer(source, &entries->view, PyBUF_SIMPLE) < 0)
        return -1;
    entries->records = (Records){entries->view.buf, entries->view.len};
    return 0;
}

static void close_entries(Entries *entries)
{
    if (entries->items)
        Py_DECREF(entries->items);
    else
        PyBuffer_Release(&entries->view);
}

/* Take the next entry, which is NULL for an item that is not bytes. Return 0 if none is left. */
static int next_entry(Entries *entries, const unsigned char **entry, Py_ssize_t *size)
{
    *entry = NULL;
    if (!entries->items)
        return (*entry = next_record(&entries->records, size)) != NULL;
    if (entries->next_item == PyTuple_Size(entries->items))
        return 0;
    PyObject *item = PyTuple_GetItem(entries->items, entries->next_item++);
    if (PyBytes_Check(item)) {
        *entry = (const unsigned char *)PyBytes_AsString(item);
        *size = PyBytes_Size(item);
    }
    return 1;
}

/* The arguments of verify_batch that apply to every entry. */
typedef struct {
    PyObject *digest_of;
    Py_ssize_t digest_bytes;
    long long ledger_id;
} Expected;

/* Return whether the entry has the right digest, or -1 on error. */
static int matches_digest(const Expected *expected, const unsigned char *entry, Py_ssize_t size)
{
    if (expected->digest_bytes == 0)
        return 1;
    if (expected->digest_bytes == CRC32C_BYTES)
        return entry_matches_crc32c(entry, size);
    if (expected->digest_bytes == CRC32_BYTES)
        return entry_matches_crc32(entry, size);
    Py_ssize_t offset = HEADER_BYTES + expected->digest_bytes, computed_bytes;
    PyObject *parts = Py_BuildValue("y#y#", entry, (Py_ssize_t)HEADER_BYTES, entry + offset, size - offset);
    PyObject *digest = parts ? PyObject_CallObject(expected->digest_of, parts) : NULL;
    Py_XDECREF(parts);
    char *computed;
    int matches = digest ? PyBytes_AsStringAndSize(digest, &computed, &computed_bytes) : -1;
    if (matches == 0)
        matches = computed_bytes == expected->digest_bytes
                  && memcmp(computed, entry + HEADER_BYTES, (size_t)computed_bytes) == 0;
    Py_XDECREF(digest);
    return matches;
}

/* Append the invalid positions to `invalid`, and raise `*lac`. Return -1 on error. */
static int verify(const Expected *expected, PyObject *entry_ids, Entries *entries, PyObject *invalid, long long *lac)
{
    for (Py_ssize_t n = 0, count = PyTuple_Size(entry_ids); n < count; n++) {
        long long entry_id = PyLong_AsLongLong(PyTuple_GetItem(entry_ids, n));
        if (entry_id == -1 && PyErr_Occurred())
            return -1;
        const unsigned char *entry;
        Py_ssize_t size = 0;
        int is_valid = next_entry(entries, &entry, &size) && entry && size - HEADER_BYTES >= expected->digest_bytes
                       && read_i64(entry) == expected->ledger_id && read_i64(entry + 8) == entry_id;
        if (is_valid && (is_valid = matches_digest(expected, entry, size)) < 0)
            return -1;
        if (!is_valid && append_stolen(invalid, PyLong_FromSsize_t(n)) < 0)
            return -1;
        if (is_valid && read_i64(entry + 16) > *lac)
            *lac = read_i64(entry + 16);
    }
    return 0;
}

PyObject *verify_batch(PyObject *module, PyObject *arguments)
{
    (void)module;
    Expected expected;
    PyObject *ids, *source;
    if (!PyArg_ParseTuple(arguments, "OnLOO:verify_batch", &expected.digest_of, &expected.digest_bytes,
                          &expected.ledger_id, &ids, &source))
        return NULL;
    if (expected.digest_bytes < 0) {
        PyErr_SetString(PyExc_ValueError, "verify_batch: invalid digest size");
        return NULL;
    }
    Entries entries;
    if (open_entries(&entries, source) < 0)
        return NULL;
    PyObject *entry_ids = PySequence_Tuple(ids), *invalid = entry_ids ? PyList_New(0) : NULL;
    long long lac = -1;
    if (invalid && verify(&expected, entry_ids, &entries, invalid, &lac) < 0)
        Py_CLEAR(invalid);
    Py_XDECREF(entry_ids);
    close_entries(&entries);
    return invalid ? Py_BuildValue("NL", invalid, lac) : NULL;
}

/* Return the entry as a `kind`, or its payload if `kind` is NULL. Return NULL on error. */
static PyObject *unpack(PyTypeObject *kind, Py_ssize_t offset, const unsigned char *entry, Py_ssize_t size)
{
    if (!entry || offset < HEADER_BYTES || offset > size) {
        PyErr_SetString(PyExc_ValueError, "unpack_batch: expected verified entries");
        return NULL;
    }
    PyObject *payload = PyBytes_FromStringAndSize((const char *)entry + offset, size - offset);
    if (!kind || !payload)
        return payload;
    PyObject *fields[] = {PyLong_FromLongLong(read_i64(entry + 8)), payload, PyLong_FromLongLong(read_i64(entry + 16)),
                          PyLong_FromLongLong(read_i64(entry + 24))};
    PyObject *unpacked = named_tuple(kind, 4, fields);
    if (unpacked) /* its fields cannot form a cycle, so the garbage collector need not visit it */
        PyObject_GC_UnTrack(unpacked);
    return unpacked;
}

PyObject *unpack_batch(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *type, *source;
    Py_ssize_t offset, size = 0;
    if (!PyArg_ParseTuple(arguments, "OnO:unpack_batch", &type, &offset, &source))
        return NULL;
    PyTypeObject *kind = type == Py_None ? NULL : (PyTypeObject *)type;
    if (kind && (!PyType_Check(type) || !PyType_IsSubtype(kind, &PyTuple_Type))) {
        PyErr_SetString(PyExc_TypeError, "unpack_batch: expected a subclass of tuple");
        return NULL;
    }
    Entries entries;
    if (open_entries(&entries, source) < 0)
        return NULL;
    raise_trim_threshold(CLIENT_BATCHES_BYTES);
    PyObject *found = PyList_New(0);
    const unsigned char *entry;
    while (found && next_entry(&entries, &entry, &size)) {
        if (append_stolen(found, unpack(kind, offset, entry, size)) < 0)
            Py_CLEAR(found);
    }
    close_entries(&entries);
    return found;
}

/* The entries that one bookie has returned, and the position of a merge in them. */
typedef struct {
    PyObject *ids, *id; /* a tuple, and its current item, which is NULL after the last one */
    Entries entries;
    Py_ssize_t position, size;
    long long entry_id;
    const unsigned char *entry;
} Replica;

/* Move to the next entry. Return 0 if its id is not ascending or it is missing, or on error. */
static int advance(Replica *replica)
{
    replica->id = NULL;
    if (replica->position == PyTuple_Size(replica->ids))
        return 1;
    long long previous = replica->entry_id;
    replica->id = PyTuple_GetItem(replica->ids, replica->position++);
    replica->entry_id = PyLong_AsLongLong(replica->id);
    return replica->entry_id > previous && next_entry(&replica->entries, &replica->entry, &replica->size) && replica->entry;
}

/* Append each id and each entry once, in ascending order. Return 0 if the replicas disagree, or on error. */
static int merge(Replica *replicas, Py_ssize_t count, PyObject *entry_ids, PyObject *entries)
{
    for (;;) {
        const Replica *lowest = NULL;
        for (const Replica *each = replicas; each < replicas + count; each++)
            lowest = each->id && (!lowest || each->entry_id < lowest->entry_id) ? each : lowest;
        if (!lowest)
            return 1;
        const unsigned char *entry = lowest->entry;
        Py_ssize_t size = lowest->size;
        long long entry_id = lowest->entry_id;
        if (PyList_Append(entry_ids, lowest->id) < 0
            || append_stolen(entries, PyBytes_FromStringAndSize((const char *)entry, size)) < 0)
            return 0;
        for (Replica *each = replicas; each < replicas + count; each++) {
            if (!each->id || each->entry_id != entry_id)
                continue;
            int is_equal = each == lowest || (each->size == size && memcmp(each->entry, entry, (size_t)size) == 0);
            if (!is_equal || !advance(each))
                return 0;
        }
    }
}

/* Open a pair of ids and entries. Return -1 on error. Otherwise the caller must release `ids` and `entries`. */
static int open_replica(Replica *replica, PyObject *pair)
{
    PyObject *source = PyTuple_GetItem(pair, 1);
    *replica = (Replica){.ids = source ? PySequence_Tuple(PyTuple_GetItem(pair, 0)) : NULL, .entry_id = -1};
    if (replica->ids && open_entries(&replica->entries, source) < 0)
        Py_CLEAR(replica->ids);
    return replica->ids ? 0 : -1;
}

PyObject *merge_replicas(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *pairs;
    if (!PyArg_ParseTuple(arguments, "O:merge_replicas", &pairs) || !(pairs = PySequence_Tuple(pairs)))
        return NULL;
    Py_ssize_t count = PyTuple_Size(pairs), opened = 0;
    Replica *replicas = PyMem_Malloc((size_t)count * sizeof *replicas);
    PyObject *merged = replicas ? Py_BuildValue("[][]") : PyErr_NoMemory();
    int agree = merged != NULL;
    while (agree && opened < count)
        agree = open_replica(&replicas[opened], PyTuple_GetItem(pairs, opened)) == 0 && advance(&replicas[opened++]);
    agree = agree && merge(replicas, count, PyTuple_GetItem(merged, 0), PyTuple_GetItem(merged, 1));
    while (opened--) {
        close_entries(&replicas[opened].entries);
        Py_DECREF(replicas[opened].ids);
    }
    PyMem_Free(replicas);
    Py_DECREF(pairs);
    if (agree)
        return merged;
    Py_XDECREF(merged);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}
