/* Outcome, the future that a caller gets for each appended entry or record, and for each concurrent read. It behaves
 * like asyncio.Future, at a third of the cost.
 *
 * The Python versions in client/transport/append_queue.py and outcome.py use a real Future. This type saves
 * time in three ways: it does not query the event loop's debug mode, one event loop callback runs the callbacks of many
 * appends, and the result object is created only on demand. Rare cases, such as errors and cancellation, are delegated
 * to an inner Future. */

#include "loops.h"
#include <structmember.h>

enum { PENDING, STORED, DELEGATED }; /* DELEGATED: `future` holds the error, or was cancelled */

typedef struct {
    PyObject_HEAD
    PyObject *loop;
    PyObject *callback, *context; /* the first callback, or NULL */
    PyObject *further;            /* a list of further such pairs, or NULL */
    PyObject *first;              /* if STORED: the result, or the position `distance` slots before it, or NULL */
    PyObject *future;             /* created on demand */
    PyObject *weak_references;
    long long distance; /* if `first` is NULL, the entry id */
    long long began_ns; /* of an add, as is `payload_bytes` */
    uint32_t payload_bytes;
    char state;
    char blocking; /* _asyncio_future_blocking, which `await` sets for the task */
} Outcome;

static const Names *names_of(Outcome *self)
{
    return PyType_GetModuleState(Py_TYPE((PyObject *)self));
}

static int visit_all(Outcome *self, visitproc visit, void *arg)
{
    Py_VISIT(Py_TYPE((PyObject *)self));
    Py_VISIT(self->loop);
    Py_VISIT(self->callback);
    Py_VISIT(self->context);
    Py_VISIT(self->further);
    Py_VISIT(self->first);
    Py_VISIT(self->future);
    return 0;
}

static int clear_all(Outcome *self)
{
    Py_CLEAR(self->loop);
    Py_CLEAR(self->callback);
    Py_CLEAR(self->context);
    Py_CLEAR(self->further);
    Py_CLEAR(self->first);
    Py_CLEAR(self->future);
    return 0;
}

static void deallocate(Outcome *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    PyObject_GC_UnTrack(self);
    if (self->weak_references)
        PyObject_ClearWeakRefs((PyObject *)self);
    clear_all(self);
    PyObject_GC_Del(self);
    Py_DECREF(type);
}

/* -- the result ------------------------------------------------------------------------------------------------- */

/* Return the entry id, the entry that was read, or the position `first` advanced by `distance` slots. */
static PyObject *position(Outcome *self)
{
    if (!self->first)
        return PyLong_FromLongLong(self->distance);
    if (!self->distance)
        return Py_NewRef(self->first);
    long long slot = PyLong_AsLongLong(PyTuple_GetItem(self->first, 2));
    if (slot == -1 && PyErr_Occurred())
        return NULL;
    PyObject *items[] = {Py_NewRef(PyTuple_GetItem(self->first, 0)), Py_NewRef(PyTuple_GetItem(self->first, 1)),
                         PyLong_FromLongLong(slot + self->distance)};
    return named_tuple(Py_TYPE(self->first), 3, items);
}

/* Return a borrowed reference to a Future in the same state. */
static PyObject *future_of(Outcome *self)
{
    const Names *names = names_of(self);
    if (self->future)
        return self->future;
    PyObject *future = PyObject_CallMethodObjArgs(self->loop, names->create_future, NULL);
    if (future && self->state == STORED) {
        PyObject *result = position(self);
        PyObject *done = result ? PyObject_CallMethodObjArgs(future, names->set_result, result, NULL) : NULL;
        Py_XDECREF(result);
        if (!done)
            Py_CLEAR(future);
        Py_XDECREF(done);
    }
    return self->future = future;
}

static PyObject *of_future(Outcome *self, PyObject *name)
{
    PyObject *future = future_of(self);
    return future ? PyObject_CallMethodObjArgs(future, name, NULL) : NULL;
}

static PyObject *result(Outcome *self, PyObject *unused)
{
    (void)unused;
    return self->state == STORED ? position(self) : of_future(self, names_of(self)->result);
}

static PyObject *exception(Outcome *self, PyObject *unused)
{
    (void)unused;
    return self->state == STORED ? Py_NewRef(Py_None) : of_future(self, names_of(self)->exception);
}

