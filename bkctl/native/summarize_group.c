/* Computes the fields of a group's commit record. Python version: formats/journal_commit.py. */

#include "loops.h"

enum { SECTOR_BYTES = 512, LENGTH_BYTES = 4 };

static void count_zero_sectors(GroupSummary *summary, const unsigned char *at, size_t size)
{
    static const unsigned char zeros[SECTOR_BYTES];
    while (size) {
        size_t rest = SECTOR_BYTES - summary->sector_bytes, step = size < rest ? size : rest;
        summary->sector_has_data = summary->sector_has_data || *at || memcmp(at, zeros, step);
        summary->sector_bytes += step;
        if (step == rest) {
            summary->zero_sectors += !summary->sector_has_data;
            summary->sector_bytes = summary->sector_has_data = 0;
        }
        at += step;
        size -= step;
    }
}

static void sum_ids(GroupSummary *summary, const unsigned char *at, size_t size)
{
    const size_t head_bytes = sizeof summary->head;
    uint64_t next = summary->skip_bytes, ids = summary->ids;
    while (next < size) {
        const unsigned char *head = at + next;
        size_t step = head_bytes - summary->head_bytes;
        if (summary->head_bytes || step > size - next) { /* the head spans several parts */
            step = step < size - next ? step : size - next;
            memcpy(summary->head + summary->head_bytes, head, step);
            summary->head_bytes = (summary->head_bytes + step) % head_bytes;
            head = summary->head;
        }
        next += step;
        if (summary->head_bytes)
            break;
        ids += (uint64_t)read_i64(head + LENGTH_BYTES) * COMMIT_MULTIPLIER + (uint64_t)read_i64(head + LENGTH_BYTES + 8);
        uint64_t record_bytes = LENGTH_BYTES + (uint64_t)read_u32(head);
        next += record_bytes > head_bytes ? record_bytes - head_bytes : 0;
    }
    summary->skip_bytes = next - size;
    summary->ids = ids;
}

void summarize_part(GroupSummary *summary, const unsigned char *at, size_t size, int has_records)
{
    count_zero_sectors(summary, at, size);
    if (has_records)
        sum_ids(summary, at, size);
}

PyObject *summarize_group(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *parts;
    const unsigned char *padding;
    Py_ssize_t padding_bytes;
    if (!PyArg_ParseTuple(arguments, "O!y#:summarize_group", &PyList_Type, &parts, &padding, &padding_bytes))
        return NULL;
    GroupSummary summary = {0};
    for (Py_ssize_t number = 0; number < PyList_Size(parts); number++) {
        Py_buffer view;
        if (PyObject_GetBuffer(PyList_GetItem(parts, number), &view, PyBUF_SIMPLE) < 0)
            return NULL;
        summarize_part(&summary, view.buf, (size_t)view.len, 1);
        PyBuffer_Release(&view);
    }
    summarize_part(&summary, padding, (size_t)padding_bytes, 0);
    return Py_BuildValue("IK", (unsigned)summary.zero_sectors, (unsigned long long)summary.ids);
}
