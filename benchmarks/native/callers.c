/* Callers that share connections, as those of a multiplexing client do. Each has at most one request in flight.
 *
 * Arguments are key=value, see `options`. Each `read` or `write` gives the bytes of a request, and the next `reply` what
 * must come back. A caller draws a request and a name at random. NAME_MARKER stands for the name's number, in requests
 * and replies. SERIAL_MARKER in a request becomes a rising number, and ANY_NUMBER in a reply matches any digits.
 * With `http`, a reply is the body of a response with status 200.
 *
 * All that a connection's callers ask in one turn of the loop is a batch, and goes out in one send. With `barrier` and its
 * `reply`, a batch that holds a write ends with that request, and its callers wait for that reply too.
 * Without `rate`, a caller asks again at once. With it, requests are due at even intervals. Their times count from then,
 * also if no caller is free.
 *
 * Each line on stdin is a number of seconds. The callers ask for that long and await their replies. Then a line of JSON
 * gives the requests, batches and times. A wrong or missing reply voids the run: exit code 1, with the reason on stderr.
 */
#define _GNU_SOURCE
#include <ctype.h>
#include <stdbool.h>
#include <string.h>

#include "loopback.h"
#include "markers.h"

#define NAME_DIGITS (sizeof NAME_MARKER - 1)
#define ANY_NUMBER '?'
#define HTTP_OK "HTTP/1.1 200 "
#define NAMES_MAX 10000 /* what their marker can hold */
#define REQUESTS_MAX 256
#define CALLERS_MAX 256
#define CALLS_MAX (2 * CALLERS_MAX) /* in flight on a connection: each may have a barrier behind it */
#define BUFFER_BYTES (1 << 17)

struct request {
    const char *bytes, *reply;
    bool is_write;
};

struct call {
    const struct request *request;
    char name[NAME_DIGITS];
    uint64_t due_ns;
    bool awaits_barrier;
};

struct connection {
    int fd;
    struct call calls[CALLS_MAX];             /* a ring, in which these four count up */
    uint64_t finished, answered, sent, added; /* each is at most the next */
    bool batch_has_write;
    size_t input_size, output_size;
    char input[BUFFER_BYTES], output[BUFFER_BYTES];
};

static struct {
    long port, callers, connections, names;
    bool http;
    double rate;     /* requests a second, of all callers; 0: a closed loop */
    double patience; /* seconds without any reply */
    struct request requests[REQUESTS_MAX], barrier;
    long request_count;
} options = {.callers = 1, .connections = 1, .names = 1, .patience = 30};

static struct {
    struct connection *connections[CALLERS_MAX]; /* a ring with that of each free caller, the longest idle first */
    long first, count;
} idle;

static struct period {
    uint64_t began_ns, until_ns, active_ns; /* active: the time of the last request or reply */
    uint64_t requests, batches;
    struct samples times;
} period;

static struct connection *connections;
static int poller;
static uint64_t now, serial;

static void release_caller(struct connection *connection) {
    idle.connections[(idle.first + idle.count) % CALLERS_MAX] = connection;
    idle.count++;
}

/* Takes a free caller, and returns its connection. */
static struct connection *take_caller(void) {
    struct connection *connection = idle.connections[idle.first];
    idle.first = (idle.first + 1) % CALLERS_MAX;
    idle.count--;
    return connection;
}

static struct call *call_at(struct connection *connection, uint64_t number) { return &connection->calls[number % CALLS_MAX]; }

/* --- requests --------------------------------------------------------------------------------------------------------- */

