/* Thousands of pages and the backend that sends them events, in one thread: epoll, raw bytes, no client library.
 *
 * Pages speak the Pusher protocol or Centrifugo's. Arguments are key=value, see `options`. Then commands come on stdin, a
 * line each, and each is answered by a line with a JSON object once it is done:
 *   open                        All pages connect and subscribe.
 *   publish COUNT RATE SECONDS  The backend sends the next events: RATE a second, or one after the other on each connection
 *                               if it is 0. It ends at COUNT or, if that is 0, after SECONDS; then all pages get all of it.
 *   expect                      Another process sends event 0, and each page must get it once. `last_ns`: when the last did.
 *   ping                        Each page sends `pusher:ping`, and waits for the answer.
 *   keepalive                   The same, but the ping asks for keepalives. `pongs` counts them during a later `watch`.
 *   return COUNT PORTS          So many pages will lose their node. They come back to these ports.
 *   watch SECONDS               The pages do nothing; what they are told is counted.
 * An event is due at its time whatever happened to those before it, and its latency counts from then. A request is bytes of
 * a file, all of one size; its event has the text #NUMBER#, in eight digits, by which pages know it. Exit code 1: the run is
 * void, reason on stderr. Longer than 400 lines, as its parts share one state and one loop.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common.h"
#include "hmac.h"
#include "samples.h"

#define PATIENCE_NS 60000000000u /* for a command to be done, or for one more page to subscribe */
#define DRAIN_NS 10000000000u    /* for the last events to arrive */
#define AGAIN_NS 1000000000u     /* a page whose try has failed waits so long, as pusher-js does */
#define PING_NS 1000000u
#define PINGS_MAX (1u << 16) /* in flight, at most */
#define PAGE_PINGS_MAX 16    /* in flight: those of real pages are spread over time */
#define MARK_SIZE 10         /* #00000000# */
#define NAP_NS 500000u       /* real pages are elsewhere: a server should not have to wake this process for each of them */

static struct {
    bool centrifugo, presence; /* presence: each page is a user of its own */
    struct ports pages_at, post, ping;
    long pages, channels, first, posters; /* first: the first page's number, which is its user's id */
    long opening_max;                     /* pages that connect at one time; 0: all */
    size_t size;                          /* of a request */
    const char *key, *secret, *channel, *requests;
    const char *source; /* the pages' own address: one has only some 28,000 ports */
} options = {.channels = 1, .posters = 1, .key = "app-key", .secret = "app-secret", .channel = "bench"};

enum stage { AWAY, DIALING, UPGRADING, GREETING, SUBSCRIBING, LIVE };

struct page {
    int fd;
    enum stage stage;
    char *rest; /* what was read and is not a whole frame yet */
    size_t rest_size;
    uint64_t back_at, events;
};

struct poster {
    int fd;
    uint64_t due; /* of the request that it waits for; 0: none */
    size_t in_size;
    char in[8192];
};

struct line { /* of pages that will connect, in order */
    uint32_t *numbers;
    size_t head, tail;
};

enum kind { PAGE, POSTER, PINGER };

static struct page *pages;
static struct poster *posters;
static struct line soon, later;
static int poller, pinger = -1;
static long live, opening, dialed, lost, tries, member_events, busy, ponged;
static uint64_t now, first_lost_ns, pinged_from, ping_due, pings, pongs, ping_times[PINGS_MAX];
static char *requests;
static uint64_t request_count, next_request, delivered, *event_due;
static uint32_t *event_pages; /* how many pages have it */
static struct samples ack_times, deliver_times, last_times, return_times, pong_times;
static char scratch[1 << 20];

/* --- connections ---------------------------------------------------------------------------------------------------- */

static void watch(int fd, enum kind kind, long number, int change, uint32_t events) {
    struct epoll_event event = {.events = events, .data.u64 = (uint64_t)kind << 32 | (uint64_t)number};
    epoll_ctl(poller, change, fd, &event);
}

