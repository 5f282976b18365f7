// A network path with delay, a bottleneck and random loss, for kernels without netem (long_path.py).
//
// usage: delay_line DEVICE ROUND_TRIP_MS MBIT_PER_SECOND QUEUE_MS LOSS_PERCENT SEED
//
// Creates the TUN device DEVICE in the current network namespace and in a new one, prints a line, and carries packets between them.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { MTU = 1500 };

struct packet {
    struct packet *next;
    double due_ms;
    ssize_t size;
    char data[MTU];
};

struct direction {
    int from, to;
    struct packet *first, *last;
    double busy_until_ms;
    unsigned seed;
};

static double delay_ms, bytes_per_ms, queue_ms, loss;

static int open_device(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
    snprintf(request.ifr_name, IFNAMSIZ, "%s", name);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) < 0) err(1, "cannot create %s", name);
    return device;
}

static double now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e3 + now.tv_nsec / 1e6;
}

static void receive(struct direction *way, double now) {
    struct packet packet = {0};
    if (way->busy_until_ms < now) way->busy_until_ms = now;
    while ((packet.size = read(way->from, packet.data, MTU)) > 0) {
        if (rand_r(&way->seed) < loss * RAND_MAX || way->busy_until_ms - now > queue_ms) continue;
        way->busy_until_ms += packet.size / bytes_per_ms;
        packet.due_ms = way->busy_until_ms + delay_ms;
        struct packet *queued = malloc(sizeof packet);
        if (!queued) err(1, "malloc");
        *queued = packet;
        if (way->first) way->last->next = queued;
        else way->first = queued;
        way->last = queued;
    }
}

static void deliver(struct direction *way, double now) {
    while (way->first && way->first->due_ms <= now) {
        struct packet *packet = way->first;
        if (write(way->to, packet->data, packet->size) < 0) warn("cannot deliver a packet");
        way->first = packet->next;
        free(packet);
    }
}

int main(int argc, char **argv) {
    if (argc != 7) errx(2, "usage: delay_line DEVICE ROUND_TRIP_MS MBIT_PER_SECOND QUEUE_MS LOSS_PERCENT SEED");
    delay_ms = atof(argv[2]) / 2;
    bytes_per_ms = atof(argv[3]) * 125;
    queue_ms = atof(argv[4]);
    loss = atof(argv[5]) / 100;
    srand(atoi(argv[6]));
    int near = open_device(argv[1]);
    if (unshare(CLONE_NEWNET) < 0) err(1, "unshare");
    int far = open_device(argv[1]);
    struct direction ways[] = {{.from = near, .to = far, .seed = rand()}, {.from = far, .to = near, .seed = rand()}};
    struct pollfd devices[] = {{.fd = near, .events = POLLIN}, {.fd = far, .events = POLLIN}};
    puts("ready");
    fflush(stdout);
    for (;;) {
        double now = now_ms(), next = now + 1000;
        for (struct direction *way = ways; way < ways + 2; way++) {
            receive(way, now);
            deliver(way, now);
            if (way->first && way->first->due_ms < next) next = way->first->due_ms;
        }
        // A wake-up for each packet would take the CPU from the programs that are measured.
        usleep(500);
        poll(devices, 2, (int)(next - now));
    }
}
