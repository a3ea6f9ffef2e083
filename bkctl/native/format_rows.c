/* Formats rows as JSON, and the positions of records as text.
 * Python versions: cli/compact_json.py and formats/dlsn.py. */

#include "loops.h"

#include <math.h>

enum { INTEGER_CHARS_MAX = 20, ESCAPE_CHARS = 6 };
enum { DEPTH_MAX = 32 }; /* `encode` formats deeper values, and detects circular ones */
enum { UNSUPPORTED = 1 }; /* the result for a value that `encode` must format */

typedef struct {
    char *start;
    size_t size, capacity;
} Text;

typedef struct {
    PyObject *key, *values; /* borrowed */
    int is_optional;
} Column;

/* Return the end of the text, after which there is space for `more` bytes, or NULL on error. */
static char *reserve(Text *text, size_t more)
{
    if (!text->start || more > text->capacity - text->size) {
        size_t capacity = 2 * (text->size + more) + 256;
        char *start = more < SIZE_MAX / 8 ? PyMem_Realloc(text->start, capacity) : NULL;
        if (!start) {
            PyErr_NoMemory();
            return NULL;
        }
        text->start = start;
        text->capacity = capacity;
    }
    return text->start + text->size;
}

/* This and the other functions that append return -1 on error. */
static inline int append(Text *text, const char *bytes, size_t size)
{
    char *at = reserve(text, size);
    if (!at)
        return -1;
    memcpy(at, bytes, size);
    text->size += size;
    return 0;
}

/* Write the number in decimal so that it ends before `end`, and return its start. */
static char *write_decimal(char *end, long long number)
{
    unsigned long long rest = number < 0 ? 0 - (unsigned long long)number : (unsigned long long)number;
    do
        *--end = (char)('0' + rest % 10);
    while (rest /= 10);
    if (number < 0)
        *--end = '-';
    return end;
}

static char *write_escape(char *at, uint32_t unit)
{
    *at++ = '\\';
    *at++ = 'u';
    for (int shift = 12; shift >= 0; shift -= 4)
        *at++ = "0123456789abcdef"[unit >> shift & 15];
    return at;
}

static inline int needs_escape(unsigned char byte)
{
    return (byte < ' ') | (byte > '~') | (byte == '"') | (byte == '\\');
}

/* Return whether any of eight bytes needs an escape. Each term sets a byte's high bit if the word has such a byte. */
static inline int any_needs_escape(const unsigned char *bytes)
{
    const uint64_t ones = 0x0101010101010101u;
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    uint64_t above = word | (word + ones), below = word - ones * ' ';
    uint64_t quote = (word ^ ones * '"') - ones, backslash = (word ^ ones * '\\') - ones;
    return ((above | below | quote | backslash) & ones << 7) != 0;
}

/* Append valid UTF-8 as a JSON string of ASCII characters. */
static int append_string(Text *text, const unsigned char *from, size_t size)
{
    static const char short_escapes[128] = {
        ['"'] = '"', ['\\'] = '\\', ['\b'] = 'b', ['\f'] = 'f', ['\n'] = 'n', ['\r'] = 'r', ['\t'] = 't',
    };
    const unsigned char *end = from + size;
    char *at = reserve(text, size < SIZE_MAX / 8 ? ESCAPE_CHARS * size + 2 : SIZE_MAX);
    if (!at)
        return -1;
    *at++ = '"';
    while (from < end) {
        for (; end - from >= 8 && !any_needs_escape(from); from += 8, at += 8)
            memcpy(at, from, 8);
        while (from < end && !needs_escape(*from))
            *at++ = (char)*from++;
        if (from == end)
            break;
        uint32_t code = *from++;
        if (code < 0x80 && short_escapes[code]) {
            *at++ = '\\';
            *at++ = short_escapes[code];
            continue;
        }
        if (code >= 0x80) {
            int following = code >= 0xF0 ? 3 : code >= 0xE0 ? 2 : 1;
            for (code &= 0x3Fu >> following; following > 0; following--)
                code = code << 6 | (*from++ & 0x3Fu);
        }
        if (code > 0xFFFF) { /* a surrogate pair */
            at = write_escape(at, 0xD800 | (code - 0x10000) >> 10);
            code = 0xDC00 | (code & 0x3FF);
        }
        at = write_escape(at, code);
    }
    *at++ = '"';
    text->size = (size_t)(at - text->start);
    return 0;
}

