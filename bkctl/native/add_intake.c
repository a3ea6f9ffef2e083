/* A connection's callbacks for a socket read of plain adds. Python version: server/requests/add_intake.py, and
 * `Bookie.store_run`.
 *
 * They work on the attributes of Python objects, as that code does. To keep them as readable, each helper does nothing
 * once an exception is set, and returns NULL or 0. */

#include "loops.h"

#ifdef __linux__

enum { LENGTH_BYTES = 4, V3_FIRST_BYTE = 0x0A, HELD_MAX = 64 };

/* The references that one call holds until its end. */
typedef struct {
    const Names *names;
    PyObject *held[HELD_MAX];
    int count;
} Scope;

static PyObject *hold(Scope *scope, PyObject *object)
{
    if (object && scope->count == HELD_MAX) {
        Py_CLEAR(object);
        PyErr_SetString(PyExc_SystemError, "add_intake: too many references");
    }
    return object ? scope->held[scope->count++] = object : NULL;
}

static void release(Scope *scope)
{
    while (scope->count)
        Py_DECREF(scope->held[--scope->count]);
}

/* Evaluate an expression that returns a new reference, and hold that. */
#define TRY(expression) (PyErr_Occurred() ? NULL : hold(scope, (expression)))
#define GET(owner, name) TRY(PyObject_GetAttr(owner, scope->names->name))
#define CALL(function, ...) TRY(PyObject_CallFunctionObjArgs(function, __VA_ARGS__, NULL))
#define NUMBER(owner, name) get_number(owner, scope->names->name)
#define ADD(owner, name, amount) add_number(owner, scope->names->name, amount)

static long long as_number(PyObject *number)
{
    long long value = PyErr_Occurred() ? -1 : PyLong_AsLongLong(number);
    return value == -1 && PyErr_Occurred() ? 0 : value;
}

/* Return an attribute that is an int or a bool. */
static long long get_number(PyObject *owner, PyObject *name)
{
    PyObject *number = PyErr_Occurred() ? NULL : PyObject_GetAttr(owner, name);
    long long value = as_number(number);
    Py_XDECREF(number);
    return value;
}

static void add_number(PyObject *owner, PyObject *name, long long amount)
{
    long long before = get_number(owner, name);
    PyObject *after = PyErr_Occurred() ? NULL : PyLong_FromLongLong(before + amount);
    if (after)
        PyObject_SetAttr(owner, name, after);
    Py_XDECREF(after);
}

/* Return `sequence[number % len(sequence)]`. */
static PyObject *item_for(Scope *scope, PyObject *sequence, long long number)
{
    Py_ssize_t count = PyErr_Occurred() ? -1 : PySequence_Size(sequence);
    return TRY(PySequence_GetItem(sequence, count ? (Py_ssize_t)(number % count) : 0));
}

/* One socket read. */
typedef struct {
    PyObject *module, *bookie, *buffer, *peer, *statistics;
    Py_ssize_t size_bytes;
    long long ledger_id; /* this and the next three belong to the first add */
    PyObject *directory, *shards, *journal;
} Read;

static LedgerState *first_ledger(Scope *scope, Read *read)
{
    const unsigned char *frame = (unsigned char *)PyByteArray_AsString(read->buffer);
    if (read->size_bytes < 2 * LENGTH_BYTES || LENGTH_BYTES + (long long)read_u32(frame) > read->size_bytes)
        return NULL;
    if (NUMBER(read->peer, version2) ? memcmp(frame + LENGTH_BYTES, "\x02\x01\x00\x00", 4) != 0
                                     : frame[LENGTH_BYTES] != V3_FIRST_BYTE)
        return NULL;
    PyObject *arguments = TRY(Py_BuildValue("Oi", read->buffer, 0));
    PyObject *first = TRY(first_add(read->module, arguments)), *record_bytes, *flags, *id;
    const char *key;
    Py_ssize_t key_bytes;
    long long entry_id;
    if (!first || first == Py_None
        || !PyArg_ParseTuple(first, "OOy#OL", &record_bytes, &flags, &key, &key_bytes, &id, &entry_id)
        || (read->ledger_id = as_number(id)) < 0)
        return NULL;
    PyObject *storage = GET(read->bookie, storage);
    read->directory = item_for(scope, GET(storage, directories), read->ledger_id);
    PyObject *ledgers = GET(read->directory, ledgers);
    read->shards = GET(ledgers, parts);
    PyObject *shard = item_for(scope, read->shards, read->ledger_id / NEIGHBOURS);
    PyObject *found = TRY(Py_XNewRef(PyDict_GetItemWithError(shard, id)));
    if (!found || !PyObject_TypeCheck(found, (PyTypeObject *)scope->names->ledger_state_type))
        return NULL;
    LedgerState *ledger = (LedgerState *)found;
    if (entry_id <= ledger->highest_entry_id || ledger->watched)
        return NULL;
    int is_writable = !NUMBER(read->bookie, read_only) && NUMBER(read->directory, accepts_adds);
    return is_writable && ready_for(ledger, key, key_bytes) > 0 ? ledger : NULL;
}