/* Connections of a kind are dealt over its ports in turn. */
static int dial(const struct ports *ports, long turn, enum kind kind, long number) {
    if (ports->count == 0) die("no port given for a connection of kind %d", kind);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)ports->numbers[turn % ports->count])};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int fd = socket(AF_INET, SOCK_STREAM | (kind == PAGE ? SOCK_NONBLOCK : 0), 0), one = 1;
    if (fd < 0) die("socket: %m");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    if (kind == PAGE && options.source != NULL) {
        struct sockaddr_in source = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(options.source)};
        setsockopt(fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &one, sizeof one);
        if (bind(fd, (struct sockaddr *)&source, sizeof source) != 0) die("bind to %s: %m", options.source);
    }
    if (connect(fd, (struct sockaddr *)&address, sizeof address) != 0 && errno != EINPROGRESS) die("connect: %m");
    watch(fd, kind, number, EPOLL_CTL_ADD, kind == PAGE ? EPOLLIN | EPOLLOUT : EPOLLIN);
    return fd;
}

static void wait_in(struct line *line, struct page *page, uint64_t delay_ns) {
    page->stage = AWAY;
    page->back_at = now + delay_ns;
    line->numbers[line->tail++ % (size_t)options.pages] = (uint32_t)(page - pages);
}

static void lose(struct page *page) {
    bool was_live = page->stage == LIVE;
    close(page->fd);
    free(page->rest);
    page->rest = NULL, page->rest_size = 0;
    if (was_live) {
        live--;
        if (lost++ == 0) first_lost_ns = now;
    } else {
        opening--;
    }
    wait_in(was_live ? &soon : &later, page, was_live ? 0 : AGAIN_NS);
}

/* Connects the pages whose time has come, and returns when the next is due. */
static uint64_t dial_due(struct line *line) {
    for (; line->head < line->tail; line->head++) {
        uint32_t number = line->numbers[line->head % (size_t)options.pages];
        if (pages[number].back_at > now) return pages[number].back_at;
        if (options.opening_max && opening == options.opening_max) break;
        pages[number].fd = dial(&options.pages_at, dialed++, PAGE, number);
        pages[number].stage = DIALING;
        tries++, opening++;
    }
    return now + PATIENCE_NS;
}

/* Masked by zeros: the text as it is. */
static void say(struct page *page, int kind, const char *text, size_t size) {
    char frame[1024] = {(char)(0x80 | kind), (char)(0x80 | (size < 126 ? size : 126)), (char)(size >> 8), (char)size};
    size_t head = size < 126 ? 6 : 8;
    if (size < 126) frame[2] = frame[3] = 0;
    if (head + size > sizeof frame) die("too long for a page: %.*s", (int)size, text);
    memcpy(frame + head, text, size);
    send(page->fd, frame, head + size, MSG_NOSIGNAL); /* if it fails, the connection has ended: read_page notices */
}

static void upgrade(struct page *page) {
    char request[512], path[200];
    snprintf(path, sizeof path, "/app/%s?protocol=7&client=bench&version=1", options.key);
    int size = snprintf(request, sizeof request,
                        "GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHBhZ2VzIG9mIGEgcg==\r\n\r\n",
                        options.centrifugo ? "/connection/websocket" : path);
    watch(page->fd, PAGE, page - pages, EPOLL_CTL_MOD, EPOLLIN);
    page->stage = UPGRADING;
    send(page->fd, request, (size_t)size, MSG_NOSIGNAL); /* if it fails, the connection has ended: read_page notices */
}

/* --- what pages are told -------------------------------------------------------------------------------------------- */

static bool has(const char *text, size_t size, const char *words) { return memmem(text, size, words, strlen(words)) != NULL; }

