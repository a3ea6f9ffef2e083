/* Finds the records of an entry log and verifies their CRCs. Python version: formats/record_scan.py. */

#include "loops.h"

#include <stdlib.h>

#if defined(__x86_64__) && defined(__GNUC__)
#include <nmmintrin.h>
#define CRC32C_TARGET [[gnu::target("sse4.2")]]
#define HAS_CRC32C_INSTRUCTION (__builtin_cpu_init(), __builtin_cpu_supports("sse4.2"))
#define CRC32C_WORD(crc, word) (uint32_t) _mm_crc32_u64(crc, word)
#elif defined(__ARM_FEATURE_CRC32) && defined(__AARCH64EL__)
#include <arm_acle.h>
#define CRC32C_TARGET
#define HAS_CRC32C_INSTRUCTION 1
#define CRC32C_WORD(crc, word) __crc32cd(crc, word)
#elif defined(__AARCH64EL__) && defined(__linux__) /* the instruction is optional in ARMv8.0 */
#include <sys/auxv.h>
#define CRC32C_TARGET
#define HAS_CRC32C_INSTRUCTION (getauxval(AT_HWCAP) & HWCAP_CRC32)
#define CRC32C_WORD(crc, word) crc32cx(crc, word)

/* This is assembly, because GCC and Clang disagree on how to enable the intrinsic for one function. */
static inline uint32_t crc32cx(uint32_t crc, uint64_t word)
{
    __asm__ volatile(".arch_extension crc\n\tcrc32cx %w0, %w0, %x1" : "+r"(crc) : "r"(word));
    return crc;
}
#endif

enum { SIZE_BYTES = 4, IDS_BYTES = 16, HEADER_BYTES = 32, CRC32C_BYTES = 4, CRC32_BYTES = 8 };
enum { RECORD_BYTES_MAX = (8 << 20) - 8192, RESERVED_ID_MIN = -0x20000, PADDING_BYTE = 0xF0 };
enum { HAS_CRC = 1, AFTER_GAP = 2 };
enum { TYPE_NONE, TYPE_CRC32, TYPE_CRC32C }; /* CRC_TYPES */
static const int64_t ENTRY_ID_MAX = INT64_C(1) << 48;

typedef uint32_t Table[8][256];
typedef struct {
    int64_t offset, size, ledger_id, entry_id, flags;
} Row;

static Table crc32_table, crc32c_table;
#ifdef CRC32C_WORD
enum { LANE_BYTES = 112 };
static int use_instruction;
static uint32_t skip_table[4][256]; /* advances each byte of a CRC32C register over LANE_BYTES of zeros */
#endif

static void fill_table(Table table, uint32_t polynomial)
{
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 64; bit++) {
            crc = crc & 1 ? crc >> 1 ^ polynomial : crc >> 1;
            table[bit / 8][byte] = crc;
        }
    }
}

/* Advance a CRC register, eight bytes at a time. */
static uint32_t by_table(Table table, uint32_t crc, const unsigned char *at, Py_ssize_t size)
{
    for (; size >= 8; at += 8, size -= 8)
        crc = table[7][at[0] ^ (crc & 255)] ^ table[6][at[1] ^ (crc >> 8 & 255)] ^ table[5][at[2] ^ (crc >> 16 & 255)]
              ^ table[4][at[3] ^ crc >> 24] ^ table[3][at[4]] ^ table[2][at[5]] ^ table[1][at[6]] ^ table[0][at[7]];
    for (; size > 0; at++, size--)
        crc = crc >> 8 ^ table[0][(crc ^ *at) & 255];
    return crc;
}

/* This runs when the library is loaded. Linking to pthread_once instead would require glibc 2.34. */
[[gnu::constructor]] static void initialize_crc(void)
{
    fill_table(crc32_table, 0xEDB88320);
    fill_table(crc32c_table, 0x82F63B78);
#ifdef CRC32C_WORD
    use_instruction = HAS_CRC32C_INSTRUCTION != 0;
    static const unsigned char zeros[LANE_BYTES];
    for (uint32_t n = 0; n < 4 * 256; n++)
        skip_table[n / 256][n % 256] = by_table(crc32c_table, n % 256 << n / 256 * 8, zeros, LANE_BYTES);
#endif
}

