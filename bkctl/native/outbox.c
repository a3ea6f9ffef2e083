/* Lets a journal thread send short responses on a connection's socket, without the GIL.
 *
 * The outbox's lock is held for each send. The event loop takes it to suspend the outbox before it writes to the
 * transport, and to close the outbox before the transport closes the descriptor. Responses therefore never interleave,
 * and never reach another socket. No holder of the lock blocks, or waits for the GIL. */

#include "outbox.h"

#ifdef __linux__

#include <pthread.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#define SIOCOUTQ TIOCOUTQ /* as in linux/sockios.h, which musl does not include */

enum { SENT_MAX = 16384 }; /* with at most this many bytes in flight, the kernel has buffer space for all of them */
enum { PEERS_MAX = 4 }; /* sending to this many is cheaper than waking the event loop */

typedef struct {
    PyObject ob_base;
    pthread_mutex_t lock;
    int fd, suspended; /* only the event loop changes these, under the lock */
    PyObject *unsent_bytes; /* a method of the transport; NULL once the outbox is closed */
    PyObject *latency;
} Outbox;

static void set_suspended(Outbox *outbox, int suspended)
{
    pthread_mutex_lock(&outbox->lock);
    outbox->suspended = suspended;
    pthread_mutex_unlock(&outbox->lock);
}

int resume_outbox(PyObject *self)
{
    Outbox *outbox = (Outbox *)self;
    if (!outbox->suspended || !outbox->unsent_bytes)
        return 0;
    PyObject *unsent = PyObject_CallNoArgs(outbox->unsent_bytes);
    int is_drained = unsent ? PyObject_Not(unsent) : -1;
    Py_XDECREF(unsent);
    if (is_drained > 0)
        set_suspended(outbox, 0);
    return is_drained < 0 ? -1 : 0;
}

/* Send the bytes completely or not at all, and return whether they are dealt with. */
static int send_whole(Outbox *outbox, const char *bytes, Py_ssize_t size)
{
    int in_flight = 0;
    ssize_t sent = 0;
    pthread_mutex_lock(&outbox->lock);
    if (!outbox->suspended && !ioctl(outbox->fd, SIOCOUTQ, &in_flight) && in_flight + size <= SENT_MAX)
        sent = send(outbox->fd, bytes, (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent > 0 && sent < size) /* the kernel is out of memory; nothing may follow the partial response */
        shutdown(outbox->fd, SHUT_RDWR);
    pthread_mutex_unlock(&outbox->lock);
    return sent > 0;
}

/* Send the responses of one outbox in one system call, and return whether they were sent. */
static int send_to(PyObject *outbox, Response *first, int64_t now_ns)
{
    char joined[SENT_MAX];
    Py_ssize_t size = 0;
    for (Response *each = first; each; each = each->next) {
        if (each->outbox != outbox)
            continue;
        if (each->size > SENT_MAX - size)
            return 0;
        memcpy(joined + size, each->bytes, (size_t)each->size);
        size += each->size;
    }
    if (!size || !send_whole((Outbox *)outbox, joined, size))
        return 0;
    for (Response *each = first; each; each = each->next) {
        if (each->outbox == outbox)
            each->sent_ns = now_ns;
    }
    return 1;
}

int send_responses(Response *first, int is_busy)
{
    PyObject *outboxes[PEERS_MAX];
    int count = 0, all_sent = 1;
    for (Response *each = first; each; each = each->next) {
        int number = 0;
        while (number < count && outboxes[number] != each->outbox)
            number++;
        if (number < count)
            continue;
        if (!each->outbox || count == (is_busy ? 1 : PEERS_MAX))
            return 0;
        outboxes[count++] = each->outbox;
    }
    int64_t now_ns = monotonic_ns();
    for (int number = 0; number < count; number++)
        all_sent &= send_to(outboxes[number], first, now_ns);
    return all_sent;
}

/* A token with responses is a tuple, which server/bookie.py describes as `AddResponses`. */
int find_response(const Names *names, PyObject *token, Response *response)
{
    if (!PyTuple_Check(token) || PyTuple_Size(token) != 4)
        return 0;
    PyObject *peer;
    if (!PyArg_ParseTuple(token, "Oy#LL", &peer, &response->bytes, &response->size, &response->received_ns,
                          &response->count))
        return -1;
    if (!(response->outbox = PyObject_GetAttr(peer, names->outbox)))
        return -1;
    if (Py_TYPE(response->outbox) != (PyTypeObject *)names->outbox_type)
        Py_CLEAR(response->outbox);
    return 0;
}

int finish_response(const Response *response, PyObject *token, PyObject *left)
{
    if (!response->sent_ns)
        return token == Py_None ? 0 : PyList_Append(left, token);
    long long latency_ns = response->sent_ns > response->received_ns ? response->sent_ns - response->received_ns : 0;
    return record_value(((Outbox *)response->outbox)->latency, (unsigned long long)latency_ns, (size_t)response->count);
}

/* This keeps the GIL, so that the statistics count a response before its client can ask for them. */
PyObject *respond_to_adds(PyObject *module, PyObject *arguments)
{
    PyObject *tokens;
    int is_busy, failed = 0;
    if (!PyArg_ParseTuple(arguments, "O!p:respond_to_adds", &PyList_Type, &tokens, &is_busy))
        return NULL;
    if (!(tokens = PyList_AsTuple(tokens)))
        return NULL;
    Py_ssize_t count = PyTuple_Size(tokens);
    Response *responses = PyMem_Calloc((size_t)count + 1, sizeof *responses);
    PyObject *left = responses ? PyList_New(0) : PyErr_NoMemory();
    for (Py_ssize_t number = 0; left && !failed && number < count; number++) {
        responses[number].next = number + 1 < count ? &responses[number + 1] : NULL;
        failed = find_response(PyModule_GetState(module), PyTuple_GetItem(tokens, number), &responses[number]);
    }
    if (left && !failed && count)
        send_responses(responses, is_busy);
    for (Py_ssize_t number = 0; left && number < count; number++) {
        failed = failed || finish_response(&responses[number], PyTuple_GetItem(tokens, number), left);
        Py_XDECREF(responses[number].outbox);
    }
    if (failed)
        Py_CLEAR(left);
    PyMem_Free(responses);
    Py_DECREF(tokens);
    return left;
}

static PyObject *method_send(PyObject *self, PyObject *response)
{
    char *bytes;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(response, &bytes, &size) < 0 || resume_outbox(self) < 0)
        return NULL;
    return PyBool_FromLong(size <= SENT_MAX && send_whole((Outbox *)self, bytes, size));
}