static void subscribe(struct page *page, const char *greeting, size_t size) {
    static const char before[] = "\\\"socket_id\\\":\\\"";
    char request[1024], text[600], member[64], channel[200], signature[65], socket_id[64] = "";
    long number = page - pages;
    snprintf(channel, sizeof channel, "%s%ld", options.channel, number % options.channels);
    if (options.centrifugo) {
        snprintf(request, sizeof request, "{\"id\":2,\"subscribe\":{\"channel\":\"%s\"}}", channel);
    } else if (options.presence) {
        const char *at = memmem(greeting, size, before, sizeof before - 1);
        if (at == NULL) die("no socket_id: %.*s", (int)size, greeting);
        sscanf(at + sizeof before - 1, "%63[0-9.]", socket_id);
        snprintf(member, sizeof member, "{\"user_id\":\"%ld\"}", options.first + number);
        snprintf(text, sizeof text, "%s:%s:%s", socket_id, channel, member);
        hmac_hex(options.secret, text, signature);
        snprintf(request, sizeof request,
                 "{\"event\":\"pusher:subscribe\",\"data\":{\"channel\":\"%s\",\"auth\":\"%s:%s\","
                 "\"channel_data\":\"{\\\"user_id\\\":\\\"%ld\\\"}\"}}",
                 channel, options.key, signature, options.first + number);
    } else {
        snprintf(request, sizeof request, "{\"event\":\"pusher:subscribe\",\"data\":{\"channel\":\"%s\"}}", channel);
    }
    say(page, 1, request, strlen(request));
    page->stage = SUBSCRIBING;
}

static void on_event(struct page *page, const char *text, size_t size) {
    const char *end = text + size;
    for (const char *at = text; (at = memchr(at, '#', (size_t)(end - at))) != NULL; at += MARK_SIZE) {
        uint64_t number = 0;
        if (end - at < MARK_SIZE || at[MARK_SIZE - 1] != '#') die("not an event that was sent: %.*s", (int)size, text);
        for (int digit = 1; digit < MARK_SIZE - 1; digit++) number = 10 * number + (uint64_t)(at[digit] - '0');
        if (number >= next_request) die("an event that was not sent: %.*s", (int)size, text);
        delivered++, page->events++;
        add_sample(&deliver_times, event_due[number], now);
        if (++event_pages[number] == options.pages) add_sample(&last_times, event_due[number], now);
    }
}

static void on_text(struct page *page, const char *text, size_t size) {
    if (page->stage == LIVE && memchr(text, '#', size) != NULL) {
        on_event(page, text, size);
    } else if (has(text, size, "\"code\":4100")) {
        return; /* this node can't take it now: the connection ends, and the page comes back */
    } else if (has(text, size, "error")) {
        die("a page is refused: %.*s", (int)size, text);
    } else if (options.centrifugo && size == 2) {
        say(page, 1, "{}", 2); /* it asks whether the page is there */
    } else if (has(text, size, "\"pusher:ping\"")) {
        say(page, 1, "{\"event\":\"pusher:pong\"}", 23);
    } else if (has(text, size, "\"pusher:pong\"")) {
        ponged++;
    } else if (has(text, size, "pusher_internal:member_")) {
        member_events++;
    } else if (page->stage == GREETING && has(text, size, options.centrifugo ? "\"connect\"" : "connection_established")) {
        subscribe(page, text, size);
    } else if (page->stage == SUBSCRIBING && has(text, size, options.centrifugo ? "\"subscribe\"" : "subscription_succeeded")) {
        page->stage = LIVE;
        live++, opening--;
        if (first_lost_ns) add_sample(&return_times, first_lost_ns, now);
    }
}

/* Returns the size of the frame at `data`, or 0 if it is not whole. */
static size_t take_frame(struct page *page, const char *data, size_t size) {
    const uint8_t *bytes = (const uint8_t *)data;
    if (size < 2) return 0;
    size_t head = bytes[1] < 126 ? 2 : bytes[1] == 126 ? 4 : 10, length = bytes[1] < 126 ? bytes[1] : 0;
    if (size < head) return 0;
    for (size_t at = 2; at < head; at++) length = length << 8 | bytes[at];
    if (size < head + length) return 0;
    if ((bytes[0] & 15) == 9) say(page, 10, data + head, length);
    if ((bytes[0] & 15) == 1) on_text(page, data + head, length);
    return head + length;
}

