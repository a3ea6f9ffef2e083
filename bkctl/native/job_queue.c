/* The queue of a DiskExecutor, whose threads run compiled jobs without the GIL. See storage/disk_executor.py.
 *
 * `put` and `get` are those of queue.SimpleQueue, except that `get` does not return a pair whose second item is a
 * compiled job. It runs that job, keeps the pair for `finished`, and makes `fileno` readable. */

#include "loops.h"

#ifdef __linux__

#include "futex.h"

#include <pthread.h>
#include <sys/socket.h>

typedef struct Node {
    struct Node *next;
    PyObject *item;
    CompiledJob *job; /* borrowed from `item`, or NULL */
} Node;

typedef struct {
    Node *first, *last;
} List;

typedef struct {
    PyObject ob_base;
    pthread_mutex_t lock; /* guards the following fields; its holder never waits for the GIL */
    List queued, finished;
    uint32_t puts;
    int waiting;    /* threads that may be waiting for `puts` to change */
    int sockets[2]; /* -1 until the first call of `fileno` */
} JobQueue;

static void append(List *list, Node *node)
{
    node->next = NULL;
    *(list->first ? &list->last->next : &list->first) = node;
    list->last = node;
}

/* Free a node, and return the reference to its item. */
static PyObject *unwrap(Node *node)
{
    PyObject *item = node->item;
    if (node->job)
        Py_CLEAR(node->job->files);
    PyMem_Free(node);
    return item;
}

static PyObject *put(PyObject *self, PyObject *item)
{
    JobQueue *queue = (JobQueue *)self;
    const Names *names = PyType_GetModuleState(Py_TYPE(self));
    PyObject *call = PyTuple_Check(item) && PyTuple_Size(item) == 2 ? PyTuple_GetItem(item, 1) : Py_None;
    CompiledJob *job = (PyObject *)Py_TYPE(call) == names->located_fetch_type ? (CompiledJob *)call : NULL;
    if (job && (job->state != JOB_NEW || queue->sockets[0] < 0))
        return PyErr_Format(PyExc_ValueError, "put: a compiled job is queued once, after a call of fileno");
    Node *node = PyMem_Malloc(sizeof *node);
    if (!node)
        return PyErr_NoMemory();
    *node = (Node){.item = Py_NewRef(item), .job = job};
    if (job)
        job->state = JOB_QUEUED;
    pthread_mutex_lock(&queue->lock);
    append(&queue->queued, node);
    queue->puts++;
    int waiting = queue->waiting;
    pthread_mutex_unlock(&queue->lock);
    if (waiting)
        futex_wake(&queue->puts);
    return Py_NewRef(Py_None);
}

static Node *wait_for_node(JobQueue *queue)
{
    pthread_mutex_lock(&queue->lock);
    while (!queue->queued.first) {
        uint32_t puts = queue->puts;
        queue->waiting++;
        pthread_mutex_unlock(&queue->lock);
        futex_wait(&queue->puts, puts, NULL);
        pthread_mutex_lock(&queue->lock);
        queue->waiting--;
    }
    Node *node = queue->queued.first;
    queue->queued.first = node->next;
    pthread_mutex_unlock(&queue->lock);
    return node;
}

static void run(JobQueue *queue, Node *node)
{
    CompiledJob *job = node->job;
    if (!__atomic_load_n(&job->withdrawn, __ATOMIC_ACQUIRE)) {
        __atomic_store_n(&job->state, JOB_RUNNING, __ATOMIC_RELEASE);
        job->run(job);
    }
    __atomic_store_n(&job->state, JOB_DONE, __ATOMIC_RELEASE);
    pthread_mutex_lock(&queue->lock);
    int first = !queue->finished.first;
    append(&queue->finished, node);
    pthread_mutex_unlock(&queue->lock);
    if (first) /* this fails only if the socket is full, and so is readable anyway */
        send(queue->sockets[1], "", 1, MSG_NOSIGNAL);
}

static PyObject *get(PyObject *self, PyObject *unused)
{
    (void)unused;
    Node *node;
    Py_BEGIN_ALLOW_THREADS
    while ((node = wait_for_node((JobQueue *)self))->job)
        run((JobQueue *)self, node);
    Py_END_ALLOW_THREADS
    return unwrap(node);
}

/* Return a list of the pairs whose compiled jobs have run or were withdrawn. */
static PyObject *finished(PyObject *self, PyObject *unused)
{
    (void)unused;
    JobQueue *queue = (JobQueue *)self;
    char signals[64];
    if (queue->sockets[0] >= 0) /* this comes first, so that a job that finishes meanwhile leaves its signal */
        recv(queue->sockets[0], signals, sizeof signals, 0);
    pthread_mutex_lock(&queue->lock);
    Node *next = queue->finished.first;
    queue->finished.first = NULL;
    pthread_mutex_unlock(&queue->lock);
    PyObject *items = PyList_New(0);
    for (Node *node; (node = next);) {
        next = node->next;
        PyObject *item = unwrap(node);
        if (items && PyList_Append(items, item) < 0)
            Py_CLEAR(items);
        Py_DECREF(item);
    }
    return items;
}

static PyObject *get_fileno(PyObject *self, PyObject *unused)
{
    (void)unused;
    JobQueue *queue = (JobQueue *)self;
    int sockets[2];
    if (queue->sockets[0] < 0) {
        if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, sockets))
            return PyErr_SetFromErrno(PyExc_OSError);
        memcpy(queue->sockets, sockets, sizeof sockets);
    }
    return PyLong_FromLong(queue->sockets[0]);
}

static PyObject *new_queue(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    (void)keywords;
    JobQueue *queue = PyArg_ParseTuple(arguments, ":JobQueue") ? (JobQueue *)PyType_GenericAlloc(type, 0) : NULL;
    if (queue) {
        pthread_mutex_init(&queue->lock, NULL); /* cannot fail on Linux */
        queue->sockets[0] = queue->sockets[1] = -1;
    }
    return (PyObject *)queue;
}

static void free_list(List *list)
{
    for (Node *node; (node = list->first);) {
        list->first = node->next;
        Py_DECREF(unwrap(node));
    }
}

/* No thread is in `get`, because it would hold a reference. */
static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    JobQueue *queue = (JobQueue *)self;
    free_list(&queue->queued);
    free_list(&queue->finished);
    for (int n = 0; n < 2 && queue->sockets[n] >= 0; n++)
        close(queue->sockets[n]);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"fileno", get_fileno, METH_NOARGS, NULL},
    {"finished", finished, METH_NOARGS, NULL},
    {"get", get, METH_NOARGS, NULL},
    {"put", put, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_new, (void *)new_queue}, {Py_tp_dealloc, (void *)deallocate}, {Py_tp_methods, methods}, {0, NULL},
};

/* It needs no cyclic GC support, because its executor drains it at shutdown. */
PyType_Spec job_queue_spec = {"bkctl.native._loops.JobQueue", sizeof(JobQueue), 0, Py_TPFLAGS_DEFAULT, slots};

#endif