static PyObject *method_write(PyObject *self, PyObject *arguments)
{
    PyObject *write, *data;
    if (!PyArg_ParseTuple(arguments, "OO:write", &write, &data))
        return NULL;
    set_suspended((Outbox *)self, 1);
    PyObject *result = PyObject_CallFunctionObjArgs(write, data, NULL);
    if (result && resume_outbox(self) < 0)
        Py_CLEAR(result);
    return result;
}

static PyObject *method_close(PyObject *self, PyObject *unused)
{
    (void)unused;
    set_suspended((Outbox *)self, 1);
    Py_CLEAR(((Outbox *)self)->unsent_bytes);
    return Py_NewRef(Py_None);
}

static PyObject *new_outbox(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    const Names *names = PyType_GetModuleState(type);
    PyObject *unsent_bytes, *latency;
    int fd;
    if (!PyArg_ParseTuple(arguments, "iOO!:Outbox", &fd, &unsent_bytes, names->bucket_counts_type, &latency))
        return NULL;
    Outbox *outbox = (Outbox *)PyType_GenericAlloc(type, 0);
    if (!outbox)
        return NULL;
    pthread_mutex_init(&outbox->lock, NULL); /* cannot fail on Linux */
    outbox->fd = fd;
    outbox->unsent_bytes = Py_NewRef(unsent_bytes);
    outbox->latency = Py_NewRef(latency);
    return (PyObject *)outbox;
}

static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    Outbox *outbox = (Outbox *)self;
    pthread_mutex_destroy(&outbox->lock);
    Py_XDECREF(outbox->unsent_bytes);
    Py_DECREF(outbox->latency);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"close", method_close, METH_NOARGS, NULL},
    {"send", method_send, METH_O, NULL},
    {"write", method_write, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_new, (void *)new_outbox}, {Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods}, {0, NULL},
};

/* It needs no cyclic GC support, because `close` releases the transport. */
PyType_Spec outbox_spec = {
    .name = "bkctl.native._loops.Outbox",
    .basicsize = sizeof(Outbox),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = slots,
};

#endif
