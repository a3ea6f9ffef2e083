/* The parts of the protobuf encoding that plain version 3 requests need. */

#ifndef BKCTL_PROTOBUF_H
#define BKCTL_PROTOBUF_H

#include "loops.h"

/* Read a protobuf varint and advance `at` past it. Return 0 if it is incomplete. */
static inline int read_varint(const unsigned char **at, const unsigned char *end, uint64_t *value)
{
    *value = 0;
    for (int shift = 0; shift < 70 && *at < end; shift += 7) {
        unsigned char byte = *(*at)++;
        *value |= (uint64_t)(byte & 0x7F) << shift;
        if (byte < 0x80)
            return 1;
    }
    return 0;
}

/* Advance `at` past these bytes. Return 0 if the input does not match. */
static inline int skip(const unsigned char **at, const unsigned char *end, const char *bytes, size_t count)
{
    if ((size_t)(end - *at) < count || memcmp(*at, bytes, count) != 0)
        return 0;
    *at += count;
    return 1;
}

/* Return the position after the varint. */
static inline unsigned char *write_varint(unsigned char *at, uint64_t value)
{
    for (; value >= 0x80; value >>= 7)
        *at++ = (unsigned char)(value | 0x80);
    *at++ = (unsigned char)value;
    return at;
}

#endif
