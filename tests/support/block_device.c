/* Serves the file behind a loop device of block_device.py, at the speed of a cloud volume or a hard disk.
 *
 *     block_device MOUNT_POINT BYTES CONTROL_FILE
 *
 * It mounts a FUSE file system whose only file is in memory, prints "ready", and exits when the kernel releases
 * that file system. It has one thread, because several would reorder adjacent requests, and so cause seeks. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { PAGE_BYTES = 4096, REQUEST_BYTES = 1 << 20, OPERATION_BYTES = 256 << 10, NEARBY_BYTES = 512 << 10 };
enum { PENDING_MAX = 256, FILE_NODE = FUSE_ROOT_ID + 1, VALID_S = 1 << 30, NS_PER_S = 1000000000 };

/* This mirrors _Control of block_device.py. */
static struct {
    _Atomic int64_t operation_ns, bytes_per_s, latency_ns, rotates, is_trimming, operations, busy_ns, late_ns;
} *control;

/* The requests that await their end, in the order of their arrival. */
static struct pending {
    uint64_t unique, offset;
    uint32_t opcode, bytes;
    int64_t due_ns;
} pending[PENDING_MAX];
static uint64_t received, completed;

static int connection;
static char *blocks;
static uint64_t size;

[[noreturn]] static void fail(const char *what)
{
    fprintf(stderr, "block_device: %s: %s\n", what, strerror(errno));
    exit(1);
}

static int64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * NS_PER_S + now.tv_nsec;
}

static void reply(uint64_t unique, int error, const void *body, size_t bytes)
{
    struct fuse_out_header header = {(uint32_t)(sizeof header + bytes), -error, unique};
    struct iovec parts[] = {{&header, sizeof header}, {(void *)body, bytes}};
    if (writev(connection, parts, 2) < 0 && errno != ENOENT && errno != ENODEV) /* unless it was aborted */
        fail("cannot reply");
}

/* Occupy the device with a request, and return the time of its end. */
static int64_t charge(uint64_t offset, uint64_t bytes, bool is_read)
{
    static int64_t idle_at_ns, head;
    int64_t bytes_per_s = control->bytes_per_s, operations, cost_ns, own_ns;
    int64_t transfer_ns = bytes_per_s ? (int64_t)((double)bytes * NS_PER_S / (double)bytes_per_s) : 0;
    if (control->rotates) {
        /* The track's buffer serves a read behind the head, but a write there must wait for the next revolution. */
        operations = llabs((int64_t)offset - head) > NEARBY_BYTES || (!is_read && (int64_t)offset < head);
        own_ns = cost_ns = transfer_ns + operations * control->operation_ns;
    } else { /* The limit of IOPS delays the following requests, not this one. */
        operations = (int64_t)((bytes + OPERATION_BYTES - 1) / OPERATION_BYTES);
        own_ns = transfer_ns;
        cost_ns = operations * control->operation_ns;
        cost_ns = cost_ns > transfer_ns ? cost_ns : transfer_ns;
    }
    int64_t arrived_ns = now_ns(), began_ns = idle_at_ns > arrived_ns ? idle_at_ns : arrived_ns;
    head = (int64_t)(offset + bytes);
    idle_at_ns = began_ns + cost_ns;
    control->operations += operations;
    control->busy_ns += cost_ns;
    return began_ns + own_ns + control->latency_ns;
}

/* Queue a request. If it exceeds the file, reject it and return false. */
static bool submit(const struct fuse_in_header *in, uint64_t offset, uint64_t bytes)
{
    if (offset > size || bytes > size - offset) {
        reply(in->unique, EIO, nullptr, 0);
        return false;
    }
    /* A loop device sends discards and writes of zeros alike, and only the latter take time. */
    bool is_free = in->opcode == FUSE_FALLOCATE && control->is_trimming;
    int64_t due_ns = is_free ? now_ns() : charge(offset, bytes, in->opcode == FUSE_READ);
    pending[received++ % PENDING_MAX] = (struct pending){in->unique, offset, in->opcode, (uint32_t)bytes, due_ns};
    return true;
}

static void complete(const struct pending *request)
{
    if (request->opcode == FUSE_READ)
        reply(request->unique, 0, blocks + request->offset, request->bytes);
    else if (request->opcode == FUSE_WRITE)
        reply(request->unique, 0, &(struct fuse_write_out){.size = request->bytes}, sizeof(struct fuse_write_out));
    else
        reply(request->unique, 0, nullptr, 0);
}

static void store(uint64_t offset, const void *data, size_t bytes)
{
    uint64_t skew = offset % (uint64_t)getpagesize();
    madvise(blocks + offset - skew, bytes + skew, MADV_POPULATE_WRITE); /* only faster than a fault for each page */
    memcpy(blocks + offset, data, bytes);
}

/* Fill a range with zeros, and free its whole pages. */
static void erase(uint64_t offset, uint64_t bytes)
{
    uint64_t page = (uint64_t)getpagesize(), end = offset + bytes;
    uint64_t first = (offset + page - 1) / page * page, last = end / page * page;
    if (first >= last) {
        memset(blocks + offset, 0, bytes);
        return;
    }
    memset(blocks + offset, 0, first - offset);
    memset(blocks + last, 0, end - last);
    if (madvise(blocks + first, last - first, MADV_DONTNEED))
        fail("cannot free blocks");
}

