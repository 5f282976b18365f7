/* The least work that an HTTP/1.1 proxy with TLS and an access log can do, as a lower bound for deployed.py.
 *
 *   relay PLAIN_PORT TLS_PORT UPSTREAM_PORT CERT KEY LOG
 *
 * It parses nothing. Each client has its own upstream connection, and a request takes two reads and two writes.
 * Each response adds a constant line to a buffered log. Messages must fit into the buffer of their socket.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

/* The size of Pontoon's JSON line for the benchmark's requests. */
#define LINE_BYTES 780
#define EVENTS_MAX 256

enum role { PLAIN_LISTENER, TLS_LISTENER, CLIENT, UPSTREAM };

struct end {
    enum role role;
    int fd;
    SSL *tls;
    struct end *other;
};

static int poller, upstream_port;
static SSL_CTX *context;
static FILE *access_log;
static char buffer[1 << 16], log_buffer[1 << 18], line[LINE_BYTES];

static void require(int holds, const char *action) {
    if (!holds) {
        perror(action);
        exit(1);
    }
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}, {0}};
}

static struct end *watch(enum role role, int fd) {
    struct end *end = malloc(sizeof *end);
    require(end != NULL, "malloc");
    *end = (struct end){.role = role, .fd = fd};
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    struct epoll_event event = {EPOLLIN | (role >= CLIENT ? EPOLLET : 0), {.ptr = end}};
    require(epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event) == 0, "epoll_ctl");
    return end;
}

static void listen_on(enum role role, int port) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    struct sockaddr_in address = loopback(port);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    require(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, 4096) == 0, "listen");
    watch(role, fd);
}

static void accept_client(struct end *listener) {
    int fd = accept4(listener->fd, NULL, NULL, SOCK_NONBLOCK);
    if (fd < 0) return;
    int upstream = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = loopback(upstream_port);
    require(connect(upstream, (struct sockaddr *)&address, sizeof address) == 0, "connect");
    struct end *client = watch(CLIENT, fd);
    client->other = watch(UPSTREAM, upstream);
    client->other->other = client;
    if (listener->role == TLS_LISTENER) {
        client->tls = SSL_new(context);
        SSL_set_fd(client->tls, fd);
        SSL_set_accept_state(client->tls);
    }
}

/* The structs stay allocated, because events that have been fetched may still point to them. */
static void close_end(struct end *end) {
    SSL_free(end->tls);
    close(end->fd);
    end->fd = -1;
}

/* Returns false when the connection has ended. */
static int forward(struct end *from) {
    struct end *to = from->other;
    int size = from->tls ? SSL_read(from->tls, buffer, sizeof buffer) : recv(from->fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (size <= 0) {
        return from->tls ? SSL_get_error(from->tls, size) == SSL_ERROR_WANT_READ : size < 0 && errno == EAGAIN;
    }
    if (from->role == UPSTREAM) fwrite_unlocked(line, 1, sizeof line, access_log);
    return size == (to->tls ? SSL_write(to->tls, buffer, size) : send(to->fd, buffer, size, 0));
}

int main(int count, char **arguments) {
    if (count != 7) {
        fputs("usage: relay PLAIN_PORT TLS_PORT UPSTREAM_PORT CERT KEY LOG\n", stderr);
        return 2;
    }
    signal(SIGPIPE, SIG_IGN);
    upstream_port = atoi(arguments[3]);
    context = SSL_CTX_new(TLS_server_method());
    require(SSL_CTX_use_certificate_chain_file(context, arguments[4]) == 1, arguments[4]);
    require(SSL_CTX_use_PrivateKey_file(context, arguments[5], SSL_FILETYPE_PEM) == 1, arguments[5]);
    /* Otherwise each record takes two reads. */
    SSL_CTX_set_read_ahead(context, 1);
    access_log = fopen(arguments[6], "w");
    require(access_log != NULL, arguments[6]);
    setvbuf(access_log, log_buffer, _IOFBF, sizeof log_buffer);
    memset(line, 'x', sizeof line - 1);
    line[sizeof line - 1] = '\n';
    poller = epoll_create1(0);
    listen_on(TLS_LISTENER, atoi(arguments[2]));
    listen_on(PLAIN_LISTENER, atoi(arguments[1]));
    for (struct epoll_event events[EVENTS_MAX];;) {
        int ready = epoll_wait(poller, events, EVENTS_MAX, -1);
        for (int index = 0; index < ready; index++) {
            struct end *end = events[index].data.ptr;
            if (end->role < CLIENT) {
                accept_client(end);
            } else if (end->fd >= 0 && !forward(end)) {
                close_end(end);
                close_end(end->other);
            }
        }
    }
}