#ifdef CRC32C_WORD
static inline uint64_t word_at(const unsigned char *at)
{
    uint64_t word;
    memcpy(&word, at, sizeof word);
    return word;
}

static inline uint32_t skip_lane(uint32_t crc)
{
    return skip_table[0][crc & 255] ^ skip_table[1][crc >> 8 & 255] ^ skip_table[2][crc >> 16 & 255] ^ skip_table[3][crc >> 24];
}

/* The instruction has a latency of three cycles, so three lanes run at once. A CRC is linear, so they can be joined. */
CRC32C_TARGET static uint32_t by_instruction(uint32_t crc, const unsigned char *at, Py_ssize_t size)
{
    for (; size >= 3 * LANE_BYTES; at += 3 * LANE_BYTES, size -= 3 * LANE_BYTES) {
        uint32_t second = 0, third = 0;
        for (int n = 0; n < LANE_BYTES; n += 8) {
            crc = CRC32C_WORD(crc, word_at(at + n));
            second = CRC32C_WORD(second, word_at(at + LANE_BYTES + n));
            third = CRC32C_WORD(third, word_at(at + 2 * LANE_BYTES + n));
        }
        crc = skip_lane(skip_lane(crc) ^ second) ^ third;
    }
    for (; size >= 8; at += 8, size -= 8)
        crc = CRC32C_WORD(crc, word_at(at));
    return by_table(crc32c_table, crc, at, size);
}
#endif

static uint32_t advance_crc32c(uint32_t crc, const unsigned char *at, Py_ssize_t size)
{
#ifdef CRC32C_WORD
    if (use_instruction)
        return by_instruction(crc, at, size);
#endif
    return by_table(crc32c_table, crc, at, size);
}

int entry_matches_crc32(const unsigned char *entry, Py_ssize_t size)
{
    const Py_ssize_t offset = HEADER_BYTES + CRC32_BYTES;
    if (size < offset || read_u32(entry + HEADER_BYTES) != 0) /* a CRC32 is stored in 64 bits */
        return 0;
    uint32_t header = by_table(crc32_table, UINT32_MAX, entry, HEADER_BYTES);
    return (uint32_t)~by_table(crc32_table, header, entry + offset, size - offset) == read_u32(entry + offset - 4);
}

uint32_t entry_crc32c(const unsigned char *entry, Py_ssize_t size)
{
    const Py_ssize_t offset = HEADER_BYTES + CRC32C_BYTES;
    return ~advance_crc32c(advance_crc32c(UINT32_MAX, entry, HEADER_BYTES), entry + offset, size - offset);
}

int entry_matches_crc32c(const unsigned char *entry, Py_ssize_t size)
{
    return size >= HEADER_BYTES + CRC32C_BYTES && entry_crc32c(entry, size) == read_u32(entry + HEADER_BYTES);
}

int entry_matches_crc(const unsigned char *entry, Py_ssize_t size)
{
    return entry_matches_crc32(entry, size) || entry_matches_crc32c(entry, size);
}

PyObject *has_crc(PyObject *module, PyObject *entry)
{
    (void)module;
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(entry, &data, &size) < 0)
        return NULL;
    return PyBool_FromLong(entry_matches_crc((const unsigned char *)data, size));
}

PyObject *without_crc(PyObject *module, PyObject *entries)
{
    (void)module;
    PyObject *held = PySequence_Tuple(entries), *result = NULL;
    if (!held)
        return NULL;
    Py_ssize_t count = PyTuple_Size(held);
    struct {
        char *data;
        Py_ssize_t size;
        int matches;
    } *each = PyMem_Calloc((size_t)count + 1, sizeof *each);
    size_t size_bytes = 0;
    if (!each) {
        PyErr_NoMemory();
        goto done;
    }
    for (Py_ssize_t n = 0; n < count; n++) {
        if (PyBytes_AsStringAndSize(PyTuple_GetItem(held, n), &each[n].data, &each[n].size) < 0)
            goto done;
        size_bytes += (size_t)each[n].size;
    }
    PyThreadState *released = release_gil_for(size_bytes);
    for (Py_ssize_t n = 0; n < count; n++)
        each[n].matches = entry_matches_crc((const unsigned char *)each[n].data, each[n].size);
    regain_gil(released);
    result = PyList_New(0);
    for (Py_ssize_t n = 0; result && n < count; n++) {
        if (!each[n].matches && PyList_Append(result, PyTuple_GetItem(held, n)) < 0)
            Py_CLEAR(result);
    }
done:
    PyMem_Free(each);
    Py_DECREF(held);
    return result;
}

