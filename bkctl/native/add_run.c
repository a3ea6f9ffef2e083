/* The bookie's loop over a run of add frames. Python version: wire/add_run.py. */

#include "protobuf.h"

enum {
    LENGTH_BYTES = 4,
    KEY_BYTES = 20,
    ENTRY_HEADER_BYTES = 32, /* ledger id 8 | entry id 8 | LAC 8 | ... */
    LEDGER_BYTES = 8,
    IDS_BYTES = 16, /* ledger id and entry id: the index key */
    V2_KEY_AT = 8, /* after the length and the packet header */
    V2_FRAME_BYTES_MIN = V2_KEY_AT + KEY_BYTES + ENTRY_HEADER_BYTES, /* the minimum in any version */
    V2_RESPONSE_BYTES = 28, /* length 4 | packet header 4 | result code 4 | ledger id 8 | entry id 8 */
    V3_RESPONSE_BYTES_MAX = 56,
    V3_FIRST_BYTE = 0x0A,
    LARGE_ENTRY_BYTES = 1 << 10,
    LARGE_COPIES_MAX = 1152, /* a socket read has no more large entries than this */
    LEDGER_SLOT_BITS = 9,
    LEDGER_SLOTS = 1 << LEDGER_SLOT_BITS,
    LEDGERS_MAX = LEDGER_SLOTS / 2,
};

/* An add in the receive buffer. */
typedef struct {
    const unsigned char *key; /* the master key */
    const unsigned char *entry;
    size_t entry_bytes;
    uint64_t txn_id; /* version 3 only */
} Add;

/* The caller's context for one run. */
typedef struct {
    const Names *names;
    const unsigned char *header; /* the first frame's packet header in version 2, else NULL */
    Add first; /* the caller has checked its ledger */
    LedgerState *first_ledger;
    PyObject *ledgers; /* the shards of a ShardedDict */
    int64_t journals;
    PyObject *last_entry;
    PyObject *raised;
} Run;

/* A ledger that the run has admitted. */
typedef struct {
    Add add; /* its first frame */
    LedgerState *state;
    PyObject *id;
    int64_t last_entry_id; /* the highest in the write cache, or -1 */
    int64_t lac; /* the highest in its frames */
    int has_entries; /* whether one of its frames was taken */
} Ledger;

/* The admitted ledgers, so that Python objects are accessed once for each ledger, however the frames interleave. */
typedef struct {
    uint16_t slots[LEDGER_SLOTS]; /* a hash table with linear probing; each is a number in `each` plus one, or 0 */
    uint16_t count;
    Ledger each[LEDGERS_MAX];
} Ledgers;

/* The copies of large entries, which are made together at the end of a run. */
typedef struct {
    struct {
        unsigned char *to;
        const void *from;
        size_t size;
    } each[LARGE_COPIES_MAX];
    int count;
    size_t size_bytes;
} LargeCopies;

static void write_record(unsigned char *to, const void *entry, size_t size)
{
    write_u32(to, (uint32_t)size);
    memcpy(to + LENGTH_BYTES, entry, size);
}

static void copy_entry(LargeCopies *deferred, unsigned char *to, const Add *add)
{
    if (add->entry_bytes < LARGE_ENTRY_BYTES || deferred->count == LARGE_COPIES_MAX) {
        write_record(to, add->entry, add->entry_bytes);
        return;
    }
    deferred->each[deferred->count].to = to;
    deferred->each[deferred->count].from = add->entry;
    deferred->each[deferred->count++].size = add->entry_bytes;
    deferred->size_bytes += add->entry_bytes;
}

/* Other threads may meanwhile see the keys of these entries, but only the event loop reads the active arena. */
static void finish_copies(const LargeCopies *deferred)
{
    PyThreadState *released = release_gil_for(deferred->size_bytes);
    for (int number = 0; number < deferred->count; number++)
        write_record(deferred->each[number].to, deferred->each[number].from, deferred->each[number].size);
    regain_gil(released);
}

static int same_ledger(const Add *one, const Add *other)
{
    return memcmp(one->entry, other->entry, LEDGER_BYTES) == 0 && memcmp(one->key, other->key, KEY_BYTES) == 0;
}