static PyObject *is_done(Outcome *self, PyObject *unused)
{
    (void)unused;
    return PyBool_FromLong(self->state != PENDING);
}

static PyObject *is_cancelled(Outcome *self, PyObject *unused)
{
    (void)unused;
    return self->state == DELEGATED ? of_future(self, names_of(self)->cancelled) : Py_NewRef(Py_False);
}

static PyObject *get_loop(Outcome *self, PyObject *unused)
{
    (void)unused;
    return Py_NewRef(self->loop);
}

static PyObject *cancelled_error(Outcome *self, PyObject *unused)
{
    (void)unused;
    return of_future(self, names_of(self)->_make_cancelled_error);
}

static PyObject *cancel_message(Outcome *self, void *unused)
{
    (void)unused;
    PyObject *future = future_of(self);
    return future ? PyObject_GetAttr(future, names_of(self)->_cancel_message) : NULL;
}

/* Make isinstance(outcome, asyncio.Future) true. asyncio's own C code checks the real type. */
static PyObject *class_of(Outcome *self, void *unused)
{
    (void)self;
    (void)unused;
    PyObject *module = PyImport_ImportModule("asyncio");
    PyObject *future_type = module ? PyObject_GetAttrString(module, "Future") : NULL;
    Py_XDECREF(module);
    return future_type;
}

static PyObject *represent(Outcome *self)
{
    PyObject *future = future_of(self);
    return future ? PyObject_Repr(future) : NULL;
}

/* `await` iterates over the result of this function, which is the outcome itself. */
static PyObject *itself(PyObject *self)
{
    return Py_NewRef(self);
}

static PyObject *wait_or_return(Outcome *self)
{
    if (self->state == PENDING) {
        self->blocking = 1;
        return Py_NewRef((PyObject *)self);
    }
    PyObject *value = result(self, NULL);
    /* Create the exception explicitly, because PyErr_SetObject would unpack a position tuple. */
    PyObject *stop = value ? PyObject_CallFunctionObjArgs(PyExc_StopIteration, value, NULL) : NULL;
    if (stop)
        PyErr_SetObject(PyExc_StopIteration, stop);
    Py_XDECREF(value);
    Py_XDECREF(stop);
    return NULL;
}

/* The same step for interpreters that use this slot, which needs no StopIteration. */
static PySendResult send_step(Outcome *self, PyObject *unused, PyObject **value)
{
    (void)unused;
    if (self->state == PENDING) {
        *value = wait_or_return(self);
        return PYGEN_NEXT;
    }
    *value = result(self, NULL);
    return *value ? PYGEN_RETURN : PYGEN_ERROR;
}

/* -- callbacks -------------------------------------------------------------------------------------------------- */

int run_soon(const Names *names, PyObject *loop, PyObject *waiting)
{
    PyObject *handle = PyObject_CallMethodObjArgs(loop, names->call_soon, names->run_callbacks_function, waiting, NULL);
    Py_XDECREF(handle);
    return handle ? 0 : -1;
}

/* Run one callback. Steals the references to `callback` and `context`. */
static int run_one(const Names *names, Outcome *self, PyObject *callback, PyObject *context)
{
    PyObject *done = PyObject_CallMethodObjArgs(context, names->run, callback, (PyObject *)self, NULL);
    Py_DECREF(callback);
    Py_DECREF(context);
    Py_XDECREF(done);
    return done ? 0 : -1;
}

static int run_all(const Names *names, Outcome *self)
{
    PyObject *callback = self->callback, *context = self->context;
    self->callback = self->context = NULL;
    if (callback && run_one(names, self, callback, context) < 0)
        return -1;
    while (self->further && PyList_Size(self->further)) {
        PyObject *pair = Py_NewRef(PyList_GetItem(self->further, 0));
        int failed = PyList_SetSlice(self->further, 0, 1, NULL) < 0
                     || run_one(names, self, Py_NewRef(PyTuple_GetItem(pair, 0)), Py_NewRef(PyTuple_GetItem(pair, 1)));
        Py_DECREF(pair);
        if (failed)
            return -1;
    }
    return 0;
}

