/* Writes each packet of the TUN device on standard input back to it. The argument is the delay in nanoseconds.
 * See region.py.
 * The router of tests/support/sites is written in Python, and would take the CPU from the processes that are measured. */
#define _GNU_SOURCE
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/queue.h>
#include <time.h>
#include <unistd.h>

struct packet {
    STAILQ_ENTRY(packet) link;
    long long due;
    ssize_t size;
    char data[];
};

static STAILQ_HEAD(, packet) in_flight = STAILQ_HEAD_INITIALIZER(in_flight);

static long long nanoseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static void receive(long long delay) {
    static char buffer[1 << 16];
    ssize_t size;
    while ((size = read(STDIN_FILENO, buffer, sizeof buffer)) > 0) {
        struct packet *packet = malloc(sizeof *packet + size);
        if (packet == NULL) abort();
        packet->due = nanoseconds() + delay;
        packet->size = size;
        memcpy(packet->data, buffer, size);
        STAILQ_INSERT_TAIL(&in_flight, packet, link);
    }
}

/* Deliver the packets that are due. Return the nanoseconds until the next one is, or 0 if there is none. */
static long deliver(void) {
    struct packet *packet;
    while ((packet = STAILQ_FIRST(&in_flight)) != NULL) {
        long long left = packet->due - nanoseconds();
        if (left > 0) return left;
        if (write(STDIN_FILENO, packet->data, packet->size) < 0) abort();
        STAILQ_REMOVE_HEAD(&in_flight, link);
        free(packet);
    }
    return 0;
}

int main(int count, char **arguments) {
    if (count != 2) return 2;
    long long delay = atoll(arguments[1]);
    struct pollfd device = {.fd = STDIN_FILENO, .events = POLLIN};
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    prctl(PR_SET_TIMERSLACK, 1); /* the default would add 0.05 ms to each packet */
    for (;;) {
        struct timespec wait = {.tv_nsec = deliver()};
        if (ppoll(&device, 1, wait.tv_nsec ? &wait : NULL, NULL) > 0) receive(delay);
    }
}
