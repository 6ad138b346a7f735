// Preloaded to make a stopped `falconer` look suspended: CLOCK_MONOTONIC skips every gap of more than two seconds between readings.
#define _GNU_SOURCE
#include <pthread.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS INT64_C(1000000000)

int clock_gettime(clockid_t clock, struct timespec *time) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static int64_t last_ns, skipped_ns;
    if (clock != CLOCK_MONOTONIC) {
        return syscall(SYS_clock_gettime, clock, time);
    }

    pthread_mutex_lock(&lock);
    int result = syscall(SYS_clock_gettime, clock, time);
    int64_t now_ns = time->tv_sec * SECOND_NS + time->tv_nsec;
    if (last_ns > 0 && now_ns - last_ns > 2 * SECOND_NS) {
        skipped_ns += now_ns - last_ns;
    }
    last_ns = now_ns;
    now_ns -= skipped_ns;
    pthread_mutex_unlock(&lock);

    *time = (struct timespec){.tv_sec = now_ns / SECOND_NS, .tv_nsec = now_ns % SECOND_NS};
    return result;
}