PyObject *match_crcs(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer data, offset_view, size_view;
    if (!PyArg_ParseTuple(arguments, "y*y*y*:match_crcs", &data, &offset_view, &size_view))
        return NULL;
    const int64_t *offsets = offset_view.buf, *sizes = size_view.buf;
    Py_ssize_t count = offset_view.len / (Py_ssize_t)sizeof *offsets, total;
    PyObject *result = NULL;
    if (offset_view.itemsize != sizeof *offsets || size_view.itemsize != sizeof *sizes || size_view.len != offset_view.len
        || !records_inside(&data, offsets, sizes, count, &total))
        PyErr_SetString(PyExc_ValueError, "match_crcs: outside the data");
    else
        result = PyBytes_FromStringAndSize(NULL, count);
    if (result) {
        char *types = PyBytes_AsString(result);
        PyThreadState *released = release_gil_for((size_t)total);
        for (Py_ssize_t n = 0; n < count; n++) {
            const unsigned char *entry = (const unsigned char *)data.buf + offsets[n];
            Py_ssize_t size = (Py_ssize_t)sizes[n];
            types[n] = entry_matches_crc32c(entry, size) ? TYPE_CRC32C : entry_matches_crc32(entry, size) ? TYPE_CRC32 : TYPE_NONE;
        }
        regain_gil(released);
    }
    PyBuffer_Release(&data);
    PyBuffer_Release(&offset_view);
    PyBuffer_Release(&size_view);
    return result;
}

/* Fill `rows`, advance `*position`, and return the number of rows. */
static Py_ssize_t scan(const unsigned char *data, Py_ssize_t end, long long after, long long *position, int *in_gap, Row *rows)
{
    Py_ssize_t count = 0;
    long long at = *position;
    while (end - at >= SIZE_BYTES + (after ? HEADER_BYTES : IDS_BYTES)) {
        const unsigned char *entry = data + at + SIZE_BYTES;
        int64_t size = read_u32(data + at), ledger_id = read_i64(entry), entry_id = read_i64(entry + 8);
        long long next = at + SIZE_BYTES + size;
        int fits = size >= IDS_BYTES && size <= RECORD_BYTES_MAX && next - end <= after;
        if (*in_gap && entry_id > ENTRY_ID_MAX) {
            at++;
        } else if (fits && entry_id < 0 && entry_id >= RESERVED_ID_MIN && ledger_id >= -1) {
            at = next;
        } else if (fits && size >= HEADER_BYTES && ledger_id >= 0 && entry_id >= 0 && read_i64(entry + 16) >= -1
                   && read_i64(entry + 16) <= entry_id && read_i64(entry + 24) >= 0) {
            if (next > end)
                break;
            int flags = (entry_matches_crc(entry, (Py_ssize_t)size) ? HAS_CRC : 0) | (*in_gap ? AFTER_GAP : 0);
            rows[count++] = (Row){at + SIZE_BYTES, size, ledger_id, entry_id, flags};
            *in_gap = 0;
            at = next;
        } else {
            *in_gap |= data[at++] != PADDING_BYTE;
        }
    }
    *position = at;
    return count;
}

PyObject *scan_records(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer data;
    long long position, after;
    int in_gap;
    if (!PyArg_ParseTuple(arguments, "y*LLp:scan_records", &data, &position, &after, &in_gap))
        return NULL;
    PyObject *result = NULL;
    Row *rows = malloc(((size_t)data.len / (SIZE_BYTES + HEADER_BYTES) + 1) * sizeof *rows);
    if (position < 0 || after < 0) {
        PyErr_SetString(PyExc_ValueError, "scan_records: a negative position or size");
    } else if (!rows) {
        PyErr_NoMemory();
    } else {
        Py_ssize_t count;
        PyThreadState *released = release_gil_for((size_t)data.len);
        count = scan(data.buf, data.len, after, &position, &in_gap, rows);
        regain_gil(released);
        result = Py_BuildValue("y#LN", (char *)rows, count * (Py_ssize_t)sizeof *rows, position, PyBool_FromLong(in_gap));
    }
    free(rows);
    PyBuffer_Release(&data);
    return result;
}
