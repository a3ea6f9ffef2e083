/* The steps of a fetch, which serves plain reads from entry logs. fetch_reads.c and located_fetch.c drive them. */

#ifndef BKCTL_FETCH_H
#define BKCTL_FETCH_H

#include "reads.h"

enum { NOT_INDEXED = -1, INVALID = -2 };
enum { ROUNDS = 2 }; /* the index has no sizes, so a second round reads the records that were larger than guessed */

typedef struct {
    Ids ids;
    int64_t location;     /* 0 before the lookup; NOT_INDEXED or INVALID */
    int64_t wanted_bytes; /* to read in the next round */
    int span;             /* that covers it in this round, or -1 */
    char verify, corrupt;
} Entry;

/* A range of a log, which starts at the size field before `location`. */
typedef struct {
    int64_t location, size;
    const unsigned char *bytes; /* the driver sets these two, and keeps the bytes until `finish_fetch` */
    int64_t available;
} Span;

typedef struct {
    ReadCache *cache;
    long long epoch, bytes_max;
    int64_t recent_bytes; /* a copy of the cache's, so that the rounds need no GIL */
    long long waited_ns;  /* for the disk; the driver sets this */
    int count, span_count;
    int sequential;
    Read reads[REQUESTS_MAX];
    int starts[REQUESTS_MAX + 1]; /* of each read's entries, which end with those that are read ahead */
    Entry entries[ENTRIES_MAX];
    const unsigned char *records[ENTRIES_MAX];
    Span spans[ENTRIES_MAX];
    Responses responses;
} Fetch;

static inline long long log_id_of(int64_t location)
{
    return location >> 32;
}

static inline long long offset_of(const Span *span)
{
    return (span->location & UINT32_MAX) - SIZE_BYTES;
}

/* Take the leading reads of `queued`, and list their entries with the cached locations. `exempt_ledgers` is
 * `CorruptionReports.unchecked_ledgers`. The caller must keep the cache alive, and free the result with PyMem_Free.
 * Return NULL on error. */
Fetch *new_fetch(PyObject *queued, int bytes_max, long long ahead_max, PyObject *cache, PyObject *exempt_ledgers);

/* These three need no GIL. A round plans the spans, reads them unless there are none, and finds the records. */
void plan_spans(Fetch *fetch);
void find_records(Fetch *fetch);
void verify_records(Fetch *fetch);

/* Cache the entries, and return the result of `EntryLoader.fetch` with a list of suspects, or NULL on error. */
PyObject *finish_fetch(Fetch *fetch);

#endif