/* Parse a plain version 3 add that ends at `end`. See wire/plain_v3.py for the layout. */
static int read_v3(const unsigned char *at, const unsigned char *end, Add *add)
{
    uint64_t size, ledger_id, entry_id;
    if (!skip(&at, end, "\x0A", 1) || at == end)
        return 0;
    const unsigned char *header = at++; /* the header's size */
    if (!skip(&at, end, "\x08\x03\x10\x02\x18", 5) || !read_varint(&at, end, &add->txn_id)
        || at - header - 1 != *header
        || !skip(&at, end, "\xAA\x06", 2) || !read_varint(&at, end, &size) || size != (uint64_t)(end - at)
        || !skip(&at, end, "\x08", 1) || !read_varint(&at, end, &ledger_id)
        || !skip(&at, end, "\x10", 1) || !read_varint(&at, end, &entry_id)
        || !skip(&at, end, "\x1A\x14", 2) || end - at < KEY_BYTES)
        return 0;
    add->key = at;
    at += KEY_BYTES;
    if (!skip(&at, end, "\x22", 1) || !read_varint(&at, end, &size) || size != (uint64_t)(end - at)
        || size < ENTRY_HEADER_BYTES)
        return 0;
    add->entry = at;
    add->entry_bytes = (size_t)size;
    return ledger_id == (uint64_t)read_i64(at) && entry_id == (uint64_t)read_i64(at + LEDGER_BYTES)
           && !(*at & 0x80);
}

/* Parse an add with this packet header, or of version 3 if that is NULL. Return its length, or 0 if it is not one. */
static size_t read_add(const unsigned char *header, const unsigned char *frame, Py_ssize_t left, Add *add)
{
    if (left < V2_FRAME_BYTES_MIN)
        return 0;
    size_t frame_bytes = LENGTH_BYTES + (size_t)read_u32(frame);
    if (frame_bytes < V2_FRAME_BYTES_MIN || frame_bytes > (size_t)left)
        return 0;
    if (header) {
        if (memcmp(frame + LENGTH_BYTES, header, 4) != 0)
            return 0;
        add->key = frame + V2_KEY_AT;
        add->entry = add->key + KEY_BYTES;
        add->entry_bytes = frame_bytes - V2_KEY_AT - KEY_BYTES;
    } else if (!read_v3(frame + LENGTH_BYTES, frame + frame_bytes, add)) {
        return 0;
    }
    return add->entry[LEDGER_BYTES] & 0x80 ? 0 : frame_bytes; /* a negative entry id ends the run */
}

PyObject *first_add(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer buffer;
    Py_ssize_t position;
    if (!PyArg_ParseTuple(arguments, "y*n:first_add", &buffer, &position))
        return NULL;
    Add add;
    int inside = position >= 0 && position <= buffer.len - V2_FRAME_BYTES_MIN;
    const unsigned char *frame = (unsigned char *)buffer.buf + (inside ? position : 0);
    const unsigned char *header = inside && frame[LENGTH_BYTES] != V3_FIRST_BYTE ? frame + LENGTH_BYTES : NULL;
    PyObject *result;
    if (inside && read_add(header, frame, buffer.len - position, &add))
        result = Py_BuildValue("nIy#LL", LENGTH_BYTES + (Py_ssize_t)add.entry_bytes, header ? read_u32(header) & 0xFFFF : 0,
                               add.key, (Py_ssize_t)KEY_BYTES, (long long)read_i64(add.entry),
                               (long long)read_i64(add.entry + LEDGER_BYTES));
    else
        result = Py_NewRef(Py_None);
    PyBuffer_Release(&buffer);
    return result;
}

/* Write the response to a successful add, and return its end. */
static unsigned char *write_response(const Run *run, unsigned char *out, const Add *add)
{
    if (run->header) {
        const unsigned char start[] = {0, 0, 0, V2_RESPONSE_BYTES - LENGTH_BYTES, run->header[0], 1, 0, 0, 0, 0, 0, 0};
        memcpy(out, start, sizeof start);
        memcpy(out + sizeof start, add->entry, IDS_BYTES);
        return out + V2_RESPONSE_BYTES;
    }
    unsigned char *header = out + LENGTH_BYTES, *at = header + 2; /* a tag and one byte for the size */
    memcpy(at, "\x08\x03\x10\x02\x18", 5);
    at = write_varint(at + 5, add->txn_id);
    header[0] = V3_FIRST_BYTE;
    header[1] = (unsigned char)(at - header - 2);
    memcpy(at, "\x10\x00\xAA\x06", 4); /* status; addResponse */
    unsigned char *response = at + 4;
    memcpy(response + 1, "\x08\x00\x10", 3);
    at = write_varint(response + 4, (uint64_t)read_i64(add->entry));
    *at++ = 0x18;
    at = write_varint(at, (uint64_t)read_i64(add->entry + LEDGER_BYTES));
    response[0] = (unsigned char)(at - response - 1);
    write_u32(out, (uint32_t)(at - out - LENGTH_BYTES));
    return at;
}

