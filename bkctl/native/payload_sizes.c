/* Computes the total and the maximum size of payloads. Python version: formats/log_record.py. */

#include "loops.h"

PyObject *payload_sizes(PyObject *module, PyObject *payloads)
{
    (void)module;
    PyObject *items = PySequence_Fast(payloads, "payload_sizes: expected a sequence");
    if (!items)
        return NULL;
    int is_list = PyList_Check(items);
    Py_ssize_t total = 0, largest = 0;
    for (Py_ssize_t i = 0, count = PySequence_Size(items); i < count; i++) {
        PyObject *payload = is_list ? PyList_GetItem(items, i) : PyTuple_GetItem(items, i);
        if (!PyBytes_CheckExact(payload)) {
            Py_DECREF(items);
            return Py_NewRef(Py_None);
        }
        Py_ssize_t size = PyBytes_Size(payload);
        largest = size > largest ? size : largest;
        total += size;
    }
    Py_DECREF(items);
    return Py_BuildValue("(nn)", total, largest);
}
