/* The journal's queue, which also performs group commits. See storage/journal/writer.py for its use.
 *
 * It has those methods of queue.SimpleQueue that the journal uses. In addition, `write_group` waits, writes and syncs
 * without the GIL, so the journal thread needs the GIL only once per group, after the sync. */

#include "loops.h"

#ifdef __linux__

#include "futex.h"

#include <errno.h>
#include <pthread.h>

enum { PARTS_MAX = 1000, FILLER_BYTES_MAX = 4096 + 128, COMMIT_BYTES = 36, NS_IN_S = 1000000000 };

/* One journal append, with the buffers of its parts. */
typedef struct Item {
    struct Item *next;
    PyObject *append;
    long long size_bytes;
    int plain; /* needs only a write and a sync */
    int count;
    Py_buffer parts[];
} Item;

typedef struct {
    PyObject ob_base;
    pthread_mutex_t lock; /* guards the items; its holder never waits for the GIL */
    Item *first, *last;
    uint32_t puts;
    int waiting; /* the journal thread may be waiting for `puts` to change */
} GroupQueue;

/* The arguments of `write_group`. */
typedef struct {
    int fd;
    long long position, end, bytes_max, alignment;
    const unsigned char *start; /* the first bytes of a filler */
    Py_ssize_t start_bytes, size_at;
    const unsigned char *commit_prefix;
    Py_ssize_t commit_prefix_bytes;
    unsigned long long salt;
} Target;

/* The group that `write_group` wrote. */
typedef struct {
    Item *last;
    struct iovec parts[PARTS_MAX + 1];
    int count;
    long long size_bytes, filler_bytes;
    unsigned char filler[FILLER_BYTES_MAX];
    int64_t began_ns, written_ns, synced_ns;
    int sync_errno;
} Group;

static void free_item(Item *item)
{
    while (item->count)
        PyBuffer_Release(&item->parts[--item->count]);
    Py_XDECREF(item->append);
    PyMem_Free(item);
}

/* Acquire the buffers of the parts. Return 0 on error. */
static int hold_parts(Item *item, PyObject *parts, Py_ssize_t count)
{
    for (; item->count < count; item->count++) {
        PyObject *part = PySequence_GetItem(parts, item->count);
        int failed = !part || PyObject_GetBuffer(part, &item->parts[item->count], PyBUF_SIMPLE) < 0;
        Py_XDECREF(part);
        if (failed)
            return 0;
    }
    return 1;
}

/* `append` is a tuple (parts, size in bytes, token, deferred, ...), or None. */
static Item *new_item(PyObject *append)
{
    PyObject *parts = NULL;
    Py_ssize_t count = 0;
    long long size_bytes = 0;
    int plain = 0;
    if (append != Py_None) {
        if (!PyTuple_Check(append) || PyTuple_Size(append) < 4) {
            PyErr_SetString(PyExc_TypeError, "put: expected a journal append");
            return NULL;
        }
        parts = PyTuple_GetItem(append, 0);
        size_bytes = PyLong_AsLongLong(PyTuple_GetItem(append, 1));
        plain = PyObject_Not(PyTuple_GetItem(append, 3));
        count = PySequence_Size(parts);
        if (PyErr_Occurred())
            return NULL;
        plain = plain && size_bytes > 0 && count <= PARTS_MAX;
    }
    Item *item = PyMem_Calloc(1, sizeof *item + (plain ? (size_t)count : 0) * sizeof *item->parts);
    if (!item) {
        PyErr_NoMemory();
        return NULL;
    }
    item->append = Py_NewRef(append);
    item->size_bytes = size_bytes;
    item->plain = plain;
    if (plain && !hold_parts(item, parts, count)) {
        free_item(item);
        return NULL;
    }
    return item;
}

/* Enqueue the linked items from `first` through `last`, and wake the journal thread. */
static void enqueue(GroupQueue *queue, Item *first, Item *last)
{
    pthread_mutex_lock(&queue->lock);
    if (queue->first)
        queue->last->next = first;
    else
        queue->first = first;
    queue->last = last;
    pthread_mutex_unlock(&queue->lock);
    __atomic_add_fetch(&queue->puts, 1, __ATOMIC_SEQ_CST);
    if (__atomic_load_n(&queue->waiting, __ATOMIC_SEQ_CST))
        futex_wake(&queue->puts);
}

static PyObject *put(PyObject *self, PyObject *append)
{
    Item *item = new_item(append);
    if (!item)
        return NULL;
    enqueue((GroupQueue *)self, item, item);
    return Py_NewRef(Py_None);
}

