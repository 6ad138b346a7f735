// Preloaded into a server that runs under callgrind. It slows the monotonic clocks by about as much as callgrind slows the server, so
// that timers fire as rarely per request as in production.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/syscall.h>
#include <time.h>

enum { SLOWDOWN = 50, NS_PER_S = 1000000000 };

static struct timespec scaled(struct timespec time, long multiplier, long divisor) {
    long ns = (time.tv_sec * NS_PER_S + time.tv_nsec) * multiplier / divisor;
    return (struct timespec){.tv_sec = ns / NS_PER_S, .tv_nsec = ns % NS_PER_S};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (real == nullptr) real = dlsym(RTLD_NEXT, "clock_gettime");

    int result = real(clock, time);
    if (result == 0 && (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME)) *time = scaled(*time, 1, SLOWDOWN);
    return result;
}

// Rust's timed waits pass a deadline on the slow clock. For the kernel it would have passed already, and the thread would spin.
long syscall(long number, ...) {
    static long (*real)(long, ...);
    if (real == nullptr) real = dlsym(RTLD_NEXT, "syscall");

    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int at = 0; at < 6; at++) words[at] = va_arg(arguments, long);
    va_end(arguments);

    struct timespec deadline;
    if (number == SYS_futex && (words[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && words[3] != 0) {
        deadline = *(struct timespec *)words[3];
        // A deadline that is years away would overflow.
        if (deadline.tv_sec < LONG_MAX / NS_PER_S / SLOWDOWN) deadline = scaled(deadline, SLOWDOWN, 1);
        words[3] = (long)&deadline;
    }
    return real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