static void read_page(struct page *page) {
    now = now_ns();
    ssize_t got = recv(page->fd, scratch + page->rest_size, sizeof scratch - page->rest_size, 0);
    if (got < 0 && errno == EAGAIN) return;
    if (got <= 0) {
        lose(page);
        return;
    }
    size_t size = page->rest_size + (size_t)got, used = 0, taken;
    if (page->rest_size) memcpy(scratch, page->rest, page->rest_size);
    if (page->stage == UPGRADING) {
        const char *end = memmem(scratch, size, "\r\n\r\n", 4);
        if (end != NULL) {
            if (!has(scratch, size, " 101 ")) die("no WebSocket: %.*s", (int)(end - scratch), scratch);
            used = (size_t)(end - scratch) + 4;
            page->stage = GREETING;
            if (options.centrifugo) say(page, 1, "{\"id\":1,\"connect\":{}}", 21);
        }
    }
    while (page->stage > UPGRADING && (taken = take_frame(page, scratch + used, size - used)) != 0) used += taken;
    free(page->rest);
    page->rest = NULL;
    page->rest_size = size - used;
    if (page->rest_size == sizeof scratch) die("a frame without end");
    if (page->rest_size) page->rest = memcpy(malloc(page->rest_size), scratch + used, page->rest_size);
}

/* --- the backend, and a Redis client that only wants to know how long it waits -------------------------------------- */

static void post(struct poster *poster, uint64_t due) {
    uint64_t number = next_request++;
    if (number < request_count) event_due[number] = due;
    if (number >= request_count && options.pages) die("the file has only %lu requests", request_count);
    poster->due = due;
    busy++;
    const char *request = requests + number % request_count * options.size;
    if (send(poster->fd, request, options.size, MSG_NOSIGNAL) != (ssize_t)options.size) die("send: %m");
}

static void read_answer(struct poster *poster) {
    ssize_t got = recv(poster->fd, poster->in + poster->in_size, sizeof poster->in - poster->in_size - 1, MSG_DONTWAIT);
    if (got < 0 && errno == EAGAIN) return;
    if (got <= 0) die("the server closed a backend's connection");
    poster->in[poster->in_size += (size_t)got] = 0;
    const char *end = strstr(poster->in, "\r\n\r\n"), *length = strcasestr(poster->in, "\r\ncontent-length:");
    if (end == NULL) return;
    if (length == NULL || strncmp(poster->in, "HTTP/1.1 200 ", 13) != 0) die("not accepted: %s", poster->in);
    if (poster->in_size < (size_t)(end - poster->in) + 4 + strtoul(length + 17, NULL, 10)) return;
    if (strstr(end, "\"error\"") != NULL) die("not accepted: %s", end + 4);
    add_sample(&ack_times, poster->due, now = now_ns());
    poster->due = poster->in_size = 0;
    busy--;
}

static void ping(void) {
    for (; ping_due <= now && pings - pongs < PINGS_MAX; ping_due += PING_NS) {
        ping_times[pings++ % PINGS_MAX] = ping_due;
        if (send(pinger, "*1\r\n$4\r\nPING\r\n", 14, MSG_NOSIGNAL) != 14) die("PING: %m");
    }
}

static void read_pongs(void) {
    static size_t bytes;
    ssize_t got = recv(pinger, scratch, sizeof scratch, 0);
    if (got <= 0) die("the server closed the connection that sends PING");
    now = now_ns();
    for (bytes += (size_t)got; bytes >= 7; bytes -= 7) { /* +PONG */
        uint64_t due = ping_times[pongs++ % PINGS_MAX];
        if (due >= pinged_from) add_sample(&pong_times, due, now);
    }
}

/* --- commands ------------------------------------------------------------------------------------------------------- */

