/* The counters of one kind of client operation. Python version: client/statistics.py. */

#include "loops.h"

#include <structmember.h>
#include <time.h>

static long long clock_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (long long)now.tv_sec * 1000000000 + now.tv_nsec;
}

int record_batch(Meter *self, Batch batch)
{
    self->count += batch.count;
    self->bytes += batch.bytes;
    return record_value(self->latencies, (unsigned long long)clock_ns() - (unsigned long long)batch.began_ns, (size_t)batch.count);
}

/* Convert exactly `expected` arguments, faster than PyArg_ParseTuple. Return -1 on error. */
static int parse_integers(PyObject *const *arguments, Py_ssize_t count, Py_ssize_t expected, long long *values)
{
    if (count != expected) {
        PyErr_Format(PyExc_TypeError, "expected %zd integers", expected);
        return -1;
    }
    for (Py_ssize_t i = 0; i < count; i++) {
        if ((values[i] = PyLong_AsLongLong(arguments[i])) == -1 && PyErr_Occurred())
            return -1;
    }
    return 0;
}

static PyObject *now_ns(Meter *self, PyObject *unused)
{
    (void)self;
    (void)unused;
    return PyLong_FromLongLong(clock_ns());
}

static PyObject *submit(Meter *self, PyObject *const *arguments, Py_ssize_t count)
{
    long long values[2];
    if (parse_integers(arguments, count, 2, values) < 0)
        return NULL;
    self->pending += values[0];
    self->pending_bytes += values[1];
    return PyLong_FromLongLong(self->submitted_ns = clock_ns());
}

static PyObject *record(Meter *self, PyObject *const *arguments, Py_ssize_t count)
{
    long long values[3];
    if (parse_integers(arguments, count, 3, values) < 0 || record_batch(self, (Batch){values[0], values[1], values[2]}) < 0)
        return NULL;
    return Py_NewRef(Py_None);
}

static PyObject *new_meter(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    const Names *names = PyType_GetModuleState(type);
    PyObject *latencies;
    (void)keywords;
    if (!PyArg_ParseTuple(arguments, "O!:Meter", names->bucket_counts_type, &latencies))
        return NULL;
    Meter *self = (Meter *)PyType_GenericAlloc(type, 0);
    if (!self)
        return NULL;
    self->latencies = Py_NewRef(latencies);
    self->submitted_ns = clock_ns();
    if (!(self->errors = PyDict_New()))
        Py_CLEAR(self);
    return (PyObject *)self;
}

static void deallocate(Meter *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    Py_XDECREF(self->latencies);
    Py_XDECREF(self->errors);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"now_ns", (PyCFunction)now_ns, METH_NOARGS, NULL},
    {"record", (PyCFunction)(void (*)(void))record, METH_FASTCALL, NULL},
    {"submit", (PyCFunction)(void (*)(void))submit, METH_FASTCALL, NULL},
    {NULL, NULL, 0, NULL},
};

#define MEMBER(name, kind, flags) {#name, kind, offsetof(Meter, name), flags, NULL}
static PyMemberDef members[] = {
    MEMBER(latencies, T_OBJECT, READONLY),
    MEMBER(errors, T_OBJECT, READONLY),
    MEMBER(count, T_LONGLONG, 0),
    MEMBER(bytes, T_LONGLONG, 0),
    MEMBER(pending, T_LONGLONG, 0),
    MEMBER(pending_bytes, T_LONGLONG, 0),
    MEMBER(submitted_ns, T_LONGLONG, READONLY),
    {NULL, 0, 0, 0, NULL},
};

/* It refers only to counters, so it cannot be part of a reference cycle. */
static PyType_Slot slots[] = {
    {Py_tp_new, (void *)new_meter}, {Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods},
    {Py_tp_members, members},       {0, NULL},
};

PyType_Spec meter_spec = {
    .name = "bkctl.native._loops.Meter",
    .basicsize = sizeof(Meter),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = slots,
};