/* Append a str, and release it. It is NULL if the caller has failed. */
static int append_owned(Text *text, PyObject *string)
{
    Py_ssize_t size;
    const char *bytes = string ? PyUnicode_AsUTF8AndSize(string, &size) : NULL;
    int result = bytes ? append(text, bytes, (size_t)size) : -1;
    Py_XDECREF(string);
    return result;
}

static int append_value(Text *text, PyObject *value, PyObject *encode, int depth);

static int append_member(Text *text, PyObject *key, PyObject *value, PyObject *encode, int depth)
{
    Py_INCREF(value); /* `encode` could remove it from its container */
    int failed = append_value(text, key, encode, depth) < 0 || append(text, ":", 1) < 0
                 || append_value(text, value, encode, depth) < 0;
    Py_DECREF(value);
    return failed ? -1 : 0;
}

static int append_dict(Text *text, PyObject *dict, PyObject *encode, int depth)
{
    PyObject *key, *value;
    if (append(text, "{", 1) < 0)
        return -1;
    size_t start = text->size;
    for (Py_ssize_t position = 0; PyDict_Next(dict, &position, &key, &value);) {
        if (Py_TYPE(key) != &PyUnicode_Type)
            return UNSUPPORTED;
        if ((text->size > start && append(text, ",", 1) < 0) || append_member(text, key, value, encode, depth) < 0)
            return -1;
    }
    return append(text, "}", 1);
}

static int append_list(Text *text, PyObject *list, PyObject *encode, int depth)
{
    if (append(text, "[", 1) < 0)
        return -1;
    for (Py_ssize_t i = 0; i < PyList_Size(list); i++)
        if ((i > 0 && append(text, ",", 1) < 0) || append_value(text, PyList_GetItem(list, i), encode, depth) < 0)
            return -1;
    return append(text, "]", 1);
}

/* Append a value of one of the common types. After the result UNSUPPORTED, the text may end in a part of it. */
static int append_common(Text *text, PyObject *value, PyObject *encode, int depth)
{
    PyTypeObject *type = Py_TYPE(value);
    if (type == &PyUnicode_Type) {
        Py_ssize_t size;
        const char *bytes = PyUnicode_AsUTF8AndSize(value, &size);
        if (bytes)
            return append_string(text, (const unsigned char *)bytes, (size_t)size);
        PyErr_Clear(); /* it has a surrogate */
        return UNSUPPORTED;
    }
    if (type == &PyLong_Type) {
        int overflow;
        long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
        char digits[INTEGER_CHARS_MAX], *end = digits + sizeof digits, *start = write_decimal(end, number);
        return overflow ? UNSUPPORTED : append(text, start, (size_t)(end - start));
    }
    if (value == Py_None)
        return append(text, "null", 4);
    if (type == &PyBool_Type)
        return value == Py_False ? append(text, "false", 5) : append(text, "true", 4);
    if (type == &PyFloat_Type && isfinite(PyFloat_AsDouble(value)))
        return append_owned(text, PyObject_Repr(value));
    if (type == &PyDict_Type && depth < DEPTH_MAX)
        return append_dict(text, value, encode, depth + 1);
    if (type == &PyList_Type && depth < DEPTH_MAX)
        return append_list(text, value, encode, depth + 1);
    return UNSUPPORTED;
}

static int append_value(Text *text, PyObject *value, PyObject *encode, int depth)
{
    size_t start = text->size;
    Py_INCREF(value); /* `encode` could remove it from its container */
    int result = append_common(text, value, encode, depth);
    if (result == UNSUPPORTED) {
        text->size = start;
        result = append_owned(text, PyObject_CallFunctionObjArgs(encode, value, NULL));
    }
    Py_DECREF(value);
    return result;
}

/* Free the text, and return it as a str if it is complete, and otherwise NULL. */
static PyObject *finish(Text *text, int is_complete)
{
    const char *start = text->start ? text->start : "";
    PyObject *result = is_complete ? PyUnicode_FromStringAndSize(start, (Py_ssize_t)text->size) : NULL;
    PyMem_Free(text->start);
    return result;
}

