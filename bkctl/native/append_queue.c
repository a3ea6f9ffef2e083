/* A ledger's queue of appends, and their batching. Python versions: client/transport/append_queue.py and
 * client/write/batcher.py. */

#include "loops.h"

#include <structmember.h>

enum { FEW_ENTRIES = 32, FEW_BYTES = 64 * 1024 };

typedef struct {
    PyObject_HEAD
    FastPath *path;
    Meter *meter;
    PyObject *payloads, *calls, *joined; /* lists */
    PyObject *event_loop, *digester, *steps, *ledger_id, *routes;
    long long payload_bytes, payload_bytes_max, entries_max, bytes_max;
    char lagging, awaited;
} AppendQueue;

static PyObject *new_queue(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    const Names *names = PyType_GetModuleState(type);
    PyObject *event_loop, *path, *digester, *joined, *steps, *meter;
    (void)keywords;
    if (!PyArg_ParseTuple(arguments, "OO!OO!OO!:AppendQueue", &event_loop, names->path_type, &path, &digester, &PyList_Type,
                          &joined, &steps, names->meter_type, &meter))
        return NULL;
    AppendQueue *self = (AppendQueue *)PyType_GenericAlloc(type, 0);
    if (!self)
        return NULL;
    self->path = (FastPath *)Py_NewRef(path);
    self->meter = (Meter *)Py_NewRef(meter);
    self->joined = Py_NewRef(joined);
    self->event_loop = Py_NewRef(event_loop);
    self->digester = Py_NewRef(digester);
    self->steps = Py_NewRef(steps);
    self->routes = Py_NewRef(Py_None);
    self->payloads = PyList_New(0);
    self->calls = PyList_New(0);
    self->ledger_id = PyLong_FromLongLong(self->path->adds->ledger_id);
    if (!self->payloads || !self->calls || !self->ledger_id)
        Py_CLEAR(self);
    return (PyObject *)self;
}

static int visit_all(AppendQueue *self, visitproc visit, void *arg)
{
    Py_VISIT(Py_TYPE((PyObject *)self));
    Py_VISIT(self->path);
    Py_VISIT(self->payloads);
    Py_VISIT(self->calls);
    Py_VISIT(self->joined);
    Py_VISIT(self->event_loop);
    Py_VISIT(self->digester);
    Py_VISIT(self->steps);
    Py_VISIT(self->routes);
    return 0;
}

static void deallocate(AppendQueue *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    PyObject_GC_UnTrack(self);
    Py_CLEAR(self->path);
    Py_CLEAR(self->meter);
    Py_CLEAR(self->payloads);
    Py_CLEAR(self->calls);
    Py_CLEAR(self->joined);
    Py_CLEAR(self->event_loop);
    Py_CLEAR(self->digester);
    Py_CLEAR(self->steps);
    Py_CLEAR(self->ledger_id);
    Py_CLEAR(self->routes);
    PyObject_GC_Del(self);
    Py_DECREF(type);
}

/* -- from the callers ------------------------------------------------------------------------------------------- */

static int has_capacity(const AppendQueue *self)
{
    const PendingCounts *pending = self->path->pending;
    return self->path->adds->ordinary && !self->lagging
           && pending->entries + PyList_Size(self->payloads) < self->entries_max
           && pending->bytes + self->payload_bytes < self->bytes_max;
}

static PyObject *method_has_capacity(AppendQueue *self, PyObject *unused)
{
    (void)unused;
    return PyBool_FromLong(has_capacity(self));
}

static PyObject *take(AppendQueue *self, PyObject *payload)
{
    Py_ssize_t waiting = PyList_Size(self->payloads), size = PyBytes_CheckExact(payload) ? PyBytes_Size(payload) : -1;
    if (size < 0 || size > self->payload_bytes_max || !PyList_Size(self->joined) || !has_capacity(self))
        return Py_NewRef(Py_None);
    PyObject *module = PyType_GetModule(Py_TYPE((PyObject *)self));
    Batch add = {self->meter->submitted_ns, 1, size};
    PyObject *outcome = outcome_of_entry(module, self->event_loop, self->path->pending->last_pushed + waiting + 1, add);
    if (!outcome || (!waiting && PyList_Append(self->joined, (PyObject *)self) < 0)
        || PyList_Append(self->calls, outcome) < 0 || PyList_Append(self->payloads, payload) < 0) {
        Py_XDECREF(outcome);
        return NULL;
    }
    self->payload_bytes += size;
    self->meter->pending++;
    self->meter->pending_bytes += size;
    return outcome;
}

