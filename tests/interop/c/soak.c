/* The C client's part in test_soak.py, which describes the rounds and the output. */

#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <zookeeper.h>

enum { NODES = 20, SESSION_TIMEOUT_MS = 30000, PAUSE_MS = 200 };

static char paths[NODES][32];
static atomic_int has_fired[NODES];
static atomic_int pending_sets;
static atomic_int failed_sets;

/* Returns whether a request must be repeated. Exits on an error that no restart explains. */
static int is_lost(int code) {
    if (code == ZCONNECTIONLOSS || code == ZSSLCONNECTIONERROR) {
        usleep(50000);
        return 1;
    }
    if (code != ZOK && code != ZNODEEXISTS) {
        printf("error %s\n", zerror(code));
        _exit(1);
    }
    return 0;
}

static void on_session(zhandle_t *client, int type, int state, const char *path, void *context) {
    if (state == ZOO_EXPIRED_SESSION_STATE) {
        puts("error the session expired");
    } else if (state == ZOO_CONNECTING_STATE) {
        puts("disconnected");
    }
}

static void on_change(zhandle_t *client, int type, int state, const char *path, void *flag) {
    if (type == ZOO_CHANGED_EVENT) {
        *(atomic_int *)flag = 1;
    }
}

static void on_set(int code, const struct Stat *stat, const void *context) {
    failed_sets += is_lost(code);
    pending_sets--;
}

static void set_all(zhandle_t *writer) {
    do {
        failed_sets = 0;
        pending_sets = NODES;
        for (int node = 0; node < NODES; node++) {
            int code = zoo_aset(writer, paths[node], "value", 5, -1, on_set, nullptr);
            if (code != ZOK) {
                on_set(code, nullptr, nullptr);
            }
        }
        while (pending_sets > 0) {
            usleep(5000);
        }
    } while (failed_sets > 0);
}

int main() {
    signal(SIGPIPE, SIG_IGN);
    setlinebuf(stdout);
    zoo_set_debug_level(ZOO_LOG_LEVEL_ERROR);
    zhandle_t *watcher = zookeeper_init("", on_session, SESSION_TIMEOUT_MS, nullptr, nullptr, 0);
    zhandle_t *writer = zookeeper_init("", on_session, SESSION_TIMEOUT_MS, nullptr, nullptr, 0);
    for (int node = 0; node < NODES; node++) {
        sprintf(paths[node], "/c-%d", node);
        while (is_lost(zoo_create(watcher, paths[node], "", 0, &ZOO_OPEN_ACL_UNSAFE, ZOO_EPHEMERAL, nullptr, 0))) {
        }
    }
    struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
    int is_last = 0;
    while (!is_last) {
        for (int node = 0; node < NODES; node++) {
            struct Stat stat;
            has_fired[node] = 0;
            while (is_lost(zoo_wexists(watcher, paths[node], on_change, &has_fired[node], &stat))) {
            }
        }
        is_last = poll(&input, 1, PAUSE_MS) > 0;
        set_all(writer);
        for (int node = 0; node < NODES; node++) {
            while (!has_fired[node]) {
                usleep(5000);
            }
        }
        puts("round");
    }
    zookeeper_close(watcher);
    zookeeper_close(writer);
}
