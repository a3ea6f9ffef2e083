/* The counters of a histogram. Python version: runtime/histogram.py. The GIL makes each recording atomic. */

#include "loops.h"

#include <stdckdint.h>
#include <structmember.h>

enum { SUB_BITS = 6, ROW_BUCKETS = 1 << SUB_BITS, ROWS = 64 - SUB_BITS + 1 };

typedef struct {
    PyObject ob_base;
    unsigned long long count, max_ns;
    PyObject *sum_ns; /* an int, because it may exceed 64 bits */
    unsigned long long recent_ns; /* the rest of the sum, which is cheaper to update */
    uint64_t *rows[ROWS]; /* one for each power of two, allocated on first use */
} BucketCounts;

/* Return -1 on error. */
static int add_to_bucket(BucketCounts *self, unsigned bucket, long long count)
{
    uint64_t **row = &self->rows[bucket / ROW_BUCKETS];
    if (!*row && !(*row = PyMem_Calloc(ROW_BUCKETS, sizeof **row))) {
        PyErr_NoMemory();
        return -1;
    }
    (*row)[bucket % ROW_BUCKETS] += (uint64_t)count;
    self->count += (uint64_t)count;
    return 0;
}

/* Return the sum of all values plus `value_ns * count`, or NULL on error. */
static PyObject *sum_with(const BucketCounts *self, unsigned long long value_ns, size_t count)
{
    PyObject *value = PyLong_FromUnsignedLongLong(value_ns), *times = PyLong_FromSize_t(count);
    PyObject *recent = PyLong_FromUnsignedLongLong(self->recent_ns);
    PyObject *product = value && times && recent ? PyNumber_Multiply(value, times) : NULL;
    PyObject *added = product ? PyNumber_Add(recent, product) : NULL;
    PyObject *sum = added ? PyNumber_Add(self->sum_ns, added) : NULL;
    Py_XDECREF(value);
    Py_XDECREF(times);
    Py_XDECREF(recent);
    Py_XDECREF(product);
    Py_XDECREF(added);
    return sum;
}

static PyObject *get_sum(BucketCounts *self, void *unused)
{
    (void)unused;
    return sum_with(self, 0, 0);
}

int record_value(PyObject *histogram, unsigned long long value_ns, size_t count)
{
    BucketCounts *self = (BucketCounts *)histogram;
    unsigned long long recent_ns;
    if (ckd_mul(&recent_ns, value_ns, count) || ckd_add(&recent_ns, recent_ns, self->recent_ns)) {
        PyObject *sum = sum_with(self, value_ns, count);
        if (!sum)
            return -1;
        Py_DECREF(self->sum_ns);
        self->sum_ns = sum;
        recent_ns = 0;
    }
    self->recent_ns = recent_ns;
    if (value_ns > self->max_ns)
        self->max_ns = value_ns;
    unsigned shift = (unsigned)(63 - SUB_BITS - __builtin_clzll(value_ns | ROW_BUCKETS));
    return add_to_bucket(self, (shift << SUB_BITS) + (unsigned)(value_ns >> shift), (long long)count);
}

/* Record a value `times` times, or once if that is NULL. Return -1 on error. */
static int add_value(BucketCounts *self, PyObject *value, PyObject *times)
{
    unsigned long long value_ns = PyLong_AsUnsignedLongLong(value);
    size_t count = times && !PyErr_Occurred() ? PyLong_AsSize_t(times) : 1;
    return PyErr_Occurred() ? -1 : record_value((PyObject *)self, value_ns, count);
}

static PyObject *record(BucketCounts *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 1 && count != 2)
        return PyErr_Format(PyExc_TypeError, "record() takes a value and an optional count");
    return add_value(self, arguments[0], count == 2 ? arguments[1] : NULL) < 0 ? NULL : Py_NewRef(Py_None);
}

static PyObject *record_all(BucketCounts *self, PyObject *values)
{
    if (!PyList_Check(values))
        return PyErr_Format(PyExc_TypeError, "record_all: expected a list");
    for (Py_ssize_t n = 0; n < PyList_Size(values); n++) {
        if (add_value(self, PyList_GetItem(values, n), NULL) < 0)
            return NULL;
    }
    return Py_NewRef(Py_None);
}

static PyObject *counts(BucketCounts *self, PyObject *unused)
{
    (void)unused;
    PyObject *result = PyDict_New();
    for (int bucket = 0; result && bucket < ROWS * ROW_BUCKETS; bucket++) {
        const uint64_t *row = self->rows[bucket / ROW_BUCKETS];
        if (!row || !row[bucket % ROW_BUCKETS])
            continue;
        PyObject *key = PyLong_FromLong(bucket), *count = PyLong_FromLongLong((long long)row[bucket % ROW_BUCKETS]);
        if (!key || !count || PyDict_SetItem(result, key, count) < 0)
            Py_CLEAR(result);
        Py_XDECREF(key);
        Py_XDECREF(count);
    }
    return result;
}

static PyObject *new_counts(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    PyObject *initial = NULL, *sum = NULL, *key, *value;
    unsigned long long max_ns = 0;
    if (!PyArg_ParseTuple(arguments, "|O!O!K:BucketCounts", &PyDict_Type, &initial, &PyLong_Type, &sum, &max_ns))
        return NULL;
    BucketCounts *self = (BucketCounts *)PyType_GenericAlloc(type, 0);
    if (!self)
        return NULL;
    self->max_ns = max_ns;
    self->sum_ns = sum ? Py_NewRef(sum) : PyLong_FromLong(0);
    for (Py_ssize_t at = 0; initial && !PyErr_Occurred() && PyDict_Next(initial, &at, &key, &value);) {
        size_t bucket = PyLong_AsSize_t(key);
        if (bucket < ROWS * ROW_BUCKETS)
            add_to_bucket(self, (unsigned)bucket, PyLong_AsLongLong(value));
        else
            PyErr_SetString(PyExc_ValueError, "BucketCounts: invalid bucket");
    }
    if (PyErr_Occurred())
        Py_CLEAR(self);
    return (PyObject *)self;
}

static void deallocate(BucketCounts *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    for (int row = 0; row < ROWS; row++)
        PyMem_Free(self->rows[row]);
    Py_XDECREF(self->sum_ns);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"counts", (PyCFunction)counts, METH_NOARGS, NULL},
    {"record", (PyCFunction)(void (*)(void))record, METH_FASTCALL, NULL},
    {"record_all", (PyCFunction)record_all, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

#define MEMBER(name, kind) {#name, kind, offsetof(BucketCounts, name), READONLY, NULL}
static PyMemberDef members[] = {
    MEMBER(count, T_LONGLONG), MEMBER(max_ns, T_ULONGLONG), {NULL, 0, 0, 0, NULL},
};

static PyGetSetDef properties[] = {{"sum_ns", (getter)get_sum, NULL, NULL, NULL}, {NULL, NULL, NULL, NULL, NULL}};

static PyType_Slot slots[] = {
    {Py_tp_new, (void *)new_counts}, {Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods},
    {Py_tp_members, members},        {Py_tp_getset, properties},          {0, NULL},
};

PyType_Spec bucket_counts_spec = {
    .name = "bkctl.native._loops.BucketCounts",
    .basicsize = sizeof(BucketCounts),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE,
    .slots = slots,
};
