/* The journal's queue, which also performs group commits. See storage/journal/writer.py for its use.
 *
 * It has those methods of queue.SimpleQueue that the journal uses. In addition, `write_groups` waits, writes, syncs and
 * responds without the GIL. It leaves the committed items in a list, whose bookkeeping `collect` does later. */

#include "outbox.h"

#ifdef __linux__

#include "futex.h"

#include <errno.h>
#include <pthread.h>
#include <stddef.h>

enum { PARTS_MAX = 1000, FILLER_BYTES_MAX = 4096 + 128, COMMIT_BYTES = 36, NS_IN_S = 1000000000 };
enum { UNCOLLECTED_NS_MAX = 20000000 }; /* `write_groups` returns after this time, or after a full group's bytes */

/* One journal append, with the buffers of its parts. */
typedef struct Item {
    struct Item *next;
    PyObject *append;
    long long size_bytes;
    int plain; /* needs only a write and a sync */
    int count;
    Response response; /* of its token */
    long long position; /* in the file, once it is committed */
    long long group_end, write_ns, sync_ns; /* set only in the last item of a committed group */
    Py_buffer parts[];
} Item;

typedef struct {
    PyObject ob_base;
    pthread_mutex_t lock; /* guards the items; its holder never waits for the GIL */
    Item *first, *last;
    uint32_t puts;
    int waiting; /* the journal thread may be waiting for `puts` to change */
    pthread_mutex_t committed_lock; /* guards the next two, and is held while their responses are sent */
    Item *first_committed, *last_committed;
    long long committed, committed_bytes; /* totals, which are accessed atomically */
} GroupQueue;

/* The arguments of `write_groups`. */
typedef struct {
    int fd;
    Py_buffer aligned; /* for direct I/O; otherwise its `buf` is NULL */
    long long groups;  /* committed so far */
    long long position, end, bytes_max, alignment;
    const unsigned char *start; /* the first bytes of a filler */
    Py_ssize_t start_bytes, size_at;
    const unsigned char *commit_prefix;
    Py_ssize_t commit_prefix_bytes;
    unsigned long long salt;
    int may_respond;
} Target;

/* The group that `write_next` wrote. */
typedef struct {
    Item *last;
    struct iovec parts[PARTS_MAX + 1];
    int count;
    long long size_bytes, filler_bytes;
    unsigned char filler[FILLER_BYTES_MAX];
    int64_t began_ns, written_ns, synced_ns;
    int write_errno, sync_errno;
} Group;