/* -- to the bookies --------------------------------------------------------------------------------------------- */

/* Return a borrowed reference to the block that ledgers with this route share, or NULL on error. */
static PyObject *block_of(PyObject *blocks, PyObject *route)
{
    PyObject *bookie_ids = PyTuple_GetItem(route, 0);
    PyObject *block = bookie_ids ? PyDict_GetItemWithError(blocks, bookie_ids) : NULL;
    if (block || PyErr_Occurred())
        return block;
    block = Py_BuildValue("([][][]O)", PyTuple_GetItem(route, 1));
    int failed = !block || PyDict_SetItem(blocks, bookie_ids, block) < 0;
    Py_XDECREF(block); /* `blocks` holds a reference */
    return failed ? NULL : block;
}

/* Append the frames of one stripe to the block of its route. Return -1 on error. */
static int append_stripe(AppendQueue *self, PyObject *blocks, PyObject *route, PyObject *frames)
{
    PyObject *block = route ? block_of(blocks, route) : NULL;
    int failed = !block || PyList_Append(PyTuple_GetItem(block, 0), (PyObject *)self) < 0
                 || PyList_Append(PyTuple_GetItem(block, 1), self->ledger_id) < 0
                 || PyList_Append(PyTuple_GetItem(block, 2), frames) < 0;
    return failed ? -1 : 0;
}

/* Pack the ledger's frames into `blocks`. Return 1 on success, 0 if its writer must handle them, or -1 on error. */
static int pack(const Names *names, AppendQueue *self, PyObject *blocks)
{
    const AddCounts *adds = self->path->adds;
    Py_ssize_t count = PyList_Size(self->payloads);
    if (!count || count > FEW_ENTRIES || self->payload_bytes > FEW_BYTES || !adds->ordinary || !adds->watched
        || !self->routes || !PyTuple_Check(self->routes))
        return 0;
    PyObject *stripes = add_next(names, self->path, self->digester, self->payloads);
    if (!stripes) {
        PyErr_Clear(); /* nothing was changed; the writer will hit the same error */
        return 0;
    }
    self->payload_bytes = 0;
    int failed = PyList_SetSlice(self->payloads, 0, count, NULL) < 0;
    for (Py_ssize_t i = 0; !failed && i < PyList_Size(stripes); i++) {
        PyObject *frames = PyList_GetItem(stripes, i);
        failed = PyBytes_Size(frames) && append_stripe(self, blocks, PyTuple_GetItem(self->routes, i), frames) < 0;
    }
    Py_DECREF(stripes);
    return failed ? -1 : 1;
}

/* Return whether this is an AppendQueue; if not, set an exception. */
static int is_append_queue(const Names *names, PyObject *object)
{
    if ((PyObject *)Py_TYPE(object) == names->append_queue_type)
        return 1;
    PyErr_SetString(PyExc_TypeError, "expected an AppendQueue");
    return 0;
}

PyObject *pack_batch(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *joined, *blocks, *rest;
    if (!PyArg_ParseTuple(arguments, "O!O!:pack_batch", &PyList_Type, &joined, &PyDict_Type, &blocks)
        || !(rest = PyList_New(0)))
        return NULL;
    for (Py_ssize_t i = 0; i < PyList_Size(joined); i++) {
        PyObject *appends = PyList_GetItem(joined, i);
        int packed = is_append_queue(names, appends) ? pack(names, (AppendQueue *)appends, blocks) : -1;
        if (packed < 0 || (!packed && PyList_Append(rest, appends) < 0)) {
            Py_DECREF(rest);
            return NULL;
        }
    }
    return rest;
}

/* -- back to the callers ---------------------------------------------------------------------------------------- */

/* Schedule the callbacks of `waiting` on the event loop, and empty the list. Return 0, or -1 on error. */
static int run_waiting(const Names *names, PyObject *event_loop, PyObject *waiting)
{
    Py_ssize_t count = PyList_Size(waiting);
    if (!count)
        return 0;
    PyObject *now = PyList_GetSlice(waiting, 0, count);
    int failed = !now || PyList_SetSlice(waiting, 0, count, NULL) < 0 || run_soon(names, event_loop, now) < 0;
    Py_XDECREF(now);
    return failed ? -1 : 0;
}

