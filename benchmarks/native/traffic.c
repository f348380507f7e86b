/* Writers that send any request to names picked at random, and a reader for each name on its own connection.
 *
 * Arguments are key=value, see `options`. `request` is the bytes of one message's commands. Markers in it are overwritten
 * by as many digits: the name's number, the writer's number, and a serial number in the payload.
 * Each member marker gets a random number of its own, below `members`.
 * A writer sends `pipeline` requests and reads all their replies before it sends again.
 * With `ca`, connections use TLS. With `user` and `password`, they begin with AUTH.
 * With `synced_replicas`, a request ends with WAITAOF, whose reply must count the primary and at least so many replicas.
 * With `sse`, readers follow JSON streams by the Durable Streams protocol at `http_ports`. Servers end those after 60 s.
 *
 * Each line on stdin is a number of seconds, and optionally a shorter pipeline for that time.
 * The writers work for that long, then everything outstanding is awaited, and
 * a line of JSON gives the messages and the time, including that wait. An error reply, or a message that is lost, repeated,
 * changed or delivered to another name's reader, voids the run: exit code 1, with the reason on stderr.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <signal.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common.h"
#include "markers.h"
#include "samples.h"
#include "wire.h"

#define WRITER_MARKER "^^^^"
#define MEMBER_MARKER "%%%%%%%"
#define SERIAL_DIGITS (sizeof SERIAL_MARKER - 1)
#define NUMBERS_MAX 10000       /* of names and of writers: what their markers can hold */
#define MESSAGES_MAX 200000000u /* in the life of the process */
#define CONNECTING_MAX 100      /* fewer than a server's listen backlog holds */
#define EVENTS_MAX 256
#define CIPHER_SUITE "TLS_AES_256_GCM_SHA384" /* the only one offered, so that all servers do the same work */

enum protocol { RESP, NATS, HTTP };

static struct {
    enum protocol protocol;         /* of the writers, and of the readers unless `sse` is set */
    bool xread, sse;                /* readers block in XREAD, or follow an event stream; otherwise they subscribe */
    struct ports ports, http_ports; /* connections are dealt over those of their protocol in turn */
    long writers, names, pipeline, replies; /* replies: to one request */
    long members;                           /* of a collection */
    long synced_replicas;                   /* 0: requests have no WAITAOF */
    double patience;                        /* seconds, for connecting and for the last messages */
    const char *request, *payload;
    const char *ca, *user, *password; /* ca: a PEM file with the authority of the server's certificate */
    const char *source; /* what readers read, followed by the name's number; NULL: there are no readers */
} options = {.writers = 1, .names = 1, .members = 1, .pipeline = 1, .replies = 1, .patience = 30};

struct connection {
    int fd;
    enum protocol protocol;
    SSL *tls; /* NULL: plain text */
    bool is_reader, is_logging_in, is_ready;
    long number, awaited; /* awaited: a writer's outstanding replies */
    char *rest;           /* what was read and is not a whole reply yet */
    size_t rest_size;
};

static int poller;
static SSL_CTX *tls_context;
static long connecting, busy_writers;
static uint64_t now, writing_until, sent, undelivered;
static uint16_t *recipients; /* by serial number: 1 + the reader's number, or 0 once it has the message */
static size_t request_size, payload_size, serial_at; /* serial_at: where the payload has its marker */
static char *outgoing, incoming[1 << 22];

static void transmit(struct connection *connection, const char *data, size_t size) {
    ssize_t written = connection->tls ? SSL_write(connection->tls, data, (int)size) : send(connection->fd, data, size, 0);
    if (written != (ssize_t)size) die("send: %m");
}

__attribute__((format(printf, 2, 3))) static void transmit_text(struct connection *connection, const char *format, ...) {
    char text[1024];
    va_list arguments;
    va_start(arguments, format);
    int size = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    if (size >= (int)sizeof text) die("too long: %s", text);
    transmit(connection, text, (size_t)size);
}

/* --- writers ---------------------------------------------------------------------------------------------------------- */

