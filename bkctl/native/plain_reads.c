/* Decodes plain reads, and encodes their responses. See wire/plain_v3.py and formats/request_v2.py. */

#include "protobuf.h"
#include "reads.h"

enum { LENGTH_BYTES = 4, V3_FIRST_BYTE = 0x0A };
enum { V2_READ = 0x02020000, V2_READ_BYTES = 24, V2_HEAD_BYTES = 28 };
enum { V2_BATCH = 0x02070000, V2_BATCH_BYTES = 44, V2_BATCH_HEAD_BYTES = 36 };
enum { STRIPED = 0x4000, V2_STRIPED_BYTES = 56 };

/* Parse the request between `at` and `end` into `key`. Return its header, after the size byte, or NULL. */
static const unsigned char *read_request(const unsigned char *at, const unsigned char *end, unsigned char *key)
{
    uint64_t txn_id, ledger_id, entry_id;
    if (!skip(&at, end, "\x0A", 1) || at == end)
        return NULL;
    const unsigned char *header = ++at;
    if (!skip(&at, end, "\x08\x03\x10\x01\x18", 5) || !read_varint(&at, end, &txn_id) || at - header != header[-1]
        || !skip(&at, end, "\xA2\x06", 2) || at == end || *at != end - at - 1)
        return NULL;
    at++;
    if (!skip(&at, end, "\x08", 1) || !read_varint(&at, end, &ledger_id) || !skip(&at, end, "\x10", 1)
        || !read_varint(&at, end, &entry_id) || at != end || (ledger_id | entry_id) > INT64_MAX)
        return NULL;
    write_i64(write_i64(key, (int64_t)ledger_id), (int64_t)entry_id);
    return header;
}

PyObject *plain_read(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer buffer;
    Py_ssize_t position, end;
    if (!PyArg_ParseTuple(arguments, "y*nn:plain_read", &buffer, &position, &end))
        return NULL;
    PyObject *result = NULL;
    if (position < 0 || end < position || end > buffer.len) {
        PyErr_SetString(PyExc_ValueError, "plain_read: outside the buffer");
    } else {
        const unsigned char *frame = (const unsigned char *)buffer.buf + position, *header = NULL;
        unsigned char key[IDS_BYTES];
        Py_ssize_t left = end - position - LENGTH_BYTES, length = 0;
        if (left >= 0 && read_u32(frame) <= (size_t)left) {
            length = (Py_ssize_t)read_u32(frame);
            header = read_request(frame + LENGTH_BYTES, frame + LENGTH_BYTES + length, key);
        }
        result = header ? Py_BuildValue("Ly#y#n", (long long)read_i64(key), key, (Py_ssize_t)IDS_BYTES, header,
                                        (Py_ssize_t)header[-1], position + LENGTH_BYTES + length)
                        : Py_NewRef(Py_None);
    }
    PyBuffer_Release(&buffer);
    return result;
}

/* Return whether this is a batch read, either of consecutive entries or with a valid pattern, which is then stored. */
static int decode_pattern(const unsigned char *body, int64_t frame_bytes, Read *read)
{
    if (frame_bytes != V2_STRIPED_BYTES)
        return frame_bytes == V2_BATCH_BYTES && read_u32(body) == V2_BATCH;
    read->period = read_u32(body + 40);
    read->mask = (uint64_t)read_i64(body + 44);
    return read_u32(body) == (V2_BATCH | STRIPED) && read->period > 0 && read->period <= PERIOD_MAX && (read->mask & 1)
           && read->mask >> (read->period - 1) <= 1;
}

Py_ssize_t decode_read(const unsigned char *frame, Py_ssize_t available, int version2, int batch_bytes_max, Read *read)
{
    int64_t size = available < LENGTH_BYTES ? INT64_MAX : LENGTH_BYTES + (int64_t)read_u32(frame);
    if (size > available || size > FRAME_BYTES_MAX)
        return 0;
    const unsigned char *body = frame + LENGTH_BYTES;
    unsigned char key[IDS_BYTES];
    *read = (Read){.count = 1, .mask = 1, .period = 1};
    if (version2 && size == V2_READ_BYTES && read_u32(body) == V2_READ) {
        read->first = read_ids(body + 4);
    } else if (version2 && decode_pattern(body, size, read)) {
        int64_t bytes_max = read_i64(body + 32) < batch_bytes_max ? read_i64(body + 32) : batch_bytes_max;
        read->first = read_ids(body + 4);
        read->count = (int32_t)read_u32(body + 28);
        read->bytes_max = bytes_max > V2_BATCH_HEAD_BYTES ? (int32_t)bytes_max - V2_BATCH_HEAD_BYTES : 0;
    } else if (!version2 && read_request(body, frame + size, key)) {
        read->first = read_ids(key);
    } else {
        return 0;
    }
    memcpy(read->frame, frame, (size_t)size);
    int valid_ids = read->first.ledger_id >= 0 && read->first.entry_id >= 0
                    && read->first.entry_id < INT64_MAX - ENTRIES_MAX * (int64_t)read->period;
    return valid_ids && read->count > 0 && read->count <= BATCH_ENTRIES_MAX ? (Py_ssize_t)size : 0;
}