/* Acknowledged adds that are not recorded yet. Those that began together are recorded at once, even across ledgers. */
typedef struct {
    Meter *meter;
    Batch batch;
} Acknowledged;

/* Record the collected adds. Return -1 on error. */
static int record_acknowledged(Acknowledged *adds)
{
    Batch batch = adds->batch;
    if (!batch.count)
        return 0;
    adds->batch.count = adds->batch.bytes = 0;
    adds->meter->pending -= batch.count;
    adds->meter->pending_bytes -= batch.bytes;
    return record_batch(adds->meter, batch);
}

/* Collect the adds of one call. Return -1 on error. */
static int collect(Acknowledged *adds, Meter *meter, Batch batch)
{
    if ((adds->meter != meter || adds->batch.began_ns != batch.began_ns) && record_acknowledged(adds) < 0)
        return -1;
    adds->meter = meter;
    adds->batch = (Batch){batch.began_ns, adds->batch.count + batch.count, adds->batch.bytes + batch.bytes};
    return 0;
}

/* An item of `calls`, with borrowed references. `result` is NULL if the future is an outcome. */
typedef struct {
    long long last;
    PyObject *future, *result;
    Batch batch;
} Call;

/* Return -1 on error. */
static int parse_call(const Names *names, PyObject *item, Call *call)
{
    if ((PyObject *)Py_TYPE(item) == names->outcome_type) {
        *call = (Call){entry_of(item), item, NULL, batch_of(item)};
        return 0;
    }
    if (!PyTuple_Check(item)) {
        PyErr_SetString(PyExc_TypeError, "calls: expected an outcome or a tuple");
        return -1;
    }
    int parsed = PyArg_ParseTuple(item, "LOOLLL:calls", &call->last, &call->future, &call->result, &call->batch.began_ns,
                                  &call->batch.count, &call->batch.bytes);
    return parsed ? 0 : -1;
}

/* Resolve the future of a call that Python code queued, after the earlier outcomes in `waiting`. Return -1 on error. */
static int settle_future(const Names *names, AppendQueue *self, PyObject *future, PyObject *result, PyObject *waiting)
{
    PyObject *done = PyObject_CallMethodObjArgs(future, names->done, NULL);
    int is_done = done ? PyObject_IsTrue(done) : -1;
    Py_XDECREF(done);
    if (is_done)
        return is_done;
    if (run_waiting(names, self->event_loop, waiting) < 0)
        return -1;
    PyObject *returned = PyObject_CallMethodObjArgs(future, names->set_result, result, NULL);
    Py_XDECREF(returned);
    return returned ? 1 : -1;
}

/* Resolve the calls whose entries are at or before `last`. Outcomes whose callbacks still have to run are appended to
 * `waiting`. Return 0, or -1 on error. */
static int settle_calls(const Names *names, AppendQueue *self, long long last, PyObject *waiting, Acknowledged *adds)
{
    Py_ssize_t completed = 0;
    for (; completed < PyList_Size(self->calls); completed++) {
        PyObject *item = PyList_GetItem(self->calls, completed);
        Call call;
        if (parse_call(names, item, &call) < 0)
            return -1;
        if (call.last > last)
            break;
        Py_INCREF(item);
        int settled = call.result ? settle_future(names, self, call.future, call.result, waiting) : settle_entry(item, waiting);
        Py_DECREF(item);
        if (settled < 0 || collect(adds, self->meter, call.batch) < 0)
            return -1;
    }
    return completed ? PyList_SetSlice(self->calls, 0, completed, NULL) : 0;
}

static PyObject *settle(AppendQueue *self, PyObject *last_entry_id)
{
    const Names *names = PyType_GetModuleState(Py_TYPE((PyObject *)self));
    long long last = PyLong_AsLongLong(last_entry_id);
    PyObject *waiting = last == -1 && PyErr_Occurred() ? NULL : PyList_New(0);
    Acknowledged adds = {0};
    int failed = !waiting || settle_calls(names, self, last, waiting, &adds) < 0 || record_acknowledged(&adds) < 0
                 || run_waiting(names, self->event_loop, waiting) < 0;
    Py_XDECREF(waiting);
    return failed ? NULL : PyBool_FromLong(self->awaited);
}