static void write_pipeline(struct connection *writer) {
    char *request = outgoing;
    for (long count = 0; count < options.pipeline; count++, sent++, request += request_size) {
        uint64_t name = (uint64_t)(random() % options.names);
        if (sent == MESSAGES_MAX) die("more than %u messages", MESSAGES_MAX);
        memcpy(request, options.request, request_size + 1);
        fill_in(request, NAME_MARKER, name);
        fill_in(request, WRITER_MARKER, (uint64_t)writer->number);
        fill_in(request, SERIAL_MARKER, sent);
        for (char *at = request; (at = strstr(at, MEMBER_MARKER)) != NULL;)
            write_digits(at, strlen(MEMBER_MARKER), (uint64_t)(random() % options.members));
        if (options.source != NULL) recipients[sent] = (uint16_t)(name + 1), undelivered++;
    }
    writer->awaited = options.pipeline * options.replies;
    busy_writers++;
    transmit(writer, outgoing, (size_t)(request - outgoing));
}

static void on_reply(struct connection *writer) {
    if (writer->awaited == 0) die("a reply without a request");
    if (--writer->awaited > 0) return;
    busy_writers--;
    if (now < writing_until) write_pipeline(writer);
}

/* Voids the run unless this reply of WAITAOF counts enough disks. After a timeout it counts fewer, and is no error. */
static void check_synced(const char *reply, size_t size) {
    char text[64] = "";
    long primary, replicas;
    memcpy(text, reply, size < sizeof text ? size : sizeof text - 1);
    if (sscanf(text, "*2 :%ld :%ld", &primary, &replicas) != 2) die("not a reply of WAITAOF: %s", text);
    if (primary != 1 || replicas < options.synced_replicas) die("synced by %ld primary and %ld replicas", primary, replicas);
}

/* --- readers ---------------------------------------------------------------------------------------------------------- */

static void on_message(struct connection *reader, const char *payload, size_t size) {
    size_t after = serial_at + SERIAL_DIGITS;
    if (size != payload_size || memcmp(payload, options.payload, serial_at) != 0 ||
        memcmp(payload + after, options.payload + after, size - after) != 0)
        die("not what was sent: %.*s", (int)size, payload);
    uint64_t serial = strtoull(payload + serial_at, NULL, 10);
    if (serial >= sent || recipients[serial] != reader->number + 1) die("message %lu came twice or to the wrong reader", serial);
    recipients[serial] = 0;
    undelivered--;
}

static void read_after(struct connection *reader, struct bytes id) {
    transmit_text(reader, "*6\r\n$5\r\nXREAD\r\n$5\r\nBLOCK\r\n$1\r\n0\r\n$7\r\nSTREAMS\r\n$%zu\r\n%s%04ld\r\n$%zu\r\n%.*s\r\n",
                  strlen(options.source) + 4, options.source, reader->number, id.size, (int)id.size, id.data);
}

/* Sends what the server answers once the connection is ready for use. */
static void handshake(struct connection *connection) {
    const char *source = connection->is_reader ? options.source : "_INBOX.";
    if (connection->protocol == HTTP)
        transmit_text(connection, "GET %s%04ld?offset=-1&live=sse HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n", source, connection->number);
    else if (connection->protocol == NATS)
        transmit_text(connection, NATS_CONNECT "SUB %s%04ld 1\r\nPING\r\n", source, connection->number);
    else if (connection->is_reader && !options.xread)
        transmit_text(connection, "*2\r\n$9\r\nSUBSCRIBE\r\n$%zu\r\n%s%04ld\r\n", strlen(source) + 4, source, connection->number);
    else
        transmit_text(connection, "*1\r\n$4\r\nPING\r\n");
}

static void on_ready(struct connection *connection) {
    connection->is_ready = true;
    connecting--;
    if (connection->is_reader && options.xread) read_after(connection, (struct bytes){"0-0", 3});
}

/* --- protocols: each handles one reply and returns its size, or 0 while it is incomplete ------------------------------- */

