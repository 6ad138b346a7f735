/* Holds the namespaces of a pod until SIGTERM, which the first process of a namespace ignores unless it has a handler. */
#include <signal.h>
#include <unistd.h>

int main() {
    signal(SIGTERM, _exit);
    for (;;) pause();
}