PyObject *settle_appends(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *appends, *acked, *waiting = NULL, *awaited = NULL, *event_loop = NULL;
    Acknowledged adds = {0};
    if (!PyArg_ParseTuple(arguments, "O!O!:settle_appends", &PyDict_Type, &appends, &PyList_Type, &acked)
        || !(waiting = PyList_New(0)) || !(awaited = PyList_New(0)))
        goto failed;
    for (Py_ssize_t i = 0; i < PyList_Size(acked); i++) {
        PyObject *each = PyList_GetItem(acked, i);
        if (!PyTuple_Check(each) || PyTuple_Size(each) != 2) {
            PyErr_SetString(PyExc_TypeError, "settle_appends: expected a ledger id and an entry id");
            goto failed;
        }
        PyObject *ledger_id = PyTuple_GetItem(each, 0);
        long long last = PyLong_AsLongLong(PyTuple_GetItem(each, 1));
        if (last == -1 && PyErr_Occurred())
            goto failed;
        AppendQueue *self = (AppendQueue *)PyDict_GetItemWithError(appends, ledger_id);
        if (!self && !PyErr_Occurred())
            PyErr_SetObject(PyExc_KeyError, ledger_id);
        if (!self || !is_append_queue(names, (PyObject *)self) || settle_calls(names, self, last, waiting, &adds) < 0
            || (self->awaited && PyList_Append(awaited, (PyObject *)self) < 0))
            goto failed;
        event_loop = self->event_loop;
    }
    if (record_acknowledged(&adds) < 0 || run_waiting(names, event_loop, waiting) < 0)
        goto failed;
    Py_DECREF(waiting);
    return awaited;
failed:
    Py_XDECREF(waiting);
    Py_XDECREF(awaited);
    return NULL;
}

/* Remove all unresolved calls, and return their futures. */
static PyObject *drain(AppendQueue *self, PyObject *unused)
{
    const Names *names = PyType_GetModuleState(Py_TYPE((PyObject *)self));
    Py_ssize_t count = PyList_Size(self->calls);
    PyObject *futures = PyList_New(0);
    (void)unused;
    for (Py_ssize_t i = 0; futures && i < count; i++) {
        Call call;
        if (parse_call(names, PyList_GetItem(self->calls, i), &call) < 0 || PyList_Append(futures, call.future) < 0) {
            Py_DECREF(futures);
            return NULL;
        }
        self->meter->pending -= call.batch.count;
        self->meter->pending_bytes -= call.batch.bytes;
    }
    if (futures && PyList_SetSlice(self->calls, 0, count, NULL) < 0)
        Py_CLEAR(futures);
    return futures;
}

static PyMethodDef methods[] = {
    {"has_capacity", (PyCFunction)method_has_capacity, METH_NOARGS, NULL},
    {"take", (PyCFunction)take, METH_O, NULL},
    {"settle", (PyCFunction)settle, METH_O, NULL},
    {"drain", (PyCFunction)drain, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

#define MEMBER(name, kind, flags) {#name, kind, offsetof(AppendQueue, name), flags, NULL}
static PyMemberDef members[] = {
    MEMBER(path, T_OBJECT, READONLY),
    MEMBER(meter, T_OBJECT, READONLY),
    MEMBER(payloads, T_OBJECT, READONLY),
    MEMBER(calls, T_OBJECT, READONLY),
    MEMBER(joined, T_OBJECT, READONLY),
    MEMBER(event_loop, T_OBJECT, READONLY),
    MEMBER(digester, T_OBJECT, READONLY),
    MEMBER(steps, T_OBJECT, READONLY),
    MEMBER(ledger_id, T_OBJECT, READONLY),
    MEMBER(routes, T_OBJECT, 0),
    MEMBER(payload_bytes, T_LONGLONG, 0),
    MEMBER(payload_bytes_max, T_LONGLONG, 0),
    MEMBER(entries_max, T_LONGLONG, 0),
    MEMBER(bytes_max, T_LONGLONG, 0),
    MEMBER(lagging, T_BOOL, 0),
    MEMBER(awaited, T_BOOL, 0),
    {NULL, 0, 0, 0, NULL},
};

/* No tp_clear is needed, because the objects that it refers to can break any cycle. */
static PyType_Slot slots[] = {
    {Py_tp_new, (void *)new_queue}, {Py_tp_dealloc, (void *)deallocate}, {Py_tp_traverse, (void *)visit_all},
    {Py_tp_methods, methods},         {Py_tp_members, members},            {0, NULL},
};

PyType_Spec append_queue_spec = {
    .name = "bkctl.native._loops.AppendQueue",
    .basicsize = sizeof(AppendQueue),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .slots = slots,
};