PyObject *json_value(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *value, *encode;
    if (!PyArg_ParseTuple(arguments, "OO:json_value", &value, &encode))
        return NULL;
    Text text = {NULL, 0, 0};
    return finish(&text, append_value(&text, value, encode, 0) == 0);
}

static int append_object(Text *text, const Column *columns, Py_ssize_t width, Py_ssize_t row, PyObject *encode)
{
    if (append(text, "{", 1) < 0)
        return -1;
    size_t start = text->size;
    for (const Column *column = columns; column < columns + width; column++) {
        PyObject *value = PyList_GetItem(column->values, row);
        if (!value)
            return -1;
        if (value == Py_None && column->is_optional)
            continue;
        if ((text->size > start && append(text, ",", 1) < 0)
            || append_member(text, column->key, value, encode, 1) < 0)
            return -1;
    }
    return append(text, "}", 1);
}

/* Fill in the columns from their tuples, and return the number of rows, or -1 on error. */
static Py_ssize_t parse_columns(PyObject *tuples, Column *columns, Py_ssize_t width)
{
    Py_ssize_t count = 0;
    for (Py_ssize_t i = 0; i < width; i++) {
        Column *column = &columns[i];
        PyObject *tuple = PyTuple_GetItem(tuples, i);
        if (!PyTuple_Check(tuple)) {
            PyErr_SetString(PyExc_TypeError, "json_objects: a column must be a tuple");
            return -1;
        }
        if (!PyArg_ParseTuple(tuple, "UO!p:json_objects", &column->key, &PyList_Type, &column->values,
                              &column->is_optional))
            return -1;
        if (i > 0 && PyList_Size(column->values) != count) {
            PyErr_SetString(PyExc_ValueError, "json_objects: the columns differ in length");
            return -1;
        }
        count = PyList_Size(column->values);
    }
    return count;
}

PyObject *json_objects(PyObject *module, PyObject *arguments)
{
    (void)module;
    PyObject *tuples, *encode;
    const char *separator;
    Py_ssize_t separator_bytes;
    if (!PyArg_ParseTuple(arguments, "O!s#O:json_objects", &PyTuple_Type, &tuples, &separator, &separator_bytes,
                          &encode))
        return NULL;
    Py_ssize_t width = PyTuple_Size(tuples);
    Column *columns = PyMem_Malloc((size_t)width * sizeof(Column));
    if (!columns)
        return PyErr_NoMemory();
    Text text = {NULL, 0, 0};
    Py_ssize_t count = parse_columns(tuples, columns, width), row = 0;
    while (row < count && (row == 0 || append(&text, separator, (size_t)separator_bytes) == 0)
           && append_object(&text, columns, width, row, encode) == 0)
        row++;
    PyMem_Free(columns);
    return finish(&text, row == count);
}

/* Return the text of a position, or NULL on error. */
static PyObject *format_position(PyObject *position)
{
    enum { FIELDS = 3 };
    if (!PyTuple_Check(position) || PyTuple_Size(position) != FIELDS) {
        PyErr_SetString(PyExc_TypeError, "format_positions: a position must be a tuple of three integers");
        return NULL;
    }
    char text[FIELDS * (INTEGER_CHARS_MAX + 1)], *end = text + sizeof text, *start = end;
    for (Py_ssize_t i = FIELDS - 1; i >= 0; i--) {
        long long number = PyLong_AsLongLong(PyTuple_GetItem(position, i));
        if (number == -1 && PyErr_Occurred())
            return NULL;
        start = write_decimal(start, number);
        if (i > 0)
            *--start = ',';
    }
    return PyUnicode_FromStringAndSize(start, end - start);
}

PyObject *format_positions(PyObject *module, PyObject *positions)
{
    (void)module;
    PyObject *texts = PySequence_List(positions); /* each position is replaced by its text */
    for (Py_ssize_t i = 0; texts && i < PyList_Size(texts); i++) {
        PyObject *text = format_position(PyList_GetItem(texts, i));
        if (text)
            PyList_SetItem(texts, i, text);
        else
            Py_CLEAR(texts);
    }
    return texts;
}
