/* A fetch that a read thread runs without the GIL. Documentation: EntryLoader.prepare_fetch.
 *
 * The event loop takes the locations and the files, and later builds the responses. In between, the thread accesses
 * nothing but this object. */

#include "fetch.h"

#ifdef __linux__

#include <stdlib.h>

enum { LOGS_MAX = 64 }; /* an EntryLogReader keeps no more files open */

typedef struct {
    CompiledJob job;
    PyObject *cache;
    Fetch *fetch; /* NULL after `finish` */
    int log_count;
    struct {
        long long id;
        int fd;
    } logs[LOGS_MAX];
    void *buffers[ROUNDS];
} LocatedFetch;

/* Return the descriptor of a location's log, or -1. */
static int fd_for(const LocatedFetch *self, int64_t location)
{
    for (int n = self->log_count; n--;) {
        if (self->logs[n].id == log_id_of(location))
            return self->logs[n].fd;
    }
    return -1;
}

/* Keep the log of a location open. Return whether it is open, or -1 on error. */
static int hold_log(LocatedFetch *self, const Names *names, PyObject *open_logs, int64_t location)
{
    PyObject *key = PyLong_FromLongLong(log_id_of(location));
    PyObject *file = key && self->log_count < LOGS_MAX ? PyDict_GetItemWithError(open_logs, key) : NULL;
    PyObject *fd = file && PyList_Append(self->job.files, file) == 0 ? PyObject_GetAttr(file, names->fd) : NULL;
    if (fd) {
        self->logs[self->log_count].id = log_id_of(location);
        self->logs[self->log_count++].fd = (int)PyLong_AsLong(fd);
    }
    Py_XDECREF(key);
    Py_XDECREF(fd);
    return PyErr_Occurred() ? -1 : file != NULL;
}

/* Read the planned spans, and return their buffer. Without memory it is NULL, and the reads are declined. */
static void *read_planned(LocatedFetch *self)
{
    Fetch *fetch = self->fetch;
    size_t size_bytes = (size_t)fetch->span_count * sizeof(Part);
    for (int n = 0; n < fetch->span_count; n++)
        size_bytes += (size_t)fetch->spans[n].size;
    Part *parts = malloc(size_bytes);
    if (!parts)
        return NULL;
    char *to = (char *)(parts + fetch->span_count);
    for (int n = 0; n < fetch->span_count; to += parts[n++].size) {
        const Span *span = &fetch->spans[n];
        parts[n] = (Part){.to = to, .size = (Py_ssize_t)span->size, .offset = offset_of(span), .fd = fd_for(self, span->location)};
    }
    long long waited_ns = disk_wait_ns();
    read_at_once(parts, fetch->span_count);
    fetch->waited_ns += disk_wait_ns() - waited_ns;
    for (int n = 0; n < fetch->span_count; n++) {
        fetch->spans[n].bytes = (unsigned char *)parts[n].to;
        fetch->spans[n].available = parts[n].failure ? 0 : parts[n].count; /* the general path reports the error */
    }
    return parts;
}

static void run(CompiledJob *job)
{
    LocatedFetch *self = (LocatedFetch *)job;
    for (int round = 0; round < ROUNDS; round++) {
        plan_spans(self->fetch);
        if (!self->fetch->span_count)
            break;
        self->buffers[round] = read_planned(self);
        find_records(self->fetch);
    }
    verify_records(self->fetch);
}

PyObject *prepare_fetch(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *queued, *cache, *exempt_ledgers, *open_logs;
    int bytes_max, usable = -1;
    long long ahead_max;
    if (!PyArg_ParseTuple(arguments, "O!iLO!OO!:prepare_fetch", &PyList_Type, &queued, &bytes_max, &ahead_max,
                          names->read_cache_type, &cache, &exempt_ledgers, &PyDict_Type, &open_logs))
        return NULL;
    LocatedFetch *self = (LocatedFetch *)PyType_GenericAlloc((PyTypeObject *)names->located_fetch_type, 0);
    if (!self)
        return NULL;
    self->job.run = run;
    self->cache = Py_NewRef(cache);
    if ((self->job.files = PyList_New(0)) && (self->fetch = new_fetch(queued, bytes_max, ahead_max, cache, exempt_ledgers)))
        usable = 1;
    for (int n = 0; usable > 0 && n < self->fetch->starts[self->fetch->count]; n++) {
        int64_t location = self->fetch->entries[n].location;
        usable = !location ? 0 : fd_for(self, location) >= 0 ? 1 : hold_log(self, names, open_logs, location);
    }
    if (usable > 0)
        return (PyObject *)self;
    Py_DECREF((PyObject *)self);
    return usable ? NULL : Py_NewRef(Py_None);
}

static int state_of(PyObject *self)
{
    return __atomic_load_n(&((CompiledJob *)self)->state, __ATOMIC_ACQUIRE);
}

static void free_buffers(LocatedFetch *self)
{
    for (int round = 0; round < ROUNDS; round++) {
        free(self->buffers[round]);
        self->buffers[round] = NULL;
    }
}

static PyObject *finish(PyObject *object, PyObject *unused)
{
    (void)unused;
    LocatedFetch *self = (LocatedFetch *)object;
    Fetch *fetch = self->fetch;
    if (state_of(object) != JOB_DONE || !fetch)
        return PyErr_Format(PyExc_ValueError, "finish: the fetch is not done, or is already finished");
    self->fetch = NULL;
    PyObject *result = finish_fetch(fetch);
    free_buffers(self);
    PyMem_Free(fetch);
    return result;
}

static PyObject *running(PyObject *self, PyObject *unused)
{
    (void)unused;
    return PyBool_FromLong(state_of(self) == JOB_RUNNING);
}

static PyObject *withdraw(PyObject *self, PyObject *unused)
{
    (void)unused;
    __atomic_store_n(&((CompiledJob *)self)->withdrawn, 1, __ATOMIC_RELEASE);
    return Py_NewRef(Py_None);
}

static void deallocate(PyObject *object)
{
    PyTypeObject *type = Py_TYPE(object);
    LocatedFetch *self = (LocatedFetch *)object;
    free_buffers(self);
    PyMem_Free(self->fetch);
    Py_XDECREF(self->job.files);
    Py_XDECREF(self->cache);
    PyObject_Free(object);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"finish", finish, METH_NOARGS, NULL},
    {"running", running, METH_NOARGS, NULL},
    {"withdraw", withdraw, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot slots[] = {{Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods}, {0, NULL}};

PyType_Spec located_fetch_spec = {
    "bkctl.native._loops.LocatedFetch", sizeof(LocatedFetch), 0, Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION, slots,
};

#endif
