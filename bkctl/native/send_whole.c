/* Sends a short response from the journal thread. See server/journal_callbacks.py for its use. */

#include "loops.h"

#ifdef __linux__

#include <errno.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#define SIOCOUTQ TIOCOUTQ /* as in linux/sockios.h, which musl does not include */

/* Call `method` and return its integer result, or -1 on error. */
static long call_for_long(PyObject *method)
{
    PyObject *result = PyObject_CallNoArgs(method);
    if (!result)
        return -1;
    long number = PyLong_AsLong(result);
    Py_DECREF(result);
    return number;
}

/* Send a response on a transport's socket completely or not at all, and return whether it was sent.
 *
 * `fileno` and `unsent_bytes` are compiled methods of the socket and the transport, so no Python code runs and the GIL
 * is held until the send ends. No other thread can close the socket or queue part of another response meanwhile. */
PyObject *send_whole(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *fileno, *unsent_bytes;
    const char *response;
    Py_ssize_t size;
    int before = 0;
    if (!PyArg_ParseTuple(arguments, "OOy#:send_whole", &fileno, &unsent_bytes, &response, &size))
        return NULL;
    long unsent = call_for_long(unsent_bytes), fd = unsent ? -1 : call_for_long(fileno);
    if (PyErr_Occurred())
        return NULL;
    if (unsent || fd < 0 || ioctl((int)fd, SIOCOUTQ, &before) || before + size > SENT_MAX)
        return Py_NewRef(Py_False);
    ssize_t sent = send((int)fd, response, (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent > 0 && sent < size) /* the kernel is out of memory; nothing may follow the partial response */
        shutdown((int)fd, SHUT_RDWR);
    return PyBool_FromLong(sent > 0);
}

#endif