/* Return whether `object` is a LedgerState, and set an exception if it is not. */
static int is_ledger(const Names *names, PyObject *object)
{
    if (PyObject_TypeCheck(object, (PyTypeObject *)names->ledger_state_type))
        return 1;
    PyErr_SetString(PyExc_TypeError, "take_add_run: expected a LedgerState");
    return 0;
}

/* Look up the state of a ledger. Return whether the run may continue with it, or -1 on error. */
static int admit(const Run *run, Ledger *ledger)
{
    int64_t ledger_id = read_i64(ledger->add.entry);
    if (!(ledger->id = PyLong_FromLongLong(ledger_id)))
        return -1;
    PyObject *last = PyDict_GetItemWithError(run->last_entry, ledger->id);
    ledger->last_entry_id = last ? PyLong_AsLongLong(last) : -1;
    if (ledger->last_entry_id == -1 && PyErr_Occurred())
        return -1;
    if (same_ledger(&ledger->add, &run->first)) {
        ledger->state = (LedgerState *)Py_NewRef((PyObject *)run->first_ledger);
        return 1;
    }
    if (ledger_id < 0 || ledger_id % run->journals != read_i64(run->first.entry) % run->journals)
        return 0;
    PyObject *shard = PyTuple_GetItem(run->ledgers, (Py_ssize_t)(ledger_id / NEIGHBOURS % PyTuple_Size(run->ledgers)));
    PyObject *found = shard ? PyDict_GetItemWithError(shard, ledger->id) : NULL;
    if (!found)
        return PyErr_Occurred() ? -1 : 0;
    if (!is_ledger(run->names, found))
        return -1;
    ledger->state = (LedgerState *)Py_NewRef(found);
    return ledger->state->watched ? 0 : ready_for(ledger->state, (const char *)ledger->add.key, KEY_BYTES);
}

/* Store the ledger's last entry id, and raise its LAC to the highest in its frames. Return -1 on error. */
static int update_highest(const Run *run, const Ledger *ledger)
{
    PyObject *entry_id = PyLong_FromLongLong(ledger->last_entry_id);
    int failed = !entry_id || PyDict_SetItem(run->last_entry, ledger->id, entry_id);
    Py_XDECREF(entry_id);
    if (failed)
        return -1;
    PyObject *known = ledger->state->max_lac;
    if (known && known != Py_None) {
        int64_t max_lac = PyLong_AsLongLong(known);
        if (max_lac == -1 && PyErr_Occurred())
            return -1;
        if (ledger->lac <= max_lac)
            return 0;
    }
    PyObject *lac = PyLong_FromLongLong(ledger->lac);
    if (!lac)
        return -1;
    ledger->state->max_lac = lac;
    Py_XDECREF(known);
    return PyList_Append(run->raised, (PyObject *)ledger->state);
}

/* Update and release all admitted ledgers, even if an exception is set. Return -1 if one is set afterwards. */
static int release_ledgers(const Run *run, Ledgers *ledgers)
{
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    int failed = 0;
    for (Ledger *ledger = ledgers->each; ledger < ledgers->each + ledgers->count; ledger++) {
        failed = failed || (ledger->has_entries && update_highest(run, ledger) < 0);
        Py_XDECREF((PyObject *)ledger->state);
        Py_XDECREF(ledger->id);
    }
    if (type)
        PyErr_Restore(type, error, traceback);
    return failed || type ? -1 : 0;
}

static void clear_ledgers(Ledgers *ledgers)
{
    memset(ledgers->slots, 0, sizeof ledgers->slots);
    ledgers->count = 0;
}

/* Return the slot of an add's ledger id, or the free one that it would get. */
static uint16_t *ledger_slot(Ledgers *ledgers, const Add *add)
{
    for (uint64_t at = (uint64_t)read_i64(add->entry) * 0x9E3779B97F4A7C15u >> (64 - LEDGER_SLOT_BITS);; at++) {
        uint16_t *slot = &ledgers->slots[at % LEDGER_SLOTS];
        if (!*slot || memcmp(ledgers->each[*slot - 1].add.entry, add->entry, LEDGER_BYTES) == 0)
            return slot;
    }
}

/* Return the ledger of an add. Return NULL if the run must end before this add, or on error. */
static Ledger *find_ledger(const Run *run, Ledgers *ledgers, const Add *add)
{
    uint16_t *slot = ledger_slot(ledgers, add);
    if (*slot && same_ledger(add, &ledgers->each[*slot - 1].add))
        return &ledgers->each[*slot - 1];
    if (*slot || ledgers->count == LEDGERS_MAX) { /* the add has another master key, or the table is full */
        int status = release_ledgers(run, ledgers);
        clear_ledgers(ledgers);
        if (status < 0)
            return NULL;
        slot = ledger_slot(ledgers, add);
    }
    Ledger *ledger = &ledgers->each[ledgers->count];
    *slot = ++ledgers->count;
    *ledger = (Ledger){.add = *add, .lac = INT64_MIN};
    return admit(run, ledger) > 0 ? ledger : NULL;
}