static int is_version2(const Read *read)
{
    return read->frame[LENGTH_BYTES] != V3_FIRST_BYTE;
}

int is_batch(const Read *read)
{
    return (read_u32(read->frame + LENGTH_BYTES) | STRIPED) == (V2_BATCH | STRIPED);
}

int unpack_read(PyObject *packed, Read *read)
{
    Read queued;
    if (PyBytes_CheckExact(packed) && PyBytes_Size(packed) == sizeof queued) {
        memcpy(&queued, PyBytes_AsString(packed), sizeof queued);
        if (decode_read(queued.frame, FRAME_BYTES_MAX, is_version2(&queued), 0, read)) {
            read->lac = queued.lac;
            read->bytes_max = queued.bytes_max;
            return 0;
        }
    }
    PyErr_SetString(PyExc_ValueError, "fetch_reads: not a read from serve_reads");
    return -1;
}

int fitting_records(const Read *read, const unsigned char *const *records, int found, int64_t *size_bytes, int *complete)
{
    *size_bytes = *complete = 0;
    if (!found)
        return 0;
    *size_bytes = record_bytes(records[0]);
    /* As upstream, the size of the first entry limits the count, even if later entries are smaller. */
    int64_t wanted = read->bytes_max / *size_bytes < read->count ? read->bytes_max / *size_bytes : read->count;
    int count = 1;
    while (count < wanted && count < found && *size_bytes + record_bytes(records[count]) <= read->bytes_max)
        *size_bytes += record_bytes(records[count++]);
    *complete = count >= wanted || count < found;
    return count;
}

void clear_responses(Responses *responses)
{
    responses->count = responses->piece_count = responses->size_bytes = responses->entries = responses->entry_bytes = 0;
}

static void add_piece(Responses *responses, const unsigned char *start, int64_t size)
{
    responses->pieces[responses->piece_count].start = start;
    responses->pieces[responses->piece_count++].size = (size_t)size;
    responses->size_bytes += (Py_ssize_t)size;
}

static unsigned char *write_bytes(unsigned char *at, const void *bytes, Py_ssize_t count)
{
    memcpy(at, bytes, (size_t)count);
    return at + count;
}

/* Write what precedes the entry in a version 3 response, after the frame's length, and return its end. */
static unsigned char *write_v3_head(unsigned char *at, const Read *read, uint64_t entry_bytes, Py_ssize_t tail_bytes)
{
    unsigned char fields[ENVELOPE_BYTES_MAX], *end = write_bytes(fields, "\x08\x00\x10", 3); /* status; ledgerId */
    end = write_varint(end, (uint64_t)read->first.ledger_id);
    *end++ = 0x18; /* entryId */
    end = write_varint(end, (uint64_t)read->first.entry_id);
    *end++ = 0x22; /* body */
    end = write_varint(end, entry_bytes);
    const unsigned char *header = read->frame + LENGTH_BYTES; /* with its tag and size */
    at = write_bytes(write_bytes(at, header, 2 + header[1]), "\x10\x00\xA2\x06", 4); /* status; readResponse */
    at = write_varint(at, (uint64_t)(end - fields + tail_bytes) + entry_bytes);
    return write_bytes(at, fields, end - fields);
}

void add_response(Responses *responses, const Read *read, const unsigned char *const *records, int count)
{
    unsigned char *tail = responses->envelopes[responses->count++], *head = tail, *end;
    Py_ssize_t before = responses->size_bytes;
    int skipped = is_batch(read) ? 0 : SIZE_BYTES; /* only a batch has size fields */
    if (is_version2(read)) {
        /* The request's header, the result code, and the request's ids. */
        end = write_bytes(write_bytes(head + LENGTH_BYTES, read->frame + LENGTH_BYTES, 4), "\0\0\0\0", 4);
        end = write_bytes(end, read->frame + 8, (is_batch(read) ? V2_BATCH_HEAD_BYTES : V2_HEAD_BYTES) - (end - head));
    } else {
        tail[0] = 0x28; /* maxLAC */
        head = write_varint(tail + 1, (uint64_t)read->lac);
        end = write_v3_head(head + LENGTH_BYTES, read, read_u32(records[0]), head - tail);
    }
    add_piece(responses, head, end - head);
    for (int n = 0; n < count; n++)
        add_piece(responses, records[n] + skipped, record_bytes(records[n]) - skipped);
    add_piece(responses, tail, head - tail);
    write_u32(head, (uint32_t)(responses->size_bytes - before - LENGTH_BYTES));
    responses->entries += count;
    responses->entry_bytes += responses->size_bytes - before - (end - tail);
}

void copy_responses(const Responses *responses, char *to)
{
    for (Py_ssize_t n = 0; n < responses->piece_count; to += responses->pieces[n++].size)
        memcpy(to, responses->pieces[n].start, responses->pieces[n].size);
}