static size_t take_resp(struct connection *connection, char *data, size_t size) {
    static struct bytes strings[sizeof incoming / 6]; /* the reply's bulk strings, however they are nested */
    size_t count = 0, at = 0;
    for (long values = 1; values > 0; values--) {
        char *line = data + at, *end = memchr(line, '\n', size - at);
        if (end == NULL) return 0;
        if (*line == '-') die("refused: %.*s", (int)(end - line - 1), line);
        long length = *line == '*' || *line == '$' ? atol(line + 1) : 0;
        if (length < 0) die("a null reply");
        at = (size_t)(end + 1 - data);
        if (*line == '*') values += length;
        if (*line != '$') continue;
        if ((at += (size_t)length + 2) > size) return 0;
        strings[count++] = (struct bytes){end + 1, (size_t)length};
    }
    if (connection->is_logging_in) {
        connection->is_logging_in = false;
        handshake(connection);
    } else if (!connection->is_ready) {
        on_ready(connection);
    } else if (!connection->is_reader) {
        bool ends_request = (connection->awaited - 1) % options.replies == 0;
        if (ends_request && options.synced_replicas > 0) check_synced(data, at);
        on_reply(connection);
    } else if (!options.xread && count == 3) { /* "message", the channel, the payload */
        on_message(connection, strings[2].data, strings[2].size);
    } else if (options.xread && count > 1 && count % 3 == 1) { /* the stream, then each entry's id, field and value */
        for (size_t value = 3; value < count; value += 3) on_message(connection, strings[value].data, strings[value].size);
        read_after(connection, strings[count - 3]);
    } else {
        die("not a message: %.*s", (int)at, data);
    }
    return at;
}

static size_t take_nats(struct connection *connection, char *data, size_t size) {
    struct frame frame = nats_frame(data, size);
    if (frame.kind == FRAME_ERROR) die("refused: %.*s", (int)frame.size, data);
    if (frame.kind == FRAME_PING) transmit_text(connection, "PONG\r\n");
    if (frame.kind == FRAME_OTHER && memcmp(data, "PONG", 4) == 0) on_ready(connection);
    if (frame.kind != FRAME_MESSAGE) return frame.size;
    if (connection->is_reader) on_message(connection, frame.payload, frame.payload_size);
    else if (memmem(frame.payload, frame.payload_size, "\"error\"", 7)) die("refused: %.*s", (int)frame.size, data);
    else on_reply(connection);
    return frame.size;
}

static bool begins(const char *data, size_t size, const char *text) {
    return size >= strlen(text) && memcmp(data, text, strlen(text)) == 0;
}

/* The answer to an append has no body. */
static size_t take_response(struct connection *writer, char *data, size_t size) {
    char *end = memmem(data, size, "\r\n\r\n", 4);
    if (end == NULL) return 0;
    if (!begins(data, size, "HTTP/1.1 204")) die("refused: %.*s", (int)size, data);
    on_reply(writer);
    return (size_t)(end + 4 - data);
}

/* One line of an event stream. Its headers and chunk sizes pass as unknown fields. A chunk that ended within a line would
 * void the run. */
static size_t take_event_line(struct connection *reader, char *data, size_t size) {
    char *end = memchr(data, '\n', size);
    if (end == NULL) return 0;
    if (begins(data, size, "HTTP/1.1 ") && !begins(data, size, "HTTP/1.1 200")) die("refused: %.*s", (int)size, data);
    if (begins(data, size, "0\r\n")) die("the server ended an event stream");
    if (begins(data, size, "data:[")) { /* each message is followed by a comma or the bracket */
        for (char *message = data + strlen("data:["); message < end; message += payload_size + 1) {
            size_t left = (size_t)(end - message);
            on_message(reader, message, left > payload_size ? payload_size : left);
        }
    } else if (!reader->is_ready && begins(data, size, "data:{")) { /* the first control event */
        on_ready(reader);
    }
    return (size_t)(end + 1 - data);
}

static size_t take(struct connection *connection, char *data, size_t size) {
    if (connection->protocol == HTTP) return (connection->is_reader ? take_event_line : take_response)(connection, data, size);
    return (connection->protocol == NATS ? take_nats : take_resp)(connection, data, size);
}

/* --- connections ------------------------------------------------------------------------------------------------------ */

/* Returns 0 if a TLS record had no data, as one with a session ticket. */
static size_t read_some(struct connection *connection, char *into, size_t room) {
    ssize_t got = connection->tls ? SSL_read(connection->tls, into, (int)room) : recv(connection->fd, into, room, 0);
    if (got > 0) return (size_t)got;
    if (!connection->tls || SSL_get_error(connection->tls, (int)got) != SSL_ERROR_WANT_READ) die("the server closed a connection");
    return 0;
}

