/* Tests the platform-specific code without Python, and prints which CRC32C implementation was selected. */

#include "read_parts.c"
#include "scan_records.c"

#include <assert.h>
#include <stdio.h>

int main(void)
{
    assert(~advance_crc32c(UINT32_MAX, (const unsigned char *)"123456789", 9) == 0xE3069283);
    unsigned char data[300];
    for (size_t n = 0; n < sizeof data; n++)
        data[n] = (unsigned char)rand();
    for (int start = 0; start < 8; start++) {
        for (int size = 0; size < 290; size++)
            assert(advance_crc32c(1, data + start, size) == by_table(crc32c_table, 1, data + start, size));
    }

    char first[4], second[4];
    int fd = fileno(tmpfile());
    assert(pwrite(fd, "near", 4, 7) == 4 && pwrite(fd, "far!", 4, (1LL << 32) + 7) == 4);
    Part parts[] = {{.to = first, .size = 4, .offset = (1LL << 32) + 7, .fd = fd},
                    {.to = second, .size = 4, .offset = 7, .fd = fd}};
    assert(read_resident(parts) || errno == ENOSYS || errno == EOPNOTSUPP); /* qemu-user, tmpfs */
    read_at_once(parts, 2);
    assert(!memcmp(first, "far!", 4) && !memcmp(second, "near", 4));
    puts(use_instruction ? "instruction" : "table");
}
