/* Measures the latency of one request in a benchmark. Python version: bench/stopwatch.py. */

#include "loops.h"

#include <time.h>

static long long now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* `timed` holds the module, the arguments of time_response except the future, and the start time. */
static PyObject *done(PyObject *timed, PyObject *future)
{
    const Names *names = PyModule_GetState(PyTuple_GetItem(timed, 0));
    PyObject *finished = PyTuple_GetItem(timed, 1), *begin = PyTuple_GetItem(timed, 2);
    long long took_ns = now_ns() - PyLong_AsLongLong(PyTuple_GetItem(timed, 3));
    PyObject *error = PyObject_CallMethodObjArgs(future, names->exception, NULL);
    PyErr_Clear(); /* the future was cancelled */
    PyObject *result = error == Py_None ? PyLong_FromLongLong(took_ns) : Py_NewRef(future);
    int failed = !result || PyList_Append(finished, result) < 0;
    Py_XDECREF(error);
    Py_XDECREF(result);
    if (failed || PyList_Size(finished) > 1)
        return failed ? NULL : Py_NewRef(Py_None);
    return PyObject_CallNoArgs(begin);
}

static PyMethodDef done_definition = {"done", done, METH_O, NULL};

PyObject *time_response(PyObject *module, PyObject *arguments)
{
    const Names *names = PyModule_GetState(module);
    PyObject *future, *finished, *begin, *added = NULL;
    if (!PyArg_ParseTuple(arguments, "OO!O:time_response", &future, &PyList_Type, &finished, &begin))
        return NULL;
    PyObject *timed = Py_BuildValue("(OOOL)", module, finished, begin, now_ns());
    PyObject *callback = timed ? PyCFunction_New(&done_definition, timed) : NULL;
    if (callback)
        added = PyObject_CallMethodObjArgs(future, names->add_done_callback, callback, NULL);
    Py_XDECREF(timed);
    Py_XDECREF(callback);
    return added;
}