/* Run the callbacks of a list of outcomes. If one fails, raise its error to the event loop, and reschedule the rest. */
PyObject *run_callbacks(PyObject *module, PyObject *waiting)
{
    const Names *names = PyModule_GetState(module);
    for (Py_ssize_t i = 0, count = PyList_Size(waiting); i < count; i++) {
        Outcome *outcome = (Outcome *)PyList_GetItem(waiting, i);
        if (run_all(names, outcome) < 0) {
            PyObject *type, *value, *traceback;
            PyErr_Fetch(&type, &value, &traceback);
            if (run_soon(names, outcome->loop, waiting) < 0)
                PyErr_WriteUnraisable((PyObject *)outcome);
            PyErr_Restore(type, value, traceback);
            return NULL;
        }
    }
    return Py_NewRef(Py_None);
}

/* Schedule the callbacks of an outcome that has just completed. Return 0, or -1 on error. */
static int schedule_callbacks(Outcome *self)
{
    if (!self->callback && !(self->further && PyList_Size(self->further)))
        return 0;
    PyObject *waiting = Py_BuildValue("[O]", (PyObject *)self);
    int failed = !waiting || run_soon(names_of(self), self->loop, waiting) < 0;
    Py_XDECREF(waiting);
    return failed ? -1 : 0;
}

/* Schedule `callback` on the event loop, because the outcome is already done. */
static PyObject *call_soon(Outcome *self, PyObject *callback, PyObject *context)
{
    PyObject *method = PyObject_GetAttr(self->loop, names_of(self)->call_soon), *handle = NULL;
    PyObject *arguments = Py_BuildValue("(OO)", callback, (PyObject *)self);
    PyObject *keywords = Py_BuildValue("{sO}", "context", context);
    if (method && arguments && keywords)
        handle = PyObject_Call(method, arguments, keywords);
    Py_XDECREF(method);
    Py_XDECREF(arguments);
    Py_XDECREF(keywords);
    Py_XDECREF(handle);
    return handle ? Py_NewRef(Py_None) : NULL;
}

static PyObject *add_done_callback(Outcome *self, PyObject *const *arguments, Py_ssize_t count, PyObject *keywords)
{
    Py_ssize_t named = keywords ? PyTuple_Size(keywords) : 0;
    if (count != 1 || named > 1
        || (named && PyUnicode_CompareWithASCIIString(PyTuple_GetItem(keywords, 0), "context") != 0)) {
        PyErr_SetString(PyExc_TypeError, "add_done_callback() takes a function and an optional context");
        return NULL;
    }
    PyObject *callback = arguments[0], *done = NULL;
    PyObject *context = named && arguments[1] != Py_None ? Py_NewRef(arguments[1])
                                                         : PyObject_CallNoArgs(names_of(self)->copy_context_function);
    if (!context)
        return NULL;
    if (self->state != PENDING) {
        done = call_soon(self, callback, context);
    } else if (!self->callback && !self->further) {
        self->callback = Py_NewRef(callback);
        self->context = Py_NewRef(context);
        done = Py_NewRef(Py_None);
    } else if (self->further || (self->further = PyList_New(0))) {
        PyObject *pair = PyTuple_Pack(2, callback, context);
        done = pair && PyList_Append(self->further, pair) == 0 ? Py_NewRef(Py_None) : NULL;
        Py_XDECREF(pair);
    }
    Py_DECREF(context);
    return done;
}

/* Return the number of callbacks removed. */
static PyObject *remove_done_callback(Outcome *self, PyObject *callback)
{
    long removed = 0;
    if (self->state != PENDING)
        return PyLong_FromLong(0);
    if (self->callback) {
        int same = PyObject_RichCompareBool(self->callback, callback, Py_EQ);
        if (same < 0)
            return NULL;
        if (same) {
            Py_CLEAR(self->callback);
            Py_CLEAR(self->context);
            removed++;
        }
    }
    for (Py_ssize_t i = self->further ? PyList_Size(self->further) : 0; i-- > 0;) {
        PyObject *pair = PyList_GetItem(self->further, i);
        int same = pair ? PyObject_RichCompareBool(PyTuple_GetItem(pair, 0), callback, Py_EQ) : -1;
        if (same < 0 || (same && PyList_SetSlice(self->further, i, i + 1, NULL) < 0))
            return NULL;
        removed += same;
    }
    return PyLong_FromLong(removed);
}