static void free_item(Item *item)
{
    while (item->count)
        PyBuffer_Release(&item->parts[--item->count]);
    Py_XDECREF(item->response.outbox);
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

/* `append` is a tuple (parts, size in bytes, token, deferred, placed), or None. */
static Item *new_item(PyObject *queue, PyObject *append)
{
    PyObject *parts = NULL;
    Py_ssize_t count = 0;
    long long size_bytes = 0;
    int plain = 0;
    if (append != Py_None) {
        if (!PyTuple_Check(append) || PyTuple_Size(append) < 5) {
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
    if (append == Py_None)
        return item;
    if ((plain && !hold_parts(item, parts, count))
        || find_response(PyType_GetModuleState(Py_TYPE(queue)), PyTuple_GetItem(append, 2), &item->response) < 0
        || (item->response.outbox && resume_outbox(item->response.outbox) < 0)) {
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
    Item *item = new_item(self, append);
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
        Item *item = new_item(self, PyList_GetItem(appends, number));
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
    if (is_empty(queue)) { /* only this thread removes items */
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
    return PyBool_FromLong(is_empty((GroupQueue *)self));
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

/* Replace the group's parts with one aligned copy. Return 0 if it is too large. */
static int join_parts(const Py_buffer *aligned, Group *group)
{
    size_t size = 0;
    for (int number = 0; number < group->count; number++) {
        const struct iovec *part = &group->parts[number];
        if (part->iov_len > (size_t)aligned->len - size)
            return 0;
        memcpy((char *)aligned->buf + size, part->iov_base, part->iov_len);
        size += part->iov_len;
    }
    group->parts[0] = (struct iovec){aligned->buf, size};
    group->count = 1;
    return 1;
}

/* Return whether a group was written. It is durable if group->sync_errno is 0. */
static int write_next(GroupQueue *queue, const Target *target, Group *group)
{
    group->began_ns = monotonic_ns();
    if (!gather(queue, target, group) || !add_trailer(target, group)
        || target->position + group->size_bytes + group->filler_bytes > target->end)
        return 0;
    bool is_direct = target->aligned.buf != NULL;
    if (is_direct && !join_parts(&target->aligned, group))
        return 0;
    if (is_direct) /* the write waits for the device, so it counts as a part of the sync */
        group->written_ns = monotonic_ns();
    if ((group->write_errno = write_parts(target->fd, group->parts, group->count, target->position)))
        return 0;
    if (!is_direct)
        group->written_ns = monotonic_ns();
    group->sync_errno = fdatasync(target->fd) ? errno : 0;
    group->synced_ns = monotonic_ns();
    return 1;
}

/* Move a durable group to the committed items, and try to send its responses. Return whether all were sent. */
static int commit(GroupQueue *queue, Target *target, const Group *group)
{
    Item *first = take_until(queue, group->last);
    Response *responses = NULL, **next = &responses;
    long long count = 0;
    for (Item *item = first; item; item = item->next, count++) {
        item->position = target->position;
        target->position += item->size_bytes;
        *next = &item->response;
        next = &item->response.next;
    }
    target->groups++;
    group->last->group_end = target->position += group->filler_bytes;
    group->last->write_ns = group->written_ns - group->began_ns;
    group->last->sync_ns = group->synced_ns - group->written_ns;
    int is_busy = !is_empty(queue);

    /* Once a response is sent, its item is in the totals, and in the next `collect`. */
    pthread_mutex_lock(&queue->committed_lock);
    *(queue->first_committed ? &queue->last_committed->next : &queue->first_committed) = first;
    queue->last_committed = group->last;
    __atomic_add_fetch(&queue->committed, count, __ATOMIC_SEQ_CST);
    __atomic_add_fetch(&queue->committed_bytes, group->size_bytes, __ATOMIC_SEQ_CST);
    int all_sent = target->may_respond && send_responses(responses, is_busy);
    pthread_mutex_unlock(&queue->committed_lock);
    return all_sent;
}

/* Commit groups until Python has work to do. Return 0 if the next group needs the Python path, or after a failure. */
static int commit_groups(GroupQueue *queue, Target *target, Group *group)
{
    wait_for_item(queue, NULL);
    int64_t until_ns = monotonic_ns() + UNCOLLECTED_NS_MAX;
    long long until_position = target->position + target->bytes_max;
    do {
        if (!write_next(queue, target, group) || group->sync_errno)
            return 0;
        if (!commit(queue, target, group) || target->position >= until_position || group->synced_ns >= until_ns)
            break;
        wait_for_item(queue, &(struct timespec){.tv_nsec = (long)(until_ns - group->synced_ns)});
    } while (!is_empty(queue));
    return 1;
}

static PyObject *write_groups(PyObject *self, PyObject *arguments)
{
    Target target = {0};
    PyObject *aligned;
    if (!PyArg_ParseTuple(arguments, "iOLLLLy#ny#Kp:write_groups", &target.fd, &aligned, &target.position, &target.end,
                          &target.bytes_max, &target.alignment, &target.start, &target.start_bytes, &target.size_at,
                          &target.commit_prefix, &target.commit_prefix_bytes, &target.salt, &target.may_respond))
        return NULL;
    if (target.alignment < 1 || (target.start_bytes && (target.size_at < 0 || target.size_at + 4 > target.start_bytes))
        || target.start_bytes > FILLER_BYTES_MAX) {
        PyErr_SetString(PyExc_ValueError, "write_groups: invalid alignment or filler");
        return NULL;
    }
    Group *group = PyMem_Malloc(sizeof *group);
    if (!group)
        return PyErr_NoMemory();
    if (aligned != Py_None && PyObject_GetBuffer(aligned, &target.aligned, PyBUF_WRITABLE) < 0) {
        PyMem_Free(group);
        return NULL;
    }
    group->write_errno = group->sync_errno = 0;
    int continues;
    Py_BEGIN_ALLOW_THREADS
    continues = commit_groups((GroupQueue *)self, &target, group);
    Py_END_ALLOW_THREADS
    PyObject *result = Py_BuildValue("LLNii", target.position, target.groups, PyBool_FromLong(continues),
                                     group->write_errno, group->sync_errno);
    PyBuffer_Release(&target.aligned);
    PyMem_Free(group);
    return result;
}

static void free_items(Item *item)
{
    for (Item *next; item; item = next) {
        next = item->next;
        free_item(item);
    }
}

/* Tell an append's `placed` callback where its records are. Return -1 on error. */
static int report_place(const Item *item, PyObject *journal_id)
{
    PyObject *placed = PyTuple_GetItem(item->append, 4);
    if (placed == Py_None)
        return 0;
    PyObject *position = PyLong_FromLongLong(item->position);
    PyObject *result = position ? PyObject_CallFunctionObjArgs(placed, journal_id, position, NULL) : NULL;
    Py_XDECREF(position);
    Py_XDECREF(result);
    return result ? 0 : -1;
}

static PyObject *collect(PyObject *self, PyObject *arguments)
{
    GroupQueue *queue = (GroupQueue *)self;
    const Names *names = PyType_GetModuleState(Py_TYPE(self));
    PyObject *journal_id, *writes, *syncs, *left;
    if (!PyArg_ParseTuple(arguments, "OO!O!O!:collect", &journal_id, names->bucket_counts_type, &writes,
                          names->bucket_counts_type, &syncs, &PyList_Type, &left))
        return NULL;
    pthread_mutex_lock(&queue->committed_lock);
    Item *first = queue->first_committed;
    queue->first_committed = NULL;
    pthread_mutex_unlock(&queue->committed_lock);
    long long groups = 0, size_bytes = 0, end = 0;
    int failed = 0;
    for (Item *item = first; item && !failed; item = item->next) {
        size_bytes += item->size_bytes;
        failed = report_place(item, journal_id) || finish_response(&item->response, PyTuple_GetItem(item->append, 2), left);
        if (item->group_end && !failed) {
            groups++;
            end = item->group_end;
            failed = record_value(writes, (unsigned long long)item->write_ns, 1)
                     || record_value(syncs, (unsigned long long)item->sync_ns, 1);
        }
    }
    free_items(first);
    return failed ? NULL : Py_BuildValue("LLL", groups, size_bytes, end);
}

/* Return the total at this offset of the queue. */
static PyObject *get_total(PyObject *self, void *offset)
{
    return PyLong_FromLongLong(__atomic_load_n((long long *)((char *)self + (size_t)offset), __ATOMIC_SEQ_CST));
}

static int initialize(PyObject *self, PyObject *arguments, PyObject *keywords)
{
    GroupQueue *queue = (GroupQueue *)self;
    if (PyTuple_Size(arguments) || keywords) {
        PyErr_SetString(PyExc_TypeError, "GroupQueue() takes no arguments");
        return -1;
    }
    pthread_mutex_init(&queue->lock, NULL); /* cannot fail on Linux */
    pthread_mutex_init(&queue->committed_lock, NULL);
    return 0;
}

static void deallocate(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    GroupQueue *queue = (GroupQueue *)self;
    free_items(queue->first);
    free_items(queue->first_committed);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef methods[] = {
    {"collect", collect, METH_VARARGS, NULL},
    {"empty", empty, METH_NOARGS, NULL},
    {"get", (PyCFunction)(void (*)(void))get, METH_VARARGS | METH_KEYWORDS, NULL},
    {"put", put, METH_O, NULL},
    {"put_all", put_all, METH_O, NULL},
    {"write_groups", write_groups, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

#define TOTAL(name) {#name, get_total, NULL, NULL, (void *)offsetof(GroupQueue, name)}
static PyGetSetDef properties[] = {TOTAL(committed), TOTAL(committed_bytes), {NULL, NULL, NULL, NULL, NULL}};

static PyType_Slot slots[] = {
    {Py_tp_dealloc, (void *)deallocate}, {Py_tp_init, (void *)initialize}, {Py_tp_methods, methods},
    {Py_tp_getset, properties},          {0, NULL},
};

/* It needs no cyclic GC support, because its journal drains it when it stops. */
PyType_Spec group_queue_spec = {
    .name = "bkctl.native._loops.GroupQueue",
    .basicsize = sizeof(GroupQueue),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = slots,
};

#endif
