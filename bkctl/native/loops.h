/* Declarations that the compiled loops share. See __init__.py.
 *
 * "On error" means that the function has set a Python exception. */

#ifndef BKCTL_LOOPS_H
#define BKCTL_LOOPS_H

#define Py_LIMITED_API 0x030E0000 /* one build for CPython 3.14 and newer */
#include <Python.h>

#include <stddef.h>
#include <stdint.h>
#include <string.h>

#ifdef __linux__
#include <sys/uio.h>
#include <unistd.h>
#endif

enum { NEIGHBOURS = 66 }; /* consecutive ledger ids in one shard of a ShardedDict */

/* Attributes that the loops use, as interned strings. */
#define FOR_EACH_NAME(DO) \
    DO(_cancel_message) DO(_make_cancelled_error) DO(call_soon) DO(cancel) DO(cancelled) \
    DO(create_future) DO(done) DO(exception) DO(packing) DO(result) DO(run) DO(set_exception) DO(set_result) \
    DO(ack_quorum_size) DO(created_ms) DO(creator_token) DO(ctime_ms) DO(custom_metadata) DO(digest_type) DO(ensemble) \
    DO(ensemble_size) DO(first_entry_id) DO(format_version) DO(last_entry_id) DO(length) DO(password) DO(segments) \
    DO(state) DO(write_quorum_size) \
    DO(_being_deleted) DO(_deleted) DO(active) DO(fd) DO(flushing) DO(index) DO(last_entry) DO(ledgers) DO(parts) \
    DO(read_cache) DO(view) DO(write_cache_hits) DO(outbox) \
    DO(_appended_bytes) DO(_journals) DO(_put) DO(_queue) DO(_written_appends) DO(accepts_adds) DO(account) DO(adds) \
    DO(advanced) DO(appended) DO(backpressure) DO(by_ledger) DO(capacity) DO(coalescing) DO(coalescing_wait_ns) \
    DO(committed) DO(credit) DO(directories) DO(extend) DO(held_bytes) DO(journal_logs) DO(lac_waiters) \
    DO(low_usage_bytes) DO(moved_bytes) DO(now_ns) DO(overlapping_reads) DO(placements) DO(polled_fd) DO(process_read) \
    DO(read_only) DO(reads_left) DO(received_adds) DO(room) DO(size_bytes) DO(statistics) DO(storage) \
    DO(until_adjusted_bytes) DO(used) DO(uses_credit) DO(version2)

#define DECLARE(name) PyObject *name;
typedef struct {
    FOR_EACH_NAME(DECLARE)
    PyObject *copy_context_function, *outcome_type, *run_callbacks_function; /* of outcome.c */
    PyObject *acks_type, *adds_type, *path_type, *pending_type; /* of fast_path.c */
    PyObject *append_queue_type; /* of append_queue.c */
    PyObject *outbox_type; /* of outbox.c */
    PyObject *bucket_counts_type, *ledger_state_type, *located_fetch_type, *meter_type, *read_cache_type, *record_index_type;
} Names;
#undef DECLARE

/* A writer's counters, documented in quorum/fast_path.py. */
typedef struct {
    PyObject ob_base;
    char ordinary, watched;
    long long ledger_id, last_add_confirmed, length, lac_sent;
} AddCounts;

typedef struct {
    PyObject ob_base;
    long long last_pushed, _next_block, admitted, entries, bytes;
} PendingCounts;

typedef struct {
    PyObject ob_base;
    long long acked, ack_quorum_size, write_quorum_size;
} AckCounts;

typedef struct {
    PyObject ob_base;
    AddCounts *adds;
    PendingCounts *pending;
    AckCounts *acks;
    PyObject *index_of, *stored_below, *blocks, *new_block; /* a dict, a list, a dict, a tuple subclass */
} FastPath;

/* A client's counters, documented in client/statistics.py. */
typedef struct {
    PyObject ob_base;
    PyObject *latencies, *errors;
    long long count, bytes, pending, pending_bytes, submitted_ns;
} Meter;

/* Operations that began together. */
typedef struct {
    long long began_ns, count, bytes;
} Batch;

/* Implement BucketCounts.record. Return -1 on error. */
int record_value(PyObject *histogram, unsigned long long value_ns, size_t count);

/* Implement Meter.record. Return -1 on error. */
int record_batch(Meter *meter, Batch batch);

