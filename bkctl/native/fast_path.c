/* A writer's counters as C structs. Python version: quorum/fast_path.py. */

#include "loops.h"

#include <structmember.h>

#define NUMBER(owner, name) {#name, T_LONGLONG, offsetof(owner, name), 0, NULL}
#define END {NULL, 0, 0, 0, NULL}

static PyMemberDef add_members[] = {
    {"ordinary", T_BOOL, offsetof(AddCounts, ordinary), 0, NULL},
    {"watched", T_BOOL, offsetof(AddCounts, watched), 0, NULL},
    NUMBER(AddCounts, ledger_id), NUMBER(AddCounts, last_add_confirmed), NUMBER(AddCounts, length),
    NUMBER(AddCounts, lac_sent), END,
};

static PyMemberDef pending_members[] = {
    NUMBER(PendingCounts, last_pushed), NUMBER(PendingCounts, _next_block), NUMBER(PendingCounts, admitted),
    NUMBER(PendingCounts, entries), NUMBER(PendingCounts, bytes), END,
};

static PyMemberDef ack_members[] = {
    NUMBER(AckCounts, acked), NUMBER(AckCounts, ack_quorum_size), NUMBER(AckCounts, write_quorum_size), END,
};

/* Add a type with these members to the module. Return it, or NULL on error. */
static PyObject *add_type(PyObject *module, const char *name, size_t size, PyMemberDef *members)
{
    PyType_Slot slots[] = {{Py_tp_members, members}, {0, NULL}};
    PyType_Spec spec = {name, (int)size, 0, Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE, slots};
    PyObject *type = PyType_FromModuleAndSpec(module, &spec, NULL);
    if (type && PyModule_AddType(module, (PyTypeObject *)type) < 0)
        Py_CLEAR(type);
    return type;
}

#define PART(name) {#name, T_OBJECT, offsetof(FastPath, name), READONLY, NULL}

static PyMemberDef path_members[] = {
    PART(adds), PART(pending), PART(acks), PART(index_of), PART(stored_below), PART(blocks), PART(new_block), END,
};

static PyObject *new_path(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    const Names *names = PyType_GetModuleState(type);
    PyObject *adds, *pending, *acks, *index_of, *stored_below, *blocks, *new_block;
    (void)keywords;
    if (!PyArg_ParseTuple(arguments, "O!O!O!O!O!O!O!:FastPath", names->adds_type, &adds, names->pending_type, &pending,
                          names->acks_type, &acks, &PyDict_Type, &index_of, &PyList_Type, &stored_below, &PyDict_Type,
                          &blocks, &PyType_Type, &new_block))
        return NULL;
    if (!PyType_IsSubtype((PyTypeObject *)new_block, &PyTuple_Type)) {
        PyErr_SetString(PyExc_TypeError, "FastPath: expected a subclass of tuple");
        return NULL;
    }
    FastPath *self = (FastPath *)PyType_GenericAlloc(type, 0);
    if (!self)
        return NULL;
    self->adds = (AddCounts *)Py_NewRef(adds);
    self->pending = (PendingCounts *)Py_NewRef(pending);
    self->acks = (AckCounts *)Py_NewRef(acks);
    self->index_of = Py_NewRef(index_of);
    self->stored_below = Py_NewRef(stored_below);
    self->blocks = Py_NewRef(blocks);
    self->new_block = Py_NewRef(new_block);
    return (PyObject *)self;
}

static int visit_path(FastPath *self, visitproc visit, void *arg)
{
    Py_VISIT(Py_TYPE((PyObject *)self));
    Py_VISIT(self->adds);
    Py_VISIT(self->pending);
    Py_VISIT(self->acks);
    Py_VISIT(self->index_of);
    Py_VISIT(self->stored_below);
    Py_VISIT(self->blocks);
    Py_VISIT(self->new_block);
    return 0;
}

static void deallocate_path(FastPath *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    PyObject_GC_UnTrack(self);
    Py_CLEAR(self->adds);
    Py_CLEAR(self->pending);
    Py_CLEAR(self->acks);
    Py_CLEAR(self->index_of);
    Py_CLEAR(self->stored_below);
    Py_CLEAR(self->blocks);
    Py_CLEAR(self->new_block);
    PyObject_GC_Del(self);
    Py_DECREF(type);
}

/* It is immutable, so it needs no tp_clear. The objects that it refers to have one. */
static PyType_Slot path_slots[] = {
    {Py_tp_new, (void *)new_path},
    {Py_tp_dealloc, (void *)deallocate_path},
    {Py_tp_traverse, (void *)visit_path},
    {Py_tp_members, path_members},
    {0, NULL},
};

static PyType_Spec path_spec = {
    .name = "bkctl.native._loops.FastPath",
    .basicsize = sizeof(FastPath),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .slots = path_slots,
};

int add_counts(PyObject *module, Names *names)
{
    names->adds_type = add_type(module, "bkctl.native._loops.AddCounts", sizeof(AddCounts), add_members);
    names->pending_type = add_type(module, "bkctl.native._loops.PendingCounts", sizeof(PendingCounts), pending_members);
    names->acks_type = add_type(module, "bkctl.native._loops.AckCounts", sizeof(AckCounts), ack_members);
    names->path_type = PyType_FromModuleAndSpec(module, &path_spec, NULL);
    if (!names->adds_type || !names->pending_type || !names->acks_type || !names->path_type)
        return -1;
    return PyModule_AddObjectRef(module, "FastPath", names->path_type);
}

int is_fast_path(const Names *names, PyObject *path)
{
    if ((PyObject *)Py_TYPE(path) == names->path_type)
        return 1;
    PyErr_SetString(PyExc_TypeError, "expected the fast path of a writer");
    return 0;
}
