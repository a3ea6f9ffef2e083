/* Finds a write cache's records in the journal, without the GIL. Python version: storage/journal/placements.py. */

#include "loops.h"

typedef struct {
    int64_t start, end, journal_id, offset;
} Placement;

/* Return the last placement that starts at or before `position`, or else the first one. */
static const Placement *find_placement(const Placement *placements, size_t count, int64_t position)
{
    for (size_t half; (half = count / 2) != 0; count -= half)
        placements += placements[half].start <= position ? half : 0;
    return placements;
}

/* Fill the two columns of `out`, and return whether the records may stay in the journal. */
static int locate(const Py_buffer *placements, const int64_t *positions, const int64_t *sizes, size_t count,
                  int64_t pieces_max, int64_t *out)
{
    const Placement *found = placements->buf;
    int64_t end = -1, pieces = 0;
    for (size_t n = 0; n < count; n++) {
        int64_t position = positions[n];
        if (position < found->start || position >= found->end)
            found = find_placement(placements->buf, (size_t)placements->len / sizeof *found, position);
        if ((found->start | found->offset | sizes[n]) < 0 || position < found->start || position > found->end
            || sizes[n] > found->end - position || position - found->start + sizes[n] > INT32_MAX - found->offset)
            return 0;
        int64_t offset = found->offset + (position - found->start);
        if (offset != end && ++pieces > pieces_max)
            return 0;
        end = offset + sizes[n];
        out[n] = found->journal_id;
        out[count + n] = offset;
    }
    return 1;
}

PyObject *journal_offsets(PyObject *module, PyObject *arguments)
{
    (void)module;
    Py_buffer placements, positions, sizes;
    long long pieces_max;
    PyObject *result = NULL;
    if (!PyArg_ParseTuple(arguments, "y*y*y*L:journal_offsets", &placements, &positions, &sizes, &pieces_max))
        return NULL;
    if (placements.itemsize != sizeof(int64_t) || positions.itemsize != sizeof(int64_t) || sizes.itemsize != sizeof(int64_t)
        || !placements.len || (size_t)placements.len % sizeof(Placement) || sizes.len != positions.len)
        PyErr_SetString(PyExc_ValueError, "journal_offsets: expected placements, and a size for each position");
    else
        result = PyBytes_FromStringAndSize(NULL, 2 * positions.len);
    if (result) {
        int64_t *out = (int64_t *)PyBytes_AsString(result);
        int may_stay;
        Py_BEGIN_ALLOW_THREADS
        may_stay = locate(&placements, positions.buf, sizes.buf, (size_t)positions.len / sizeof *out, pieces_max, out);
        Py_END_ALLOW_THREADS
        if (!may_stay) {
            Py_DECREF(result);
            result = Py_NewRef(Py_None);
        }
    }
    PyBuffer_Release(&placements);
    PyBuffer_Release(&positions);
    PyBuffer_Release(&sizes);
    return result;
}
