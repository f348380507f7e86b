/* relay DELAY_US FROM:TO ...   Passes TCP between ports of 127.0.0.1, and delays all bytes in each direction.
 *
 * It prints "ready" once it listens. All chunks have the same delay, so one queue keeps them in the order of their times.
 * Sends block: a server that stops reading holds up all links, which bounds the queue.
 */
#define _GNU_SOURCE
#include <stdbool.h>
#include <string.h>

#include "loopback.h"

#define DESCRIPTORS_MAX 1024
#define CHUNK_BYTES_MAX (1 << 18)

struct chunk {
    struct chunk *next;
    uint64_t due_ns;
    int source;
    size_t size; /* 0: the source has ended */
    char data[];
};

static struct endpoint {
    int target_port; /* of a listener; otherwise 0 */
    int partner;     /* the socket that gets what this one reads */
    bool has_ended;  /* its partner has got all of that */
} endpoints[DESCRIPTORS_MAX];

static int poller;
static uint64_t delay_ns;
static struct chunk *oldest, *newest;

static void add_endpoint(int fd, struct endpoint endpoint) {
    if (fd >= DESCRIPTORS_MAX) die("more than %d descriptors", DESCRIPTORS_MAX);
    endpoints[fd] = endpoint;
    watch(poller, fd, (uint32_t)fd);
}

static void add_route(const char *route) {
    int port, target_port;
    if (sscanf(route, "%d:%d", &port, &target_port) != 2) die("not FROM:TO: %s", route);
    int fd = new_socket();
    struct sockaddr_in address = loopback(port);
    if (bind(fd, (struct sockaddr *)&address, sizeof address) != 0) die("bind: %m");
    if (listen(fd, SOMAXCONN) != 0) die("listen: %m");
    add_endpoint(fd, (struct endpoint){.target_port = target_port});
}

static void accept_link(int listener) {
    int client = accept(listener, NULL, NULL);
    if (client < 0) return;
    int server = connect_to(endpoints[listener].target_port);
    if (server < 0) {
        close(client);
        return;
    }
    add_endpoint(client, (struct endpoint){.partner = server});
    add_endpoint(server, (struct endpoint){.partner = client});
}

static void read_chunk(int source) {
    static char data[CHUNK_BYTES_MAX];
    ssize_t got = read(source, data, sizeof data);
    size_t size = got > 0 ? (size_t)got : 0;
    if (size == 0) epoll_ctl(poller, EPOLL_CTL_DEL, source, NULL);
    struct chunk *chunk = malloc(sizeof *chunk + size);
    if (chunk == NULL) die("out of memory");
    *chunk = (struct chunk){.due_ns = now_ns() + delay_ns, .source = source, .size = size};
    memcpy(chunk->data, data, size);
    if (oldest == NULL) oldest = chunk;
    else newest->next = chunk;
    newest = chunk;
}

/* Passes the end of one direction on, and closes the link after the second. */
static void pass_end(int source) {
    int partner = endpoints[source].partner;
    endpoints[source].has_ended = true;
    shutdown(partner, SHUT_WR);
    if (!endpoints[partner].has_ended) return;
    close(source);
    close(partner);
}

static void pass_due_chunks(void) {
    while (oldest != NULL && oldest->due_ns <= now_ns()) {
        struct chunk *chunk = oldest;
        oldest = chunk->next;
        if (chunk->size == 0) pass_end(chunk->source);
        else send(endpoints[chunk->source].partner, chunk->data, chunk->size, MSG_NOSIGNAL);
        free(chunk);
    }
}

int main(int count, char **arguments) {
    if (count < 3) die("usage: relay DELAY_US FROM:TO ...");
    delay_ns = strtoull(arguments[1], NULL, 10) * 1000;
    poller = new_poller();
    for (int at = 2; at < count; at++) add_route(arguments[at]);
    puts("ready");
    fflush(stdout);
    for (;;) {
        struct epoll_event events[EVENTS_MAX];
        uint64_t until_ns = oldest != NULL ? oldest->due_ns : now_ns() + SECOND_NS;
        int ready = wait_for_input(poller, events, until_ns);
        for (int at = 0; at < ready; at++) {
            int fd = (int)events[at].data.u32;
            bool is_listener = endpoints[fd].target_port != 0;
            if (is_listener) accept_link(fd);
            else read_chunk(fd);
        }
        pass_due_chunks();
    }
}