/* Process the frames from `position` to `end`, and write their responses. Return their number, or -1 on error. */
static Py_ssize_t process_frames(const Run *run, const unsigned char *in, Py_ssize_t *position, Py_ssize_t end,
                                 const Py_buffer *arena, Py_ssize_t *used, PyObject *index, unsigned char **responses)
{
    Ledgers ledgers;
    clear_ledgers(&ledgers);
    Add add = {0};
    Py_ssize_t count = 0;
    size_t frame_bytes;
    LargeCopies deferred;
    deferred.count = 0;
    deferred.size_bytes = 0;

    while ((frame_bytes = read_add(run->header, in + *position, end - *position, &add)) != 0) {
        if (LENGTH_BYTES + add.entry_bytes > (size_t)(arena->len - *used))
            break;
        int64_t entry_id = read_i64(add.entry + LEDGER_BYTES), lac = read_i64(add.entry + IDS_BYTES);
        Ledger *ledger = find_ledger(run, &ledgers, &add);
        if (!ledger)
            break;
        if (entry_id <= ledger->state->highest_entry_id)
            break; /* it may replace an entry */
        ledger->state->highest_entry_id = entry_id;
        int is_new = entry_id > ledger->last_entry_id;
        ledger->state->added_ns = run->first_ledger->added_ns;
        copy_entry(&deferred, (unsigned char *)arena->buf + *used, &add);
        if ((is_new ? index_new_record : index_record)(index, add.entry, *used) < 0)
            break;
        *responses = write_response(run, *responses, &add);
        ledger->has_entries = 1;
        if (entry_id > ledger->last_entry_id)
            ledger->last_entry_id = entry_id;
        if (lac > ledger->lac)
            ledger->lac = lac;
        *used += LENGTH_BYTES + (Py_ssize_t)add.entry_bytes;
        *position += (Py_ssize_t)frame_bytes;
        count++;
    }
    int status = release_ledgers(run, &ledgers);
    finish_copies(&deferred);
    return status < 0 ? -1 : count;
}

PyObject *take_add_run(PyObject *module, PyObject *arguments)
{
    Run run = {.names = PyModule_GetState(module)};
    Py_buffer buffer, arena;
    Py_ssize_t position, end, used;
    long long journals;
    PyObject *ledger, *index, *result = NULL;
    if (!PyArg_ParseTuple(arguments, "y*nnOO!Lw*nO!O!:take_add_run", &buffer, &position, &end,
                          &ledger, &PyTuple_Type, &run.ledgers, &journals, &arena, &used,
                          run.names->record_index_type, &index, &PyDict_Type, &run.last_entry))
        return NULL;
    if (position < 0 || end < position || end > buffer.len || used < 0 || used > arena.len || journals < 1
        || PyTuple_Size(run.ledgers) < 1) {
        PyErr_SetString(PyExc_ValueError, "take_add_run: outside the buffers");
        goto done;
    }
    if (!is_ledger(run.names, ledger))
        goto done;
    run.first_ledger = (LedgerState *)ledger;
    const unsigned char *in = buffer.buf, *first = in + position;
    if (end - position >= V2_FRAME_BYTES_MIN && first[LENGTH_BYTES] != V3_FIRST_BYTE)
        run.header = first + LENGTH_BYTES;
    run.journals = journals;
    run.raised = PyList_New(0);
    size_t count_max = (size_t)(end - position) / V2_FRAME_BYTES_MIN;
    unsigned char *responses = PyMem_Malloc(count_max * (run.header ? V2_RESPONSE_BYTES : V3_RESPONSE_BYTES_MAX));
    if (!run.raised || !responses) {
        PyErr_NoMemory();
    } else {
        unsigned char *responses_end = responses;
        Py_ssize_t count = 0;
        if (read_add(run.header, first, end - position, &run.first))
            count = process_frames(&run, in, &position, end, &arena, &used, index, &responses_end);
        if (count >= 0)
            result = Py_BuildValue("nnny#O", position, used, count, responses, responses_end - responses, run.raised);
    }
    PyMem_Free(responses);
    Py_XDECREF(run.raised);
done:
    PyBuffer_Release(&buffer);
    PyBuffer_Release(&arena);
    return result;
}