static void receive(struct connection *connection) {
    size_t size = connection->rest_size, used = 0, taken;
    if (size == sizeof incoming) die("a reply of more than %zu bytes", size);
    if (size > 0) memcpy(incoming, connection->rest, size);
    size += read_some(connection, incoming + size, sizeof incoming - size);
    while ((taken = take(connection, incoming + used, size - used)) > 0) used += taken;
    connection->rest_size = size - used;
    if (used < size) connection->rest = memcpy(realloc(connection->rest, size - used), incoming + used, size - used);
}

static void turn(uint64_t waiting_since) {
    struct epoll_event events[EVENTS_MAX];
    int count = epoll_wait(poller, events, EVENTS_MAX, 100);
    uint64_t until = waiting_since + (uint64_t)(options.patience * 1e9);
    now = now_ns();
    if (now > until)
        die("%lu messages never arrived, and %ld connections got no reply", undelivered, busy_writers + connecting);
    for (int at = 0; at < count; at++) {
        struct connection *connection = events[at].data.ptr;
        do receive(connection); /* epoll does not see the records that OpenSSL has read ahead */
        while (connection->tls && SSL_has_pending(connection->tls) && now_ns() < until);
    }
}

static SSL_CTX *new_tls_context(void) {
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    if (context == NULL || !SSL_CTX_load_verify_locations(context, options.ca, NULL)) die("no authority in %s", options.ca);
    if (!SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) || !SSL_CTX_set_ciphersuites(context, CIPHER_SUITE))
        die("this OpenSSL has no " CIPHER_SUITE);
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    SSL_CTX_set_read_ahead(context, 1);                  /* one system call for a record, as in plain text */
    SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS); /* thousands of buffers would not stay in the cache */
    SSL_CTX_clear_mode(context, SSL_MODE_AUTO_RETRY);    /* it would block after a session ticket */
    return context;
}

static SSL *start_tls(int fd) {
    SSL *tls = SSL_new(tls_context);
    if (tls == NULL || !SSL_set_fd(tls, fd) || SSL_connect(tls) != 1) die("TLS: %s", ERR_error_string(ERR_get_error(), NULL));
    return tls;
}

static void log_in(struct connection *connection) {
    connection->is_logging_in = true;
    transmit_text(connection, "*3\r\n$4\r\nAUTH\r\n$%zu\r\n%s\r\n$%zu\r\n%s\r\n", strlen(options.user), options.user,
                  strlen(options.password), options.password);
}

static int dial(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM, 0), one = 1;
    if (fd < 0) die("socket: %m");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    struct timeval patience = {.tv_sec = (time_t)options.patience + 1};
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience);
    /* Close by reset: thousands of sockets in TIME_WAIT would use up the local ports. */
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){.l_onoff = 1}, sizeof(struct linger));
    if (connect(fd, (struct sockaddr *)&address, sizeof address) != 0) die("connect: %m");
    return fd;
}

static struct connection *connect_all(long count, bool are_readers) {
    struct connection *all = calloc((size_t)count, sizeof *all);
    enum protocol protocol = are_readers && options.sse ? HTTP : options.protocol;
    struct ports ports = protocol == HTTP ? options.http_ports : options.ports;
    uint64_t began = now_ns();
    for (long number = 0; number < count; number++) {
        int fd = dial(ports.numbers[number % ports.count]);
        all[number] = (struct connection){.fd = fd, .protocol = protocol, .is_reader = are_readers, .number = number};
        epoll_ctl(poller, EPOLL_CTL_ADD, fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = &all[number]});
        if (tls_context != NULL) all[number].tls = start_tls(fd);
        if (protocol == HTTP && !are_readers) continue; /* it needs no handshake */
        (options.user != NULL ? log_in : handshake)(&all[number]);
        connecting++;
        began = now_ns(); /* thousands of TLS handshakes, one after the other, may take a minute */
        while (connecting >= CONNECTING_MAX) turn(began);
    }
    while (connecting > 0) turn(began);
    return all;
}