static void turn(uint64_t wake_ns) {
    struct epoll_event events[1024];
    uint64_t soon_ns = dial_due(&soon), later_ns = dial_due(&later);
    if (pinger >= 0) ping(), wake_ns = wake_ns < ping_due ? wake_ns : ping_due;
    wake_ns = wake_ns < soon_ns ? wake_ns : soon_ns, wake_ns = wake_ns < later_ns ? wake_ns : later_ns;
    uint64_t wait_ns = wake_ns > now + 50000 ? wake_ns - now : 50000; /* who spins takes a core from the servers */
    if (options.pages && wait_ns > NAP_NS) wait_ns = NAP_NS;
    struct timespec wait = {(time_t)(wait_ns / 1000000000u), (long)(wait_ns % 1000000000u)}, at_once = {0, 0};
    if (options.pages) nanosleep(&wait, NULL);
    int count = epoll_pwait2(poller, events, 1024, options.pages ? &at_once : &wait, NULL);
    now = now_ns();
    for (int at = 0; at < count; at++) {
        uint64_t number = events[at].data.u64 & UINT32_MAX;
        enum kind kind = (enum kind)(events[at].data.u64 >> 32);
        if (kind == PINGER) read_pongs();
        else if (kind == POSTER) read_answer(&posters[number]);
        else if (pages[number].stage == DIALING && events[at].events == EPOLLOUT) upgrade(&pages[number]);
        else read_page(&pages[number]);
    }
}

/* Until all pages are subscribed, and `count` of them were not meanwhile. */
static void gather(long count) {
    uint64_t until = now + PATIENCE_NS;
    for (long most = live; live < options.pages || lost < count;) {
        if (live > most) most = live, until = now + PATIENCE_NS;
        if (now > until) die("%ld of %ld pages are subscribed, %ld were lost", live, options.pages, lost);
        turn(now + 100000000u);
    }
}

static void publish(uint64_t count, double rate, double seconds) {
    if (posters == NULL) { /* not before: servers end idle connections */
        posters = calloc((size_t)options.posters, sizeof *posters);
        for (long at = 0; at < options.posters; at++) posters[at].fd = dial(&options.post, at, POSTER, at);
    }
    uint64_t start = now = now_ns(), sent = 0, wanted = delivered, end = now + (uint64_t)(seconds * 1e9), drained = 0;
    while (drained == 0 || (now < drained && (busy || delivered < wanted))) {
        uint64_t wake = now + 100000000u;
        for (long number = 0; number < options.posters && drained == 0; number++) {
            uint64_t due = rate > 0 ? start + (uint64_t)((double)sent * 1e9 / rate) : now;
            if (count ? sent == count : now >= end) {
                drained = now + DRAIN_NS;
            } else if (due > now) {
                wake = due;
                break;
            } else if (posters[number].due == 0) {
                post(&posters[number], due);
                sent++, wanted += (uint64_t)options.pages;
            }
        }
        turn(wake);
    }
    if (busy) die("%ld requests have no answer", busy);
    printf("\"sent\": %lu, \"undelivered\": %lu, ", sent, wanted - delivered);
}

static void expect(void) {
    static uint64_t due;
    static uint32_t reached;
    if (options.requests != NULL || next_request) die("only pages without a backend expect an event, and only one");
    event_due = &due, event_pages = &reached;
    event_due[next_request++] = now;
    for (uint64_t until = now + PATIENCE_NS; reached < options.pages && now < until;) turn(until);
    long missed = 0;
    for (long number = 0; number < options.pages; number++) missed += pages[number].events != 1;
    printf("\"undelivered\": %ld, \"last_ns\": %lu, ", missed, now);
}

static void ping_from_all(const char *data) {
    char text[100];
    size_t size = (size_t)snprintf(text, sizeof text, "{\"event\":\"pusher:ping\",\"data\":%s}", data);
    long sent = ponged = 0;
    for (uint64_t until = now + PATIENCE_NS; ponged < options.pages || sent < options.pages; turn(until)) {
        if (now > until) die("%ld of %ld pings have an answer", ponged, options.pages);
        while (sent < options.pages && sent - ponged < PAGE_PINGS_MAX) say(&pages[sent++], 1, text, size);
    }
}

