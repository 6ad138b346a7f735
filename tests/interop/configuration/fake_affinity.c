// A preloaded library that gives a process the CPUs of a fake machine. FAKE_AFFINITY has one character, 0 or 1, per CPU.
// Each sched_setaffinity call is appended to the file FAKE_AFFINITY_LOG, as the caller's thread id and the CPUs.
#define _GNU_SOURCE
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    const char *allowed = getenv("FAKE_AFFINITY");
    memset(set, 0, size);
    for (size_t cpu = 0; allowed[cpu]; cpu++) {
        if (allowed[cpu] == '1') CPU_SET_S(cpu, size, set);
    }
    return 0;
}

int sched_setaffinity(pid_t pid, size_t size, const cpu_set_t *set) {
    FILE *log = fopen(getenv("FAKE_AFFINITY_LOG"), "a");
    fprintf(log, "%d", gettid());
    for (size_t cpu = 0; cpu < 8 * size; cpu++) {
        if (CPU_ISSET_S(cpu, size, set)) fprintf(log, " %zu", cpu);
    }
    fprintf(log, "\n");
    return fclose(log);
}