/* --- the run ---------------------------------------------------------------------------------------------------------- */

static void run(struct connection *writers, double seconds) {
    uint64_t began = now = now_ns(), sent_before = sent;
    writing_until = began + (uint64_t)(seconds * 1e9);
    for (long number = 0; number < options.writers; number++) write_pipeline(&writers[number]);
    while (busy_writers > 0 || undelivered > 0) turn(writing_until);
    printf("{\"sent\": %lu, \"seconds\": %.6f}\n", sent - sent_before, (double)(now_ns() - began) / 1e9);
    fflush(stdout);
}

static void parse(const char *argument) {
    const char *value = strchr(argument, '=');
    if (value == NULL) die("not key=value: %s", argument);
    size_t size = (size_t)(value++ - argument);
#define KEY(name) (size == strlen(name) && memcmp(argument, name, size) == 0)
    if (KEY("protocol")) options.protocol = strcmp(value, "nats") == 0 ? NATS : strcmp(value, "http") == 0 ? HTTP : RESP;
    else if (KEY("ports")) options.ports = parse_ports(value);
    else if (KEY("http_ports")) options.http_ports = parse_ports(value);
    else if (KEY("writers")) options.writers = atol(value);
    else if (KEY("names")) options.names = atol(value);
    else if (KEY("members")) options.members = atol(value);
    else if (KEY("pipeline")) options.pipeline = atol(value);
    else if (KEY("replies")) options.replies = atol(value);
    else if (KEY("synced_replicas")) options.synced_replicas = atol(value);
    else if (KEY("patience")) options.patience = atof(value);
    else if (KEY("request")) options.request = value, request_size = strlen(value);
    else if (KEY("payload")) options.payload = value, payload_size = strlen(value);
    else if (KEY("ca")) options.ca = value;
    else if (KEY("user")) options.user = value;
    else if (KEY("password")) options.password = value;
    else if (KEY("subscribe")) options.source = value;
    else if (KEY("xread")) options.source = value, options.xread = true;
    else if (KEY("sse")) options.source = value, options.sse = true;
    else die("no such option: %s", argument);
#undef KEY
}

int main(int count, char **arguments) {
    for (int at = 1; at < count; at++) parse(arguments[at]);
    if (options.ports.count == 0 || request_size == 0 || payload_size == 0) die("ports, request and payload are needed");
    if ((options.protocol == HTTP || options.sse) && options.http_ports.count == 0) die("http_ports are needed");
    const char *marker = strstr(options.payload, SERIAL_MARKER);
    if (marker == NULL) die("the payload needs " SERIAL_MARKER);
    serial_at = (size_t)(marker - options.payload);
    if (options.names < 1 || options.names > NUMBERS_MAX || options.writers < 1 || options.writers > NUMBERS_MAX)
        die("names and writers: 1 to %d", NUMBERS_MAX);
    if (options.pipeline < 1 || options.replies < 1 || options.members < 1) die("pipeline, replies and members: at least 1");
    if ((options.user == NULL) != (options.password == NULL)) die("user and password: both or neither");
    if (options.ca != NULL) tls_context = new_tls_context();
    signal(SIGPIPE, SIG_IGN);
    raise_file_limit();
    poller = epoll_create1(0);
    outgoing = malloc(request_size * (size_t)options.pipeline + 1);
    recipients = calloc(MESSAGES_MAX, sizeof *recipients); /* only the pages in use take memory */
    if (outgoing == NULL || recipients == NULL) die("out of memory");
    if (options.source != NULL) connect_all(options.names, true);
    struct connection *writers = connect_all(options.writers, false);
    if (options.protocol == NATS) usleep(500000); /* NATS confirms a subscription before its other servers know of it */
    const long pipeline_max = options.pipeline;
    for (char line[100]; fgets(line, sizeof line, stdin) != NULL;) {
        double seconds;
        options.pipeline = pipeline_max;
        if (sscanf(line, "%lf %ld", &seconds, &options.pipeline) < 1) die("not a number of seconds: %s", line);
        if (options.pipeline < 1 || options.pipeline > pipeline_max) die("pipeline: 1 to %ld", pipeline_max);
        run(writers, seconds);
    }
    return 0;
}