static void carry_out(const char *command) {
    char ports[200];
    long count;
    double rate, seconds;
    uint64_t start = now = now_ns();
    lost = tries = member_events = ponged = 0;
    first_lost_ns = 0;
    pinged_from = ping_due = now;
    printf("{");
    if (strcmp(command, "open\n") == 0) gather(0);
    else if (strcmp(command, "expect\n") == 0) expect();
    else if (strcmp(command, "ping\n") == 0) ping_from_all("{}");
    else if (strcmp(command, "keepalive\n") == 0) ping_from_all("{\"keepalive\":true}");
    else if (sscanf(command, "publish %ld %lf %lf", &count, &rate, &seconds) == 3) publish((uint64_t)count, rate, seconds);
    else if (sscanf(command, "return %ld %199s", &count, ports) == 2) options.pages_at = parse_ports(ports), gather(count);
    else if (sscanf(command, "watch %lf", &seconds) == 1)
        for (uint64_t until = now + (uint64_t)(seconds * 1e9); now < until;) turn(until);
    else die("no such command: %s", command);
    struct samples *all[] = {&ack_times, &deliver_times, &last_times, &return_times, &pong_times};
    const char *names[] = {"ack_us", "deliver_us", "last_us", "return_us", "ping_us"};
    for (int at = 0; at < 5; at++) print_samples(names[at], all[at]), all[at]->count = 0;
    printf("\"pongs\": %ld, ", ponged);
    printf("\"seconds\": %.6f, \"lost\": %ld, \"tries\": %ld, \"member_events\": %ld}\n", (double)(now - start) / 1e9, lost,
           tries, member_events);
    fflush(stdout);
}

static void parse(const char *argument) {
    const char *value = strchr(argument, '=');
    if (value == NULL) die("not key=value: %s", argument);
    size_t size = (size_t)(value++ - argument);
#define KEY(name) (size == strlen(name) && memcmp(argument, name, size) == 0)
    if (KEY("protocol")) options.centrifugo = strcmp(value, "centrifugo") == 0;
    else if (KEY("presence")) options.presence = atoi(value) != 0;
    else if (KEY("ports")) options.pages_at = parse_ports(value);
    else if (KEY("post_ports")) options.post = parse_ports(value);
    else if (KEY("ping_ports")) options.ping = parse_ports(value);
    else if (KEY("pages")) options.pages = atol(value);
    else if (KEY("channels")) options.channels = atol(value);
    else if (KEY("first")) options.first = atol(value);
    else if (KEY("posters")) options.posters = atol(value);
    else if (KEY("opening")) options.opening_max = atol(value);
    else if (KEY("source")) options.source = value;
    else if (KEY("size")) options.size = (size_t)atol(value);
    else if (KEY("requests")) options.requests = value;
    else if (KEY("channel")) options.channel = value;
    else die("no such option: %s", argument);
#undef KEY
}

static void read_requests(void) {
    FILE *file = fopen(options.requests, "rb");
    if (file == NULL || options.size == 0) die("%s: %m", options.requests);
    fseek(file, 0, SEEK_END);
    request_count = (uint64_t)ftell(file) / options.size;
    requests = malloc(request_count * options.size);
    rewind(file);
    if (fread(requests, options.size, request_count, file) != request_count) die("%s: %m", options.requests);
    fclose(file);
    event_due = calloc(request_count, sizeof *event_due);
    event_pages = calloc(request_count, sizeof *event_pages);
}

int main(int count, char **arguments) {
    for (int at = 1; at < count; at++) parse(arguments[at]);
    raise_file_limit();
    poller = epoll_create1(0);
    now = now_ns();
    pages = calloc((size_t)options.pages + 1, sizeof *pages);
    soon.numbers = calloc((size_t)options.pages + 1, sizeof *soon.numbers);
    later.numbers = calloc((size_t)options.pages + 1, sizeof *later.numbers);
    for (long number = 0; number < options.pages; number++) wait_in(&soon, &pages[number], 0);
    if (options.requests != NULL) {
        read_requests();
    }
    if (options.ping.count) pinger = dial(&options.ping, 0, PINGER, 0);
    for (char command[300]; fgets(command, sizeof command, stdin) != NULL;) carry_out(command);
    return 0;
}
