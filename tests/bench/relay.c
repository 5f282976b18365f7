/* The system calls, encryption and logging that a proxy cannot avoid, and nothing else. deployed.py measures it for reference.
 *
 *   relay PLAIN_PORT TLS_PORT UPSTREAM_PORT CERT KEY LOG
 *
 * It parses no headers. An HTTP/1.1 client has its own upstream connection, and a request takes two reads and two writes.
 * An HTTP/2 stream sends a constant request over a pooled connection and gets the upstream's body, without headers or flow
 * control. The responses to a client from one round of events take one call of SSL_write.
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
#define STREAMS_MAX 4096
#define PREFACE_BYTES 24
#define FRAME_HEAD_BYTES 9

enum role { PLAIN_LISTENER, TLS_LISTENER, CLIENT, UPSTREAM, POOLED };
enum frame { DATA = 0, HEADERS = 1, SETTINGS = 4 };
enum flag { ACK = 1, END_STREAM = 1, END_HEADERS = 4 };

struct http2 {
    int has_preface;
    size_t received, unsent;
    unsigned char input[1 << 15], output[1 << 17];
};

struct end {
    enum role role;
    int fd;
    SSL *tls;
    struct end *other;
    struct http2 *http2;
    /* The stream that a pooled connection serves, as it is written in a frame. */
    unsigned char stream[4];
};

static const char REQUEST[] = "GET /b/1024 HTTP/1.1\r\nHost: localhost\r\n\r\n";

static int poller, upstream_port, idle_count, unsent_count;
static struct end *idle[STREAMS_MAX], *unsent[EVENTS_MAX];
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

static struct end *connect_upstream(enum role role) {
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = loopback(upstream_port);
    require(connect(fd, (struct sockaddr *)&address, sizeof address) == 0, "connect");
    return watch(role, fd);
}

static int select_http2(SSL *tls, const unsigned char **chosen, unsigned char *size, const unsigned char *offered,
                        unsigned offered_size, void *unused) {
    (void)unused;
    if (offered_size < 3 || memcmp(offered, "\2h2", 3) != 0) return SSL_TLSEXT_ERR_NOACK;
    struct end *client = SSL_get_app_data(tls);
    client->http2 = calloc(1, sizeof *client->http2);
    require(client->http2 != NULL, "calloc");
    *chosen = offered + 1;
    *size = 2;
    return SSL_TLSEXT_ERR_OK;
}

static void accept_client(struct end *listener) {
    int fd = accept4(listener->fd, NULL, NULL, SOCK_NONBLOCK);
    if (fd < 0) return;
    struct end *client = watch(CLIENT, fd);
    client->other = connect_upstream(UPSTREAM);
    client->other->other = client;
    if (listener->role == TLS_LISTENER) {
        client->tls = SSL_new(context);
        SSL_set_fd(client->tls, fd);
        SSL_set_app_data(client->tls, client);
        SSL_set_accept_state(client->tls);
    }
}

/* The structs stay allocated, because events that have been fetched may still point to them. */
static void close_end(struct end *end) {
    SSL_free(end->tls);
    close(end->fd);
    end->fd = -1;
}

static void put_frame(struct end *client, enum frame type, int flags, const void *stream, const void *payload, size_t size) {
    struct http2 *http2 = client->http2;
    require(http2->unsent + FRAME_HEAD_BYTES + size <= sizeof http2->output, "too many responses");
    if (http2->unsent == 0) unsent[unsent_count++] = client;
    unsigned char head[] = {size >> 16, size >> 8, size, type, flags};
    unsigned char *end = mempcpy(http2->output + http2->unsent, head, sizeof head);
    memcpy(mempcpy(end, stream, 4), payload, size);
    http2->unsent += FRAME_HEAD_BYTES + size;
}

static void take_frames(struct end *client, size_t size) {
    struct http2 *http2 = client->http2;
    require(http2->received + size <= sizeof http2->input, "too many requests");
    unsigned char *frame = http2->input, *end = mempcpy(frame + http2->received, buffer, size);
    if (!http2->has_preface) {
        http2->has_preface = 1;
        frame += PREFACE_BYTES;
        put_frame(client, SETTINGS, 0, "\0\0\0", "", 0);
    }
    while (end - frame >= FRAME_HEAD_BYTES) {
        int length = FRAME_HEAD_BYTES + (frame[0] << 16 | frame[1] << 8 | frame[2]);
        if (end - frame < length) break;
        if (frame[3] == SETTINGS && !(frame[4] & ACK)) put_frame(client, SETTINGS, ACK, frame + 5, "", 0);
        if (frame[3] == HEADERS) {
            struct end *upstream = idle_count ? idle[--idle_count] : connect_upstream(POOLED);
            upstream->other = client;
            memcpy(upstream->stream, frame + 5, 4);
            require(send(upstream->fd, REQUEST, sizeof REQUEST - 1, 0) > 0, "send");
        }
        frame += length;
    }
    http2->received = end - frame;
    memmove(http2->input, frame, http2->received);
}

static void respond(struct end *upstream) {
    int size = recv(upstream->fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (size < 0 && errno == EAGAIN) return;
    char *blank = size > 0 ? memmem(buffer, size, "\r\n\r\n", 4) : NULL;
    require(blank != NULL && idle_count < STREAMS_MAX, "no response from the upstream");
    idle[idle_count++] = upstream;
    if (upstream->other->fd < 0) return;
    /* Entry 8 of the static table is `:status: 200`. */
    put_frame(upstream->other, HEADERS, END_HEADERS, upstream->stream, "\x88", 1);
    put_frame(upstream->other, DATA, END_STREAM, upstream->stream, blank + 4, buffer + size - (blank + 4));
    fwrite_unlocked(line, 1, sizeof line, access_log);
}

static void send_frames(void) {
    while (unsent_count) {
        struct end *client = unsent[--unsent_count];
        if (client->fd >= 0 && SSL_write(client->tls, client->http2->output, client->http2->unsent) <= 0) {
            close_end(client);
            close_end(client->other);
        }
        client->http2->unsent = 0;
    }
}

/* Returns false when the connection has ended. */
static int forward(struct end *from) {
    struct end *to = from->other;
    int size = from->tls ? SSL_read(from->tls, buffer, sizeof buffer) : recv(from->fd, buffer, sizeof buffer, MSG_DONTWAIT);
    if (size <= 0) {
        return from->tls ? SSL_get_error(from->tls, size) == SSL_ERROR_WANT_READ : size < 0 && errno == EAGAIN;
    }
    if (from->http2) {
        take_frames(from, size);
        return !SSL_has_pending(from->tls) || forward(from);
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
    SSL_CTX_set_alpn_select_cb(context, select_http2, NULL);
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
            } else if (end->role == POOLED) {
                respond(end);
            } else if (end->fd >= 0 && !forward(end)) {
                close_end(end);
                close_end(end->other);
            }
        }
        send_frames();
    }
}
