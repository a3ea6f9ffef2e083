/* Buffers the records that callers append to a stream one at a time. Python version: streams/record_buffer.py. */

#include "loops.h"
#include <structmember.h>

enum { RECORD_HEADER_BYTES = 20, PAYLOAD_BYTES_MAX = 1024 * 1024 - 8 * 1024 - RECORD_HEADER_BYTES };

typedef struct {
    PyObject_HEAD
    PyObject *payloads, *txids, *outcomes; /* lists */
    long long waiting_bytes, waiting_bytes_max, last_txid, now_ms;
} RecordBuffer;

static int visit_all(RecordBuffer *self, visitproc visit, void *arg)
{
    Py_VISIT(Py_TYPE((PyObject *)self));
    Py_VISIT(self->payloads);
    Py_VISIT(self->txids);
    Py_VISIT(self->outcomes);
    return 0;
}

static int clear_all(RecordBuffer *self)
{
    Py_CLEAR(self->payloads);
    Py_CLEAR(self->txids);
    Py_CLEAR(self->outcomes);
    return 0;
}

static void deallocate(RecordBuffer *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    PyObject_GC_UnTrack(self);
    clear_all(self);
    PyObject_GC_Del(self);
    Py_DECREF(type);
}

static int initialize(RecordBuffer *self, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    if (!PyArg_ParseTuple(arguments, "L:RecordBuffer", &self->last_txid))
        return -1;
    clear_all(self);
    self->payloads = PyList_New(0);
    self->txids = PyList_New(0);
    self->outcomes = PyList_New(0);
    return self->payloads && self->txids && self->outcomes ? 0 : -1;
}

/* Return whether the record can take the fast path, and set `*txid` to its transaction id. Return -1 on error. */
static int is_ordinary(RecordBuffer *self, PyObject *payload, PyObject *wanted, long long *txid)
{
    if (self->waiting_bytes >= self->waiting_bytes_max || !PyBytes_CheckExact(payload)
        || PyBytes_Size(payload) > PAYLOAD_BYTES_MAX)
        return 0;
    if (wanted == Py_None) {
        *txid = self->now_ms > self->last_txid ? self->now_ms : self->last_txid;
    } else {
        int overflow = 0;
        *txid = PyLong_CheckExact(wanted) ? PyLong_AsLongLongAndOverflow(wanted, &overflow) : -1;
        if (overflow || *txid < self->last_txid)
            return PyErr_Occurred() ? -1 : 0;
    }
    return *txid != INT64_MAX; /* this id marks the end of a stream */
}

static PyObject *take(RecordBuffer *self, PyObject *const *arguments, Py_ssize_t count)
{
    long long txid;
    if (count != 3) {
        PyErr_SetString(PyExc_TypeError, "take() takes an event loop, a payload and a transaction id");
        return NULL;
    }
    int ordinary = is_ordinary(self, arguments[1], arguments[2], &txid);
    if (ordinary <= 0)
        return ordinary ? NULL : Py_NewRef(Py_None);
    PyObject *outcome = new_outcome(PyType_GetModule(Py_TYPE((PyObject *)self)), arguments[0]);
    PyObject *number = outcome ? PyLong_FromLongLong(txid) : NULL;
    if (!number || PyList_Append(self->payloads, arguments[1]) < 0 || PyList_Append(self->txids, number) < 0
        || PyList_Append(self->outcomes, outcome) < 0) {
        Py_CLEAR(outcome);
    } else {
        self->last_txid = txid;
        self->waiting_bytes += PyBytes_Size(arguments[1]) + RECORD_HEADER_BYTES;
    }
    Py_XDECREF(number);
    return outcome;
}

static PyMethodDef methods[] = {
    {"take", (PyCFunction)(void (*)(void))take, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

#define MEMBER(name, kind) {#name, kind, offsetof(RecordBuffer, name), 0, NULL}
static PyMemberDef members[] = {
    MEMBER(payloads, T_OBJECT_EX),       MEMBER(txids, T_OBJECT_EX),
    MEMBER(outcomes, T_OBJECT_EX),       MEMBER(waiting_bytes, T_LONGLONG),
    MEMBER(waiting_bytes_max, T_LONGLONG), MEMBER(last_txid, T_LONGLONG),
    MEMBER(now_ms, T_LONGLONG),          {NULL, 0, 0, 0, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, (void *)deallocate}, {Py_tp_traverse, (void *)visit_all}, {Py_tp_clear, (void *)clear_all},
    {Py_tp_init, (void *)initialize},    {Py_tp_methods, methods},            {Py_tp_members, members},
    {0, NULL},
};

PyType_Spec record_buffer_spec = {
    .name = "bkctl.native._loops.RecordBuffer",
    .basicsize = sizeof(RecordBuffer),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .slots = slots,
};
