/* For LD_PRELOAD: the sync of a snapshot file never returns, so a command cannot finish before a test has sent its signal. */

#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static void hang_if_snapshot(int fd) {
    char link[64];
    char path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/snapshot.")) {
        for (;;) {
            pause();
        }
    }
}

int fsync(int fd) {
    hang_if_snapshot(fd);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    hang_if_snapshot(fd);
    return syscall(SYS_fdatasync, fd);
}