/* A ledger's state on a bookie, documented in native/ledger_state.py. */
typedef struct {
    PyObject ob_base;
    PyObject *limbo, *master_key, *max_lac;
    long long added_ns, flushed_entry_id, highest_entry_id;
    char fenced, key_journaled, watched, writer_checked;
} LedgerState;

/* Return whether the ledger accepts adds with this key without further checks, or -1 on error. */
int ready_for(const LedgerState *ledger, const char *key, Py_ssize_t key_bytes);

/* Store the position of an entry key's record in a RecordIndex. Return -1 on error. */
int index_record(PyObject *index, const unsigned char *key, Py_ssize_t position);

/* Do the same faster for a key that the index does not have. */
int index_new_record(PyObject *index, const unsigned char *key, Py_ssize_t position);

/* Return the position of an entry's record from a RecordIndex, or -1 if it has none. */
Py_ssize_t indexed_position(PyObject *index, int64_t ledger_id, int64_t entry_id);

/* Add the types of the writer's structs to the module. Return -1 on error. */
int add_counts(PyObject *module, Names *names);

/* Return whether this is a FastPath; if not, set an exception. */
int is_fast_path(const Names *names, PyObject *path);

/* Return the ensemble position that follows `index` in a write set. */
static inline Py_ssize_t next_index(Py_ssize_t index, Py_ssize_t ensemble_size)
{
    return index + 1 < ensemble_size ? index + 1 : 0;
}

/* Implement RoundRobinSchedule.stripe_count. */
static inline Py_ssize_t count_stripes(Py_ssize_t ensemble_size, long long write_quorum_size)
{
    return ensemble_size > write_quorum_size ? ensemble_size : 1;
}

/* Implement split_stripes for a bytes object. Return NULL on error. */
PyObject *stripes_of(PyObject *frames, long long first_entry_id, Py_ssize_t ensemble_size, long long write_quorum_size);

/* Implement add_few. Return the stripes, or NULL on error, in which case nothing was changed. */
PyObject *add_next(const Names *names, FastPath *path, PyObject *digester, PyObject *payloads);

/* Return a new outcome for the add of this entry, or NULL on error. See outcome.c. */
PyObject *outcome_of_entry(PyObject *module, PyObject *event_loop, long long entry_id, Batch add);

/* Return the `add` with which an entry's outcome was created. */
Batch batch_of(PyObject *outcome);

/* Resolve an entry's outcome as acknowledged, and append it to `waiting` if it has callbacks. Return -1 on error. */
int settle_entry(PyObject *outcome, PyObject *waiting);

/* Return the entry id of an entry's outcome. */
long long entry_of(PyObject *outcome);

/* Schedule the callbacks of these outcomes on the event loop. Return 0, or -1 on error. */
int run_soon(const Names *names, PyObject *event_loop, PyObject *waiting);

/* Release the GIL before copying or checksumming this many bytes, unless a hand-over would cost as much as the work. */
static inline PyThreadState *release_gil_for(size_t size_bytes)
{
    return size_bytes >= 256 << 10 ? PyEval_SaveThread() : NULL;
}

static inline void regain_gil(PyThreadState *released)
{
    if (released)
        PyEval_RestoreThread(released);
}

/* Let the allocator keep twice this much free memory, instead of returning it to the kernel. This needs the GIL. */
void raise_trim_threshold(size_t size);
enum { CLIENT_BATCHES_BYTES = 2 << 20 }; /* about what a client allocates and frees in one event loop iteration */

/* The wire and disk formats are big-endian and unaligned. */
static inline uint32_t read_u32(const unsigned char *at)
{
    return (uint32_t)at[0] << 24 | (uint32_t)at[1] << 16 | (uint32_t)at[2] << 8 | at[3];
}

static inline int64_t read_i64(const unsigned char *at)
{
    return (int64_t)((uint64_t)read_u32(at) << 32 | read_u32(at + 4));
}

static inline void write_u32(unsigned char *at, uint32_t value)
{
    at[0] = (unsigned char)(value >> 24);
    at[1] = (unsigned char)(value >> 16);
    at[2] = (unsigned char)(value >> 8);
    at[3] = (unsigned char)value;
}

/* Return the position after the value. */
static inline unsigned char *write_i64(unsigned char *at, int64_t value)
{
    write_u32(at, (uint32_t)((uint64_t)value >> 32));
    write_u32(at + 4, (uint32_t)value);
    return at + 8;
}

