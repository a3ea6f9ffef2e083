/* Declarations that the loops of the bookie's read path share. A record is `size 4 | entry`. */

#ifndef BKCTL_READS_H
#define BKCTL_READS_H

#include "loops.h"

enum { SIZE_BYTES = 4, IDS_BYTES = 16 };
enum { REQUESTS_MAX = 256, BATCH_ENTRIES_MAX = 1024, ENTRIES_MAX = 2048 }; /* for one call of a loop */
enum { SEQUENCES = 1024 };

typedef struct {
    int64_t ledger_id, entry_id;
} Ids;

static inline Ids read_ids(const unsigned char *key)
{
    return (Ids){read_i64(key), read_i64(key + 8)};
}

static inline int same_ids(Ids a, Ids b)
{
    return a.ledger_id == b.ledger_id && a.entry_id == b.entry_id;
}

static inline uint64_t hash_ids(Ids ids)
{
    uint64_t hash = ((uint64_t)ids.ledger_id * 0x9E3779B97F4A7C15u + (uint64_t)ids.entry_id) * 0xD6E8FEB86659FD93u;
    return hash ^ hash >> 32;
}

/* Return the first `size` bytes of an entry key, or NULL on error. */
static inline PyObject *new_key(Ids ids, Py_ssize_t size)
{
    unsigned char key[IDS_BYTES];
    write_i64(write_i64(key, ids.ledger_id), ids.entry_id);
    return PyBytes_FromStringAndSize((char *)key, size);
}

static inline int64_t least(int64_t a, int64_t b)
{
    return a < b ? a : b;
}

static inline int64_t record_bytes(const unsigned char *record)
{
    return SIZE_BYTES + (int64_t)read_u32(record);
}

/* Append an item to a list, stealing its reference. Return -1 if it is NULL, or on error. */
static inline int append_new(PyObject *list, PyObject *item)
{
    int result = item ? PyList_Append(list, item) : -1;
    Py_XDECREF(item);
    return result;
}

/* -- read_cache.c; every access needs the GIL ---------------------------------------------------------------- */

typedef struct {
    PyObject ob_base;
    long long capacity_bytes, used_bytes, hits, epoch, read_ahead;
    unsigned char *ring;
    uint64_t ring_bytes; /* the limit of the capacity; each lap of the ring uses only its first `capacity_bytes` */
    uint64_t head;       /* the bytes that were ever appended to the ring, or skipped at the end of a lap */
    int64_t step_bytes;  /* by which the capacity grows */
    int64_t demand;      /* for growth, in bytes; see `add_demand` */
    uint64_t *slots;
    struct Chunk *chunks;
    unsigned char *fetched; /* a bit for the hash of each entry that was fetched recently */
    size_t slot_sets, split, chunk_sets, fetched_bytes, fetched_count;
    uint32_t clock, sequential_fetches;
    int64_t recent_bytes;          /* about the largest of the records that were fetched last */
    uint64_t sequences[SEQUENCES]; /* hashes of the ids that sequential readers would fetch next; see `matches_of` */
    char in_sequence[SEQUENCES];   /* by the hash of a ledger, whether its last fetched read continued a sequence */
} ReadCache;

/* Return the entry's record, which is valid until the GIL is released or Python code runs, or NULL. */
const unsigned char *cached_record(const ReadCache *cache, Ids ids);
void prefetch_records(const ReadCache *cache, const Ids *ids, int count);
void prefetch_admission(const ReadCache *cache, Ids ids, int is_requested);

/* Why an entry is cached. The value is the weight of its size in the demand for growth. */
typedef enum { STREAMED = -1, LIKELY_REPEATED = 0, REPEATED = 1 } Admission;

void cache_entry(ReadCache *cache, const unsigned char *entry, int64_t entry_bytes, Admission admission);

/* Return whether recent random reads were repeated, and a part of the cache's normal size is still unused. */
int admits_first_fetches(const ReadCache *cache);

/* Note that an entry was fetched, and return whether it probably was before. */
int is_fetched_again(ReadCache *cache, Ids ids, int64_t entry_bytes);

/* Return the entry's location, or 0, which does not mean that the entry is missing. */
int64_t cached_location(ReadCache *cache, Ids ids);
void cache_location(ReadCache *cache, Ids ids, int64_t location);

/* -- plain_reads.c ------------------------------------------------------------------------------------------- */

enum { FRAME_BYTES_MAX = 56, ENVELOPE_BYTES_MAX = 96, PERIOD_MAX = 64 };

/* A decoded plain read. Python queues these structs as bytes, and plain_reads.py unpacks `first` and `count`. */
typedef struct {
    unsigned char frame[FRAME_BYTES_MAX];
    Ids first;
    int64_t lac;              /* for version 3 */
    int32_t count, bytes_max; /* limits for the records; the first one may be larger */
    uint64_t mask, period;    /* an IdPattern of formats/entry_batch.py */
} Read;

static_assert(offsetof(Read, first) == 56 && offsetof(Read, count) == 80, "update plain_reads._ids_of");

/* Iterates over the entries that a read selects. */
typedef struct {
    Ids period_start;
    uint64_t unvisited; /* the rest of the mask in this period */
} IdCursor;

static inline IdCursor ids_of(const Read *read)
{
    return (IdCursor){read->first, read->mask};
}

static inline Ids next_ids(const Read *read, IdCursor *cursor)
{
    if (!cursor->unvisited) {
        cursor->period_start.entry_id += (int64_t)read->period;
        cursor->unvisited = read->mask;
    }
    Ids ids = {read->first.ledger_id, cursor->period_start.entry_id + __builtin_ctzll(cursor->unvisited)};
    cursor->unvisited &= cursor->unvisited - 1;
    return ids;
}

/* Response frames, as pieces that refer to the records. */
typedef struct {
    Py_ssize_t count, piece_count, size_bytes;
    Py_ssize_t entries, entry_bytes; /* for the statistics */
    struct {
        const unsigned char *start;
        size_t size;
    } pieces[ENTRIES_MAX + 2 * REQUESTS_MAX];
    unsigned char envelopes[REQUESTS_MAX][ENVELOPE_BYTES_MAX];
} Responses;

/* Decode the frame at the start of `available` bytes. Return its size, or 0 if it is not a complete plain read. */
Py_ssize_t decode_read(const unsigned char *frame, Py_ssize_t available, int version2, int batch_bytes_max, Read *read);
int is_batch(const Read *read);

/* Return a read as the bytes that Python queues, or NULL on error. */
static inline PyObject *pack_read(const Read *read)
{
    return PyBytes_FromStringAndSize((const char *)read, sizeof *read);
}

/* Restore a read that Python has queued. Return -1 on error. */
int unpack_read(PyObject *packed, Read *read);

/* Return how many of the `found` leading records belong in the response, and set `size_bytes` to their size.
 * `complete` is set if a further record would not belong in it. */
int fitting_records(const Read *read, const unsigned char *const *records, int found, int64_t *size_bytes, int *complete);

void clear_responses(Responses *responses);
void add_response(Responses *responses, const Read *read, const unsigned char *const *records, int count);
void copy_responses(const Responses *responses, char *to);

#endif