/* The callback of `WriteCache.placed`. `run` is (placements.extend, start, end). */
static PyObject *note_placement(PyObject *run, PyObject *place)
{
    PyObject *journal_id, *offset;
    if (!PyArg_ParseTuple(place, "OO:placed", &journal_id, &offset))
        return NULL;
    PyObject *placement = PyTuple_Pack(4, PyTuple_GetItem(run, 1), PyTuple_GetItem(run, 2), journal_id, offset);
    PyObject *result = placement ? PyObject_CallFunctionObjArgs(PyTuple_GetItem(run, 0), placement, NULL) : NULL;
    Py_XDECREF(placement);
    return result;
}

static PyMethodDef note_placement_definition = {"placed", note_placement, METH_VARARGS, NULL};

/* Implement `Journal.append` for the records from `start` to `end` of the write cache. */
static void append_records(Scope *scope, const Read *read, PyObject *cache, Py_ssize_t start, Py_ssize_t end, PyObject *token)
{
    PyObject *placed = Py_None, *view = GET(cache, view);
    if (GET(read->directory, journal_logs) != Py_None) {
        PyObject *placements = GET(cache, placements), *extend = GET(placements, extend);
        PyObject *run = TRY(Py_BuildValue("Onn", extend, start, end));
        placed = TRY(PyCFunction_New(&note_placement_definition, run));
    }
    PyObject *records = TRY(PySequence_GetSlice(view, start, end)), *put = GET(read->journal, _put);
    PyObject *append = TRY(Py_BuildValue("(O)nOOO", records, end - start, token, Py_False, placed));
    ADD(read->journal, appended, 1);
    ADD(read->journal, _appended_bytes, end - start);
    CALL(put, append);
}

/* Implement `Bookie.store_run`. Return the end of the run, and set `record_bytes`. */
static Py_ssize_t store_run(Scope *scope, Read *read, LedgerState *ledger, Py_ssize_t *record_bytes)
{
    PyObject *clock = GET(read->statistics, now_ns), *journals = GET(read->bookie, _journals);
    long long now_ns = ledger->added_ns = as_number(TRY(PyObject_CallNoArgs(clock)));
    long long received_ns = now_ns - NUMBER(read->statistics, coalescing_wait_ns);
    read->journal = item_for(scope, journals, read->ledger_id);
    PyObject *cache = GET(read->directory, active), *view = GET(cache, view);
    PyObject *index = GET(cache, index), *last_entry = GET(cache, last_entry);
    Py_ssize_t start = NUMBER(cache, used), capacity = NUMBER(cache, capacity), stop, used, count;
    PyObject *arguments = TRY(Py_BuildValue("OinOOnOnOO", read->buffer, 0, read->size_bytes, ledger, read->shards,
                                            PySequence_Size(journals), view, start, index, last_entry));
    if (!arguments)
        return 0;
    /* If memory runs out, the index may refer to this run, so its space is taken first. */
    Py_ssize_t reserved = read->size_bytes < capacity - start ? read->size_bytes : capacity - start;
    ADD(cache, used, reserved);
    PyObject *run = TRY(take_add_run(read->module, arguments)), *responses, *raised;
    if (!run || !PyArg_ParseTuple(run, "nnnOO", &stop, &used, &count, &responses, &raised))
        return 0;
    *record_bytes = used - start;
    ADD(cache, used, *record_bytes - reserved);
    if (!count)
        return 0;
    append_records(scope, read, cache, start, used, TRY(Py_BuildValue("OOLn", read->peer, responses, received_ns, count)));
    PyObject *adds = GET(read->statistics, adds), *waiters = GET(read->bookie, lac_waiters);
    ADD(adds, size_bytes, *record_bytes);
    ADD(read->bookie, received_adds, count);
    PyObject *polled = GET(waiters, by_ledger);
    if (polled && PyObject_IsTrue(polled) > 0) {
        PyObject *advanced = GET(waiters, advanced);
        CALL(advanced, raised);
    }
    return stop;
}