/* Write the digest of an entry's header and payload, in `size` bytes. Return 0, or -1 on error. */
int write_digest(PyObject *crc, const unsigned char *header, PyObject *payload, unsigned char *at, Py_ssize_t size);

/* Append `item`, stealing its reference. Return -1 if it is NULL, or on error. */
static inline int append_stolen(PyObject *list, PyObject *item)
{
    int result = item ? PyList_Append(list, item) : -1;
    Py_XDECREF(item);
    return result;
}

/* Return a 3-tuple, stealing the references. Return NULL if one of them is NULL, or on error. */
static inline PyObject *tuple_of(PyObject *first, PyObject *second, PyObject *third)
{
    PyObject *tuple = first && second && third ? PyTuple_Pack(3, first, second, third) : NULL;
    Py_XDECREF(first);
    Py_XDECREF(second);
    Py_XDECREF(third);
    return tuple;
}

/* Return a NamedTuple of these items, stealing their references. Return NULL if one is NULL, or on error.
 *
 * The items are copied from a plain tuple, because a tuple caches its hash, and only tuple.__new__ initializes that
 * field. */
static inline PyObject *named_tuple(PyTypeObject *type, Py_ssize_t count, PyObject *const *items)
{
    PyObject *tuple = PyTuple_New(count);
    for (Py_ssize_t i = 0; i < count; i++) {
        if (!items[i])
            Py_CLEAR(tuple);
        if (tuple)
            PyTuple_SetItem(tuple, i, items[i]);
        else
            Py_XDECREF(items[i]);
    }
    if (!tuple)
        return NULL;
    PyObject *arguments = PyTuple_Pack(1, tuple);
    Py_DECREF(tuple);
    tuple = arguments ? ((newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new))(type, arguments, NULL) : NULL;
    Py_XDECREF(arguments);
    return tuple;
}

/* Return the frames of these entries, and add their payload bytes to `*length`. Return NULL on error. */
PyObject *pack_frames(PyObject *crc, Py_ssize_t digest_bytes, PyObject *prefix, long long ledger_id, long long entry_id,
                      long long lac, long long *length, PyObject *payloads);

#define COMMIT_MULTIPLIER 0x9E3779B97F4A7C15u

/* The fields of a journal's commit record, and the state between two parts of its group. It starts as zeros. */
typedef struct {
    uint32_t zero_sectors;
    uint64_t ids;
    size_t sector_bytes, sector_has_data;
    uint64_t skip_bytes;    /* the rest of the current record */
    unsigned char head[20]; /* a record's length and ids */
    size_t head_bytes;
} GroupSummary;

void summarize_part(GroupSummary *summary, const unsigned char *at, size_t size, int has_records);

/* Return the CRC32C of an entry's header and payload. `size` includes the header and the digest. */
uint32_t entry_crc32c(const unsigned char *entry, Py_ssize_t size);

/* Return whether the entry has a valid CRC32, a valid CRC32C, or either. These do not need the GIL. */
int entry_matches_crc32(const unsigned char *entry, Py_ssize_t size);
int entry_matches_crc32c(const unsigned char *entry, Py_ssize_t size);
int entry_matches_crc(const unsigned char *entry, Py_ssize_t size);

/* Return whether all records are inside the arena, and set `total` to their size. */
int records_inside(const Py_buffer *arena, const int64_t *positions, const int64_t *sizes, Py_ssize_t count, Py_ssize_t *total);

extern PyType_Spec append_queue_spec, bucket_counts_spec, record_buffer_spec, ledger_state_spec, outcome_spec,
    meter_spec, read_cache_spec, record_index_spec;