static void add_call(struct connection *connection, const struct request *request, uint64_t due_ns) {
    size_t size = strlen(request->bytes);
    if (connection->output_size + size >= BUFFER_BYTES) die("a batch of more than %d bytes", BUFFER_BYTES);
    uint64_t name = (uint64_t)(random() % options.names);
    char *bytes = connection->output + connection->output_size;
    strcpy(bytes, request->bytes);
    fill_in(bytes, NAME_MARKER, name);
    fill_in(bytes, SERIAL_MARKER, serial);
    serial++;
    connection->output_size += size;
    connection->batch_has_write |= request->is_write;

    struct call *call = call_at(connection, connection->added);
    *call = (struct call){.request = request, .due_ns = due_ns};
    write_digits(call->name, NAME_DIGITS, name);
    connection->added++;
}

static void send_batch(struct connection *connection) {
    if (connection->output_size == 0) return;
    bool needs_barrier = connection->batch_has_write && options.barrier.bytes != NULL;
    if (needs_barrier) {
        for (uint64_t at = connection->sent; at < connection->added; at++) call_at(connection, at)->awaits_barrier = true;
        add_call(connection, &options.barrier, now);
    }
    ssize_t written = send(connection->fd, connection->output, connection->output_size, MSG_NOSIGNAL);
    if (written != (ssize_t)connection->output_size) die("send: %m");
    connection->sent = connection->added;
    connection->output_size = 0;
    connection->batch_has_write = false;
    period.batches++;
    period.active_ns = now;
}

static uint64_t next_due_ns(void) {
    if (options.rate == 0) return now;
    return period.began_ns + (uint64_t)((double)period.requests * SECOND_NS / options.rate);
}

static bool can_ask(void) { return idle.count > 0 && next_due_ns() < period.until_ns; }

static void send_due_requests(void) {
    while (can_ask() && next_due_ns() <= now) {
        const struct request *request = &options.requests[random() % options.request_count];
        add_call(take_caller(), request, next_due_ns());
        period.requests++;
    }
    for (long at = 0; at < options.connections; at++) send_batch(&connections[at]);
}

/* --- replies: each function returns the end of what it has checked, or NULL while that is incomplete ------------------- */

static const char *check_http_head(const char *data) {
    const char *blank_line = strstr(data, "\r\n\r\n");
    if (blank_line == NULL) return NULL;
    if (strncmp(data, HTTP_OK, strlen(HTTP_OK)) != 0) die("a wrong reply: %.200s", data);
    return blank_line + strlen("\r\n\r\n");
}

static const char *check_reply(const struct call *call, const char *data, const char *end) {
    const char *at = options.http ? check_http_head(data) : data;
    if (at == NULL) return NULL;
    size_t name_digits = 0;
    for (const char *pattern = call->request->reply; *pattern != '\0'; pattern++) {
        if (at == end) return NULL;
        char expected = *pattern;
        bool begins_number = expected == ANY_NUMBER && isdigit(*at);
        if (begins_number) {
            at += strspn(at, "0123456789");
            continue;
        }
        if (expected == NAME_MARKER[0]) {
            expected = call->name[name_digits % NAME_DIGITS];
            name_digits++;
        }
        if (*at != expected) die("a wrong reply: %.200s", data);
        at++;
    }
    return at;
}

/* --- the run ---------------------------------------------------------------------------------------------------------- */

static void finish_answered_calls(struct connection *connection) {
    for (; connection->finished < connection->answered; connection->finished++) {
        const struct call *call = call_at(connection, connection->finished);
        if (call->request == &options.barrier) continue;
        add_sample(&period.times, call->due_ns, now);
        release_caller(connection);
    }
}

static void receive(struct connection *connection) {
    char *end = connection->input + connection->input_size;
    ssize_t got = recv(connection->fd, end, BUFFER_BYTES - 1 - connection->input_size, 0);
    if (got <= 0) die("the server closed a connection");
    end += got;
    *end = '\0';
    const char *rest = connection->input;
    while (rest < end) {
        if (connection->answered == connection->sent) die("a reply without a request: %.200s", rest);
        const struct call *call = call_at(connection, connection->answered);
        const char *next = check_reply(call, rest, end);
        if (next == NULL) break;
        rest = next;
        connection->answered++;
        if (!call->awaits_barrier) finish_answered_calls(connection);
    }
    connection->input_size = (size_t)(end - rest);
    memmove(connection->input, rest, connection->input_size);
    period.active_ns = now;
}