/* -- completion ------------------------------------------------------------------------------------------------- */

/* Call this method of the inner Future, which may raise. If it succeeds, the outcome is done too. */
static PyObject *finish(Outcome *self, PyObject *name, PyObject *arguments, PyObject *keywords)
{
    PyObject *future = future_of(self), *method = future ? PyObject_GetAttr(future, name) : NULL;
    PyObject *done = method ? PyObject_Call(method, arguments, keywords) : NULL;
    Py_XDECREF(method);
    if (done && self->state == PENDING) {
        self->state = DELEGATED;
        if (schedule_callbacks(self) < 0)
            Py_CLEAR(done);
    }
    return done;
}

static PyObject *cancel(Outcome *self, PyObject *arguments, PyObject *keywords)
{
    return finish(self, names_of(self)->cancel, arguments, keywords);
}

static PyObject *set_exception(Outcome *self, PyObject *arguments)
{
    return finish(self, names_of(self)->set_exception, arguments, NULL);
}

static PyObject *set_result(Outcome *self, PyObject *arguments)
{
    return finish(self, names_of(self)->set_result, arguments, NULL);
}

static PyMethodDef methods[] = {
    {"result", (PyCFunction)result, METH_NOARGS, NULL},
    {"exception", (PyCFunction)exception, METH_NOARGS, NULL},
    {"done", (PyCFunction)is_done, METH_NOARGS, NULL},
    {"cancelled", (PyCFunction)is_cancelled, METH_NOARGS, NULL},
    {"get_loop", (PyCFunction)get_loop, METH_NOARGS, NULL},
    {"add_done_callback", (PyCFunction)(void (*)(void))add_done_callback, METH_FASTCALL | METH_KEYWORDS, NULL},
    {"remove_done_callback", (PyCFunction)remove_done_callback, METH_O, NULL},
    {"cancel", (PyCFunction)(void (*)(void))cancel, METH_VARARGS | METH_KEYWORDS, NULL},
    {"set_exception", (PyCFunction)set_exception, METH_VARARGS, NULL},
    {"set_result", (PyCFunction)set_result, METH_VARARGS, NULL},
    {"_make_cancelled_error", (PyCFunction)cancelled_error, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef members[] = {
    {"_asyncio_future_blocking", T_BOOL, offsetof(Outcome, blocking), 0, NULL},
    {"__weaklistoffset__", T_PYSSIZET, offsetof(Outcome, weak_references), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyGetSetDef computed[] = {
    {"__class__", (getter)class_of, NULL, NULL, NULL},
    {"_cancel_message", (getter)cancel_message, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, (void *)deallocate},   {Py_tp_traverse, (void *)visit_all}, {Py_tp_clear, (void *)clear_all},
    {Py_tp_repr, (void *)represent},       {Py_am_await, (void *)itself},    {Py_tp_iter, (void *)itself},
    {Py_tp_iternext, (void *)wait_or_return}, {Py_tp_methods, methods},         {Py_tp_members, members},
    {Py_tp_getset, computed},              {Py_am_send, (void *)send_step},  {0, NULL},
};

PyType_Spec outcome_spec = {
    .name = "bkctl.native._loops.Outcome",
    .basicsize = sizeof(Outcome),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_DISALLOW_INSTANTIATION,
    .slots = slots,
};

PyObject *new_outcome(PyObject *module, PyObject *loop)
{
    const Names *names = PyModule_GetState(module);
    Outcome *self = (Outcome *)PyType_GenericAlloc((PyTypeObject *)names->outcome_type, 0);
    if (self)
        self->loop = Py_NewRef(loop);
    return (PyObject *)self;
}

PyObject *outcome_of_entry(PyObject *module, PyObject *event_loop, long long entry_id, Batch add)
{
    Outcome *self = (Outcome *)new_outcome(module, event_loop);
    if (self) {
        self->distance = entry_id;
        self->began_ns = add.began_ns;
        self->payload_bytes = (uint32_t)add.bytes;
    }
    return (PyObject *)self;
}

Batch batch_of(PyObject *outcome)
{
    const Outcome *self = (Outcome *)outcome;
    return (Batch){self->began_ns, 1, self->payload_bytes};
}

long long entry_of(PyObject *outcome)
{
    return ((Outcome *)outcome)->distance;
}

/* Mark the entry or record as stored. See `settle_entry` for `waiting`. Return 0, or -1 on error. */
static int settle(Outcome *self, PyObject *waiting)
{
    if (self->state != PENDING)
        return 0;
    self->state = STORED;
    Py_CLEAR(self->future);
    return self->callback || self->further ? PyList_Append(waiting, (PyObject *)self) : 0;
}

int settle_entry(PyObject *outcome, PyObject *waiting)
{
    return settle((Outcome *)outcome, waiting);
}

PyObject *settle_records(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *outcomes, *first, *waiting, *loop = NULL;
    if (!PyArg_ParseTuple(arguments, "O!O:settle_records", &PyList_Type, &outcomes, &first))
        return NULL;
    if (!PyTuple_Check(first) || PyTuple_Size(first) != 3) {
        PyErr_SetString(PyExc_TypeError, "settle_records: expected a DLSN");
        return NULL;
    }
    if (!(waiting = PyList_New(0)))
        return NULL;
    for (Py_ssize_t i = 0, count = PyList_Size(outcomes); i < count; i++) {
        Outcome *outcome = (Outcome *)PyList_GetItem(outcomes, i);
        if ((PyObject *)Py_TYPE((PyObject *)outcome) != names->outcome_type) {
            PyErr_SetString(PyExc_TypeError, "settle_records: expected an outcome");
            goto failed;
        }
        if (outcome->state != PENDING)
            continue;
        outcome->first = Py_NewRef(first);
        outcome->distance = i;
        loop = outcome->loop;
        if (settle(outcome, waiting) < 0)
            goto failed;
    }
    if (PyList_Size(waiting) && run_soon(names, loop, waiting) < 0)
        goto failed;
    Py_DECREF(waiting);
    return Py_NewRef(Py_None);
failed:
    Py_DECREF(waiting);
    return NULL;
}

/* Give an entry to the outcomes that wait for it, and remove them from `waiters`. Return 0, or -1 on error. */
static int settle_read(const Names *names, PyObject *waiters, PyObject *entry, PyObject *waiting)
{
    PyObject *entry_id = PyTuple_GetItem(entry, 0), *outcomes = entry_id ? PyObject_GetItem(waiters, entry_id) : NULL;
    Py_ssize_t count = outcomes ? PyList_Size(outcomes) : -1;
    int failed = count < 0;
    for (Py_ssize_t i = 0; !failed && i < count; i++) {
        Outcome *outcome = (Outcome *)PyList_GetItem(outcomes, i);
        if (!outcome || (PyObject *)Py_TYPE((PyObject *)outcome) != names->outcome_type || outcome->distance) {
            PyErr_SetString(PyExc_TypeError, "settle_reads: expected a result of new_outcome");
            failed = 1;
        } else if (outcome->state == PENDING) {
            outcome->first = Py_NewRef(entry);
            failed = settle(outcome, waiting) < 0;
        }
    }
    Py_XDECREF(outcomes);
    return failed ? -1 : PyDict_DelItem(waiters, entry_id);
}

PyObject *settle_reads(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *waiters, *entries, *waiting, *type, *value, *traceback;
    if (!PyArg_ParseTuple(arguments, "O!O!:settle_reads", &PyDict_Type, &waiters, &PyList_Type, &entries)
        || !(waiting = PyList_New(0)))
        return NULL;
    int failed = 0;
    for (Py_ssize_t i = 0; !failed && i < PyList_Size(entries); i++)
        failed = settle_read(names, waiters, PyList_GetItem(entries, i), waiting) < 0;
    PyErr_Fetch(&type, &value, &traceback); /* even after an error, the settled outcomes must wake their tasks */
    if (PyList_Size(waiting))
        failed |= run_soon(names, ((Outcome *)PyList_GetItem(waiting, 0))->loop, waiting) < 0;
    if (type)
        PyErr_Restore(type, value, traceback);
    Py_DECREF(waiting);
    return failed ? NULL : Py_NewRef(Py_None);
}