PyObject *add_few(PyObject *module, PyObject *arguments);
PyObject *copy_records(PyObject *module, PyObject *records);
PyObject *count_records(PyObject *module, PyObject *records);
PyObject *decode_ledger(PyObject *module, PyObject *arguments);
long long disk_wait_ns(void); /* the total duration of this thread's calls of `read_at_once` that slept */
PyObject *fetch_reads(PyObject *module, PyObject *arguments);
PyObject *find_pattern(PyObject *module, PyObject *arguments);
PyObject *first_add(PyObject *module, PyObject *arguments);
PyObject *format_positions(PyObject *module, PyObject *positions);
PyObject *gather_records(PyObject *module, PyObject *arguments);
PyObject *has_crc(PyObject *module, PyObject *entry);
PyObject *journal_offsets(PyObject *module, PyObject *arguments);
PyObject *json_objects(PyObject *module, PyObject *arguments);
PyObject *json_value(PyObject *module, PyObject *arguments);
PyObject *match_crcs(PyObject *module, PyObject *arguments);
PyObject *merge_replicas(PyObject *module, PyObject *arguments);
PyObject *new_outcome(PyObject *module, PyObject *loop);
PyObject *note_flushed(PyObject *module, PyObject *arguments);
PyObject *flag_repeated(PyObject *module, PyObject *arguments);
PyObject *note_stored(PyObject *module, PyObject *arguments);
PyObject *open_checked(PyObject *module, PyObject *arguments);
PyObject *open_response(PyObject *module, PyObject *arguments);
PyObject *pack_batch(PyObject *module, PyObject *arguments);
PyObject *pack_checked(PyObject *module, PyObject *arguments);
PyObject *pack_records(PyObject *module, PyObject *arguments);
PyObject *payload_sizes(PyObject *module, PyObject *payloads);
PyObject *pick_records(PyObject *module, PyObject *arguments);
PyObject *plain_read(PyObject *module, PyObject *arguments);
PyObject *read_responses(PyObject *module, PyObject *arguments);
PyObject *request_reads(PyObject *module, PyObject *arguments);
PyObject *run_callbacks(PyObject *module, PyObject *waiting);
PyObject *scan_records(PyObject *module, PyObject *arguments);
PyObject *select_ids(PyObject *module, PyObject *arguments);
PyObject *serve_reads(PyObject *module, PyObject *arguments);
PyObject *settle_appends(PyObject *module, PyObject *arguments);
PyObject *settle_reads(PyObject *module, PyObject *arguments);
PyObject *settle_records(PyObject *module, PyObject *arguments);
PyObject *split_entries(PyObject *module, PyObject *arguments);
PyObject *split_records(PyObject *module, PyObject *arguments);
PyObject *cut_adds(PyObject *module, PyObject *arguments);
PyObject *split_stripes(PyObject *module, PyObject *arguments);
PyObject *stored_runs(PyObject *module, PyObject *arguments);
PyObject *summarize_group(PyObject *module, PyObject *arguments);
PyObject *take_add_run(PyObject *module, PyObject *arguments);
PyObject *unpack_batch(PyObject *module, PyObject *arguments);
PyObject *user_records(PyObject *module, PyObject *arguments);
PyObject *verify_batch(PyObject *module, PyObject *arguments);
PyObject *without_crc(PyObject *module, PyObject *entries);
#ifdef __linux__
extern PyType_Spec group_queue_spec, job_queue_spec, located_fetch_spec, outbox_spec;

/* The head of an object that a JobQueue runs without the GIL. `state` and `withdrawn` are accessed atomically. */
enum { JOB_NEW, JOB_QUEUED, JOB_RUNNING, JOB_DONE };
typedef struct CompiledJob {
    PyObject ob_base;
    void (*run)(struct CompiledJob *job);
    PyObject *files; /* keeps the job's descriptors open until the queue returns it */
    int state, withdrawn;
} CompiledJob;

/* A range of a file, of which `count` bytes were read before its end or `failure`, an errno. */
typedef struct {
    PyObject *found; /* owns `to`, or is NULL */
    char *to;
    Py_ssize_t size, count;
    long long offset;
    int fd, failure;
} Part;

/* Read the parts, which must start with a `count` and `failure` of 0. This does not need the GIL. */
void read_at_once(Part *parts, Py_ssize_t count);

/* The equivalent of Python's time.monotonic_ns(). */
int64_t monotonic_ns(void);

/* Write all parts, modifying `parts`. Return 0 or errno. */
int write_parts(int fd, struct iovec *parts, int count, off_t offset);

PyObject *prepare_fetch(PyObject *module, PyObject *arguments);
PyObject *read_parts(PyObject *module, PyObject *wanted);
PyObject *receive_adds(PyObject *module, PyObject *arguments);
PyObject *receive_buffer(PyObject *module, PyObject *arguments);
PyObject *respond_to_adds(PyObject *module, PyObject *arguments);
PyObject *write_sliced(PyObject *module, PyObject *arguments);
#endif

#endif