/* Implement `Bookie.adds_overlap`. */
static int adds_overlap(Scope *outer, PyObject *bookie)
{
    Scope scope[1];
    scope->names = outer->names;
    scope->count = 0;
    long long unwritten = 0;
    for (Py_ssize_t number = 0, count = 1; number < count; number++) {
        PyObject *journals = GET(bookie, _journals), *journal = item_for(scope, journals, number);
        PyObject *queue = GET(journal, _queue);
        unwritten += NUMBER(journal, appended);
        unwritten -= NUMBER(journal, _written_appends) + NUMBER(queue, committed);
        count = PyErr_Occurred() ? 0 : PySequence_Size(journals);
        release(scope);
    }
    return unwritten > 1;
}

/* Return the number of bytes that the credit has covered. */
static Py_ssize_t take_on_credit(Scope *scope, Read *read)
{
    PyObject *backpressure = GET(read->bookie, backpressure), *credit = GET(backpressure, credit);
    read->statistics = GET(read->bookie, statistics);
    if (NUMBER(read->statistics, coalescing)) {
        PyObject *coalescing = GET(read->peer, coalescing);
        if (GET(coalescing, polled_fd) == Py_None)
            return 0;
    }
    if (!NUMBER(credit, reads_left) || read->size_bytes >= NUMBER(read->peer, until_adjusted_bytes))
        return 0;
    LedgerState *ledger = first_ledger(scope, read);
    PyObject *sizes = ledger ? GET(credit, size_bytes) : NULL;
    PyObject *left = sizes ? PyDict_GetItemWithError(sizes, read->directory) : NULL;
    long long left_bytes = left ? as_number(left) : 0;
    if (read->size_bytes > left_bytes)
        return 0;
    Py_ssize_t record_bytes = 0, taken = store_run(scope, read, ledger, &record_bytes);
    if ((left = TRY(PyLong_FromLongLong(left_bytes - record_bytes))))
        PyDict_SetItem(sizes, read->directory, left);
    if (taken < read->size_bytes)
        return taken;
    PyObject *account = GET(read->peer, account);
    ADD(credit, reads_left, -1);
    ADD(credit, overlapping_reads, adds_overlap(scope, read->bookie));
    ADD(read->peer, until_adjusted_bytes, -taken);
    ADD(account, moved_bytes, taken);
    return taken;
}

PyObject *receive_adds(PyObject *module, PyObject *arguments)
{
    Read read = {.module = module};
    if (!PyArg_ParseTuple(arguments, "OO!On:receive_adds", &read.bookie, &PyByteArray_Type, &read.buffer, &read.peer,
                          &read.size_bytes))
        return NULL;
    if (read.size_bytes < 0 || read.size_bytes > PyByteArray_Size(read.buffer)) {
        PyErr_SetString(PyExc_ValueError, "receive_adds: outside the buffer");
        return NULL;
    }
    Scope scope[1];
    scope->names = PyModule_GetState(module);
    scope->count = 0;
    Py_ssize_t taken = NUMBER(read.peer, uses_credit) ? take_on_credit(scope, &read) : 0;
    release(scope);
    if (taken < read.size_bytes) {
        PyObject *process = GET(read.peer, process_read), *sizes = TRY(Py_BuildValue("nn", read.size_bytes, taken));
        TRY(PyObject_Call(process, sizes, NULL));
        release(scope);
    }
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

PyObject *receive_buffer(PyObject *module, PyObject *arguments)
{
    PyObject *memory, *peer, *otherwise, *size_hint;
    if (!PyArg_ParseTuple(arguments, "OOOO:receive_buffer", &memory, &peer, &otherwise, &size_hint))
        return NULL;
    const Names *names = PyModule_GetState(module);
    int is_plain = get_number(peer, names->uses_credit)
                   && get_number(memory, names->held_bytes) <= get_number(memory, names->low_usage_bytes);
    if (PyErr_Occurred())
        return NULL;
    return is_plain ? PyObject_GetAttr(memory, names->room) : PyObject_CallFunctionObjArgs(otherwise, size_hint, NULL);
}

#endif