static void turn(void) {
    send_due_requests();
    struct epoll_event events[EVENTS_MAX];
    uint64_t give_up_ns = period.active_ns + (uint64_t)(options.patience * SECOND_NS);
    int ready = wait_for_input(poller, events, can_ask() ? next_due_ns() : give_up_ns);
    now = now_ns();
    if (now >= give_up_ns) die("%ld requests got no reply", options.callers - idle.count);
    for (int at = 0; at < ready; at++) receive(&connections[events[at].data.u32]);
}

static void run(double seconds) {
    now = now_ns();
    period = (struct period){.began_ns = now, .until_ns = now + (uint64_t)(seconds * SECOND_NS), .active_ns = now};
    while (can_ask() || idle.count < options.callers) turn();
    double passed = (double)(now - period.began_ns) / SECOND_NS;
    printf("{");
    print_samples("reply_us", &period.times);
    printf("\"sent\": %lu, \"batches\": %lu, \"seconds\": %.6f}\n", period.requests, period.batches, passed);
    fflush(stdout);
    free(period.times.values);
}

static struct request *add_request(const char *bytes, bool is_write) {
    if (options.request_count == REQUESTS_MAX) die("more than %d requests", REQUESTS_MAX);
    struct request *request = &options.requests[options.request_count];
    *request = (struct request){.bytes = bytes, .reply = "", .is_write = is_write};
    options.request_count++;
    return request;
}

static struct request *set_barrier(const char *bytes) {
    options.barrier = (struct request){.bytes = bytes, .reply = ""};
    return &options.barrier;
}

static void parse(char *value) {
    static struct request *latest;
    const char *key = strsep(&value, "=");
    if (value == NULL) die("not key=value: %s", key);
#define KEY(name) (strcmp(key, name) == 0)
    if (KEY("port")) options.port = atol(value);
    else if (KEY("callers")) options.callers = atol(value);
    else if (KEY("connections")) options.connections = atol(value);
    else if (KEY("names")) options.names = atol(value);
    else if (KEY("http")) options.http = atol(value) != 0;
    else if (KEY("rate")) options.rate = atof(value);
    else if (KEY("patience")) options.patience = atof(value);
    else if (KEY("read")) latest = add_request(value, false);
    else if (KEY("write")) latest = add_request(value, true);
    else if (KEY("barrier")) latest = set_barrier(value);
    else if (KEY("reply") && latest != NULL) latest->reply = value;
    else die("no such option here: %s", key);
#undef KEY
}

static void connect_all(void) {
    poller = new_poller();
    connections = calloc((size_t)options.connections, sizeof *connections);
    if (connections == NULL) die("out of memory");
    struct timeval patience = {.tv_sec = (time_t)options.patience + 1};
    for (long at = 0; at < options.connections; at++) {
        int fd = connect_to((int)options.port);
        if (fd < 0) die("connect: %m");
        setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience);
        watch(poller, fd, (uint32_t)at);
        connections[at].fd = fd;
    }
    for (long caller = 0; caller < options.callers; caller++) release_caller(&connections[caller % options.connections]);
}

int main(int count, char **arguments) {
    for (int at = 1; at < count; at++) parse(arguments[at]);
    if (options.port == 0 || options.request_count == 0) die("a port and a request are needed");
    if (options.names < 1 || options.names > NAMES_MAX) die("names: 1 to %d", NAMES_MAX);
    if (options.callers < 1 || options.callers > CALLERS_MAX) die("callers: 1 to %d", CALLERS_MAX);
    if (options.connections < 1 || options.connections > options.callers) die("connections: 1 to the number of callers");
    connect_all();
    for (char line[100]; fgets(line, sizeof line, stdin) != NULL;) run(atof(line));
    return 0;
}
