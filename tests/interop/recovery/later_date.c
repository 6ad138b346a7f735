// Preloaded to move the wall clock of `falconer` ahead by DAYS_AHEAD. Other programs keep theirs.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && strcmp(program_invocation_short_name, "falconer") == 0) {
        time->tv_sec += atol(getenv("DAYS_AHEAD")) * 24 * 60 * 60;
    }
    return result;
}
