/* The per-ledger fields that a bookie checks on every add. Python version: native/ledger_state.py. */

#include "loops.h"

#include <structmember.h>

/* Compare in constant time, so that the timing reveals nothing about the key. */
static int same_key(const char *one, const char *other, Py_ssize_t size)
{
    volatile uint32_t difference = 0;
    Py_ssize_t at = 0;
    for (; at + 4 <= size; at += 4)
        difference |= read_u32((const unsigned char *)one + at) ^ read_u32((const unsigned char *)other + at);
    for (; at < size; at++)
        difference |= (unsigned char)(one[at] ^ other[at]);
    return !difference;
}

int ready_for(const LedgerState *ledger, const char *key, Py_ssize_t key_bytes)
{
    if (!ledger->writer_checked || !ledger->key_journaled || ledger->fenced)
        return 0;
    if (ledger->limbo && ledger->limbo != Py_None && ledger->limbo != Py_False)
        return 0;
    char *own;
    Py_ssize_t own_bytes;
    if (!ledger->master_key) {
        PyErr_SetString(PyExc_AttributeError, "master_key");
        return -1;
    }
    if (PyBytes_AsStringAndSize(ledger->master_key, &own, &own_bytes) < 0)
        return -1;
    return own_bytes == key_bytes && same_key(own, key, key_bytes);
}

static PyObject *method_ready_for(PyObject *self, PyObject *master_key)
{
    char *key;
    Py_ssize_t key_bytes;
    if (PyBytes_AsStringAndSize(master_key, &key, &key_bytes) < 0)
        return NULL;
    int ready = ready_for((LedgerState *)self, key, key_bytes);
    return ready < 0 ? NULL : PyBool_FromLong(ready);
}

static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    LedgerState *ledger = (LedgerState *)self;
    Py_CLEAR(ledger->limbo);
    Py_CLEAR(ledger->master_key);
    Py_CLEAR(ledger->max_lac);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {{"ready_for", method_ready_for, METH_O, NULL}, {NULL, NULL, 0, NULL}};

#define MEMBER(name, kind) {#name, kind, offsetof(LedgerState, name), 0, NULL}
static PyMemberDef members[] = {
    MEMBER(writer_checked, T_BOOL),  MEMBER(key_journaled, T_BOOL),   MEMBER(fenced, T_BOOL),
    MEMBER(limbo, T_OBJECT_EX),      MEMBER(master_key, T_OBJECT_EX), MEMBER(max_lac, T_OBJECT_EX),
    MEMBER(watched, T_BOOL),         MEMBER(highest_entry_id, T_LONGLONG), MEMBER(flushed_entry_id, T_LONGLONG),
    MEMBER(added_ns, T_LONGLONG),
    {NULL, 0, 0, 0, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods}, {Py_tp_members, members}, {0, NULL},
};

/* It holds only bytes and numbers, so it needs no cyclic GC support. */
PyType_Spec ledger_state_spec = {
    .name = "bkctl.native._loops.LedgerState",
    .basicsize = sizeof(LedgerState),
    .flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE,
    .slots = slots,
};