static struct fuse_attr attributes(uint64_t node)
{
    bool is_file = node == FILE_NODE;
    return (struct fuse_attr){.ino = node, .size = is_file ? size : 0, .nlink = 1, .blksize = PAGE_BYTES,
                              .mode = is_file ? S_IFREG | 0600 : S_IFDIR | 0700};
}

static void handle(const struct fuse_in_header *in)
{
    switch (in->opcode) {
    case FUSE_INIT:
        struct fuse_init_out init = {
            .major = 7, .minor = 31, .max_write = REQUEST_BYTES, .max_pages = REQUEST_BYTES / PAGE_BYTES,
            .flags = FUSE_ASYNC_READ | FUSE_BIG_WRITES | FUSE_ASYNC_DIO | FUSE_MAX_PAGES,
            .max_background = PENDING_MAX, .congestion_threshold = PENDING_MAX};
        reply(in->unique, 0, &init, sizeof init);
        break;
    case FUSE_LOOKUP:
        struct fuse_entry_out entry = {
            .nodeid = FILE_NODE, .entry_valid = VALID_S, .attr_valid = VALID_S, .attr = attributes(FILE_NODE)};
        reply(in->unique, 0, &entry, sizeof entry);
        break;
    case FUSE_GETATTR:
    case FUSE_SETATTR:
        struct fuse_attr_out found = {.attr_valid = VALID_S, .attr = attributes(in->nodeid)};
        reply(in->unique, 0, &found, sizeof found);
        break;
    case FUSE_STATFS: /* The loop device discards in units of this block size. */
        struct fuse_statfs_out totals = {.st = {.bsize = PAGE_BYTES, .frsize = PAGE_BYTES}};
        reply(in->unique, 0, &totals, sizeof totals);
        break;
    case FUSE_OPEN:
        reply(in->unique, 0, &(struct fuse_open_out){}, sizeof(struct fuse_open_out));
        break;
    case FUSE_READ:
        const struct fuse_read_in *wanted = (const void *)(in + 1);
        submit(in, wanted->offset, wanted->size);
        break;
    case FUSE_WRITE:
        const struct fuse_write_in *written = (const void *)(in + 1);
        if (submit(in, written->offset, written->size))
            store(written->offset, written + 1, written->size);
        break;
    case FUSE_FALLOCATE: /* Both modes that a loop device uses leave zeros. */
        const struct fuse_fallocate_in *range = (const void *)(in + 1);
        if (submit(in, range->offset, range->length))
            erase(range->offset, range->length);
        break;
    case FUSE_RELEASE:
        reply(in->unique, 0, nullptr, 0);
        break;
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
        break;
    default: /* After this reply to FUSE_FSYNC, the kernel completes all flushes itself. */
        reply(in->unique, ENOSYS, nullptr, 0);
    }
}

static void serve(void)
{
    alignas(uint64_t) static char buffer[REQUEST_BYTES + PAGE_BYTES];
    for (;;) {
        const struct pending *next = completed < received ? &pending[completed % PENDING_MAX] : nullptr;
        int64_t wait_ns = next ? next->due_ns - now_ns() : 0;
        if (next && wait_ns <= 0) {
            control->late_ns -= wait_ns;
            complete(next);
            completed++;
            continue;
        }
        struct pollfd input = {connection, received - completed < PENDING_MAX ? POLLIN : 0, 0};
        struct timespec timeout = {wait_ns / NS_PER_S, wait_ns % NS_PER_S};
        if (ppoll(&input, 1, next ? &timeout : nullptr, nullptr) < 0 && errno != EINTR)
            fail("cannot wait for a request");
        if (!input.revents)
            continue;
        if (read(connection, buffer, sizeof buffer) > 0)
            handle((const void *)buffer);
        else if (errno == ENODEV || errno == ECONNABORTED)
            return;
        else if (errno != EAGAIN && errno != EINTR && errno != ENOENT)
            fail("cannot read a request");
    }
}

int main(int count, char **words)
{
    if (count != 4) {
        fputs("usage: block_device MOUNT_POINT BYTES CONTROL_FILE\n", stderr);
        return 2;
    }
    control = mmap(nullptr, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, open(words[3], O_RDWR), 0);
    if (control == MAP_FAILED)
        fail(words[3]);
    size = strtoull(words[2], nullptr, 10);
    blocks = mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (blocks == MAP_FAILED)
        fail("cannot reserve the blocks");
    if ((connection = open("/dev/fuse", O_RDWR | O_NONBLOCK)) < 0)
        fail("/dev/fuse");
    char options[80];
    snprintf(options, sizeof options, "fd=%d,rootmode=40000,user_id=%u,group_id=%u", connection, getuid(), getgid());
    if (mount("block_device", words[1], "fuse", 0, options))
        fail("cannot mount");
    prctl(PR_SET_TIMERSLACK, 1);
    prctl(PR_SET_IO_FLUSHER, 1, 0, 0, 0); /* Its allocations must not wait for the I/O that it serves. */
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){1}))
        perror("block_device: requests will also wait for a CPU, because real-time scheduling is unavailable");
    puts("ready");
    fflush(stdout);
    serve();
}