/* Enqueue a list of appends at once, so that the journal thread cannot start a group with only some of them. */
static PyObject *put_all(PyObject *self, PyObject *appends)
{
    if (!PyList_Check(appends)) {
        PyErr_SetString(PyExc_TypeError, "put_all: expected a list");
        return NULL;
    }
    Item *first = NULL, *last = NULL;
    for (Py_ssize_t number = 0; number < PyList_Size(appends); number++) {
        Item *item = new_item(PyList_GetItem(appends, number));
        if (!item)
            break;
        *(last ? &last->next : &first) = item;
        last = item;
    }
    if (first)
        enqueue((GroupQueue *)self, first, last);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static int is_empty(GroupQueue *queue)
{
    pthread_mutex_lock(&queue->lock);
    int empty = !queue->first;
    pthread_mutex_unlock(&queue->lock);
    return empty;
}

/* Wait for an item, for at most `timeout`, or indefinitely if it is NULL. */
static void wait_for_item(GroupQueue *queue, const struct timespec *timeout)
{
    if (!is_empty(queue))
        return;
    __atomic_store_n(&queue->waiting, 1, __ATOMIC_SEQ_CST);
    for (long failed = 0; !(failed && errno == ETIMEDOUT);) {
        uint32_t puts = __atomic_load_n(&queue->puts, __ATOMIC_SEQ_CST);
        if (!is_empty(queue))
            break;
        failed = futex_wait(&queue->puts, puts, timeout);
    }
    __atomic_store_n(&queue->waiting, 0, __ATOMIC_SEQ_CST);
}

/* Dequeue the items from the first one through `last`. */
static Item *take_until(GroupQueue *queue, Item *last)
{
    pthread_mutex_lock(&queue->lock);
    Item *first = queue->first;
    queue->first = last->next;
    last->next = NULL;
    pthread_mutex_unlock(&queue->lock);
    return first;
}

static PyObject *get(PyObject *self, PyObject *arguments, PyObject *keywords)
{
    static char *names[] = {"timeout", NULL};
    GroupQueue *queue = (GroupQueue *)self;
    PyObject *timeout = Py_None;
    if (!PyArg_ParseTupleAndKeywords(arguments, keywords, "|O:get", names, &timeout))
        return NULL;
    struct timespec limit = {0};
    if (timeout != Py_None) {
        double timeout_s = PyFloat_AsDouble(timeout);
        if (timeout_s == -1 && PyErr_Occurred())
            return NULL;
        limit.tv_sec = (time_t)timeout_s;
        limit.tv_nsec = (long)((timeout_s - (double)limit.tv_sec) * NS_IN_S);
    }
    Py_BEGIN_ALLOW_THREADS
    wait_for_item(queue, timeout == Py_None ? NULL : &limit);
    Py_END_ALLOW_THREADS
    if (!queue->first) { /* only this thread removes items */
        PyObject *module = PyImport_ImportModule("queue");
        PyObject *empty = module ? PyObject_GetAttrString(module, "Empty") : NULL;
        if (empty)
            PyErr_SetNone(empty);
        Py_XDECREF(empty);
        Py_XDECREF(module);
        return NULL;
    }
    Item *item = take_until(queue, queue->first);
    PyObject *append = Py_NewRef(item->append);
    free_item(item);
    return append;
}

static PyObject *empty(PyObject *self, PyObject *unused)
{
    (void)unused;
    return PyBool_FromLong(!((GroupQueue *)self)->first);
}

/* Add the next plain items to the group, up to its size limit. Return 0 if the first item is not plain. */
static int gather(GroupQueue *queue, const Target *target, Group *group)
{
    group->last = NULL;
    group->count = 0;
    group->size_bytes = group->filler_bytes = 0;
    pthread_mutex_lock(&queue->lock);
    for (Item *item = queue->first; item && item->plain; item = item->next) {
        if (group->size_bytes >= target->bytes_max || group->count + item->count > PARTS_MAX)
            break;
        for (int number = 0; number < item->count; number++)
            group->parts[group->count++] = (struct iovec){item->parts[number].buf, (size_t)item->parts[number].len};
        group->size_bytes += item->size_bytes;
        group->last = item;
    }
    pthread_mutex_unlock(&queue->lock);
    return group->last != NULL;
}

/* Write the commit record after `gap` bytes of padding, as formats/journal_commit.py does. All earlier groups are synced. */
static void add_commit(const Target *target, Group *group, long long gap)
{
    GroupSummary summary = {0};
    for (int number = 0; number < group->count; number++)
        summarize_part(&summary, group->parts[number].iov_base, group->parts[number].iov_len, 1);
    summarize_part(&summary, group->filler, (size_t)gap, 0);
    memcpy(group->filler + gap, target->commit_prefix, (size_t)target->commit_prefix_bytes);
    unsigned char *at = group->filler + gap + target->commit_prefix_bytes;
    uint64_t tag = target->salt + (uint64_t)(target->position + group->size_bytes + group->filler_bytes);
    write_i64(at, (int64_t)tag);
    write_i64(at + 8, target->position);
    write_u32(at + 16, summary.zero_sectors);
    write_i64(at + 20, (int64_t)summary.ids);
    write_i64(at + 28,
              (int64_t)(tag ^ ((uint64_t)target->position * COMMIT_MULTIPLIER + summary.zero_sectors + summary.ids)));
}

/* Extend the group to the alignment with padding and a commit record. Return 0 if the padding is too large. */
static int add_trailer(const Target *target, Group *group)
{
    if (!target->start_bytes)
        return 1;
    long long commit_bytes = target->commit_prefix_bytes + COMMIT_BYTES;
    long long over = (target->position + group->size_bytes + commit_bytes) % target->alignment;
    long long gap = over ? target->alignment - over : 0;
    if (gap && gap < target->start_bytes)
        gap += target->alignment;
    if (gap + commit_bytes > FILLER_BYTES_MAX)
        return 0;
    if (gap) {
        memset(group->filler, 0, (size_t)gap);
        memcpy(group->filler, target->start, (size_t)target->start_bytes);
        write_u32(group->filler + target->size_at, (uint32_t)(gap - target->size_at - 4));
    }
    group->filler_bytes = gap + commit_bytes;
    add_commit(target, group, gap);
    group->parts[group->count++] = (struct iovec){group->filler, (size_t)group->filler_bytes};
    return 1;
}

/* Return whether a group was written. It is durable if group->sync_errno is 0. */
static int write_next(GroupQueue *queue, const Target *target, Group *group)
{
    wait_for_item(queue, NULL);
    group->began_ns = monotonic_ns();
    if (!gather(queue, target, group) || !add_trailer(target, group)
        || target->position + group->size_bytes + group->filler_bytes > target->end)
        return 0;
    if (write_parts(target->fd, group->parts, group->count, target->position))
        return 0; /* the Python path writes these appends again, and reports the error */
    group->written_ns = monotonic_ns();
    group->sync_errno = fdatasync(target->fd) ? errno : 0;
    group->synced_ns = monotonic_ns();
    return 1;
}

/* Free the items, and return a list of their appends. */
static PyObject *appends_of(Item *item)
{
    PyObject *appends = PyList_New(0);
    while (item) {
        Item *next = item->next;
        if (appends && PyList_Append(appends, item->append) < 0)
            Py_CLEAR(appends);
        free_item(item);
        item = next;
    }
    return appends;
}

static PyObject *write_group(PyObject *self, PyObject *arguments)
{
    GroupQueue *queue = (GroupQueue *)self;
    Target target;
    if (!PyArg_ParseTuple(arguments, "iLLLLy#ny#K:write_group", &target.fd, &target.position, &target.end,
                          &target.bytes_max, &target.alignment, &target.start, &target.start_bytes, &target.size_at,
                          &target.commit_prefix, &target.commit_prefix_bytes, &target.salt))
        return NULL;
    if (target.alignment < 1 || (target.start_bytes && (target.size_at < 0 || target.size_at + 4 > target.start_bytes))
        || target.start_bytes > FILLER_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "write_group: invalid alignment or filler");
        return NULL;
    }
    Group *group = PyMem_Malloc(sizeof *group);
    if (!group)
        return PyErr_NoMemory();
    int written;
    Py_BEGIN_ALLOW_THREADS
    written = write_next(queue, &target, group);
    Py_END_ALLOW_THREADS
    PyObject *result = NULL;
    if (!written) {
        result = Py_NewRef(Py_None);
    } else {
        PyObject *appends = appends_of(take_until(queue, group->last));
        if (appends)
            result = Py_BuildValue("NLLLLLLi", appends, group->size_bytes, target.position,
                                   target.position + group->size_bytes + group->filler_bytes,
                                   (long long)group->began_ns, (long long)group->written_ns,
                                   (long long)group->synced_ns, group->sync_errno);
    }
    PyMem_Free(group);
    return result;
}

static int initialize(PyObject *self, PyObject *arguments, PyObject *keywords)
{
    GroupQueue *queue = (GroupQueue *)self;
    if (PyTuple_Size(arguments) || keywords) {
        PyErr_SetString(PyExc_TypeError, "GroupQueue() takes no arguments");
        return -1;
    }
    pthread_mutex_init(&queue->lock, NULL); /* cannot fail on Linux */
    return 0;
}

static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    GroupQueue *queue = (GroupQueue *)self;
    Py_XDECREF(appends_of(queue->first));
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"empty", empty, METH_NOARGS, NULL},
    {"get", (PyCFunction)(void (*)(void))get, METH_VARARGS | METH_KEYWORDS, NULL},
    {"put", put, METH_O, NULL},
    {"put_all", put_all, METH_O, NULL},
    {"write_group", write_group, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, (void *)deallocate}, {Py_tp_init, (void *)initialize}, {Py_tp_methods, methods}, {0, NULL},
};

/* It needs no cyclic GC support, because its journal drains it when it stops. */
PyType_Spec group_queue_spec = {
    .name = "bkctl.native._loops.GroupQueue",
    .basicsize = sizeof(GroupQueue),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = slots,
};

#endif
