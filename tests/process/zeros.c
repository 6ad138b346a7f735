/* For LD_PRELOAD: lets the file system zero a large range, instead of writing the zeros. See zeros.rs. */

#define _GNU_SOURCE
#include <fcntl.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Smaller writes of zeros are not part of a segment's preallocation. */
#define BYTES_MIN (64 << 10)

static int is_zero(const char *bytes, size_t count) {
    return bytes[0] == 0 && memcmp(bytes, bytes + 1, count - 1) == 0;
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    /* If fallocate is unsupported or fails, the write decides the result. */
    if (count >= BYTES_MIN && is_zero(bytes, count) && fallocate64(fd, FALLOC_FL_ZERO_RANGE, offset, count) == 0) {
        return count;
    }
    return syscall(SYS_pwrite64, fd, bytes, count, offset);
}
