/* The bare relay beside which Riverbus' latency is measured: what this machine asks of any three nodes that flush.
 *
 * relay DIRECTORY PORT CHANNEL BYTES ROUND_US: three processes with one thread each. The leader takes PUBLISH on PORT, of
 * that channel and size only. In each round it sends what has come to both followers, and all three write and flush it.
 * The leader answers when one follower has it too. The last follower delivers to a subscriber on PORT + 2 when the leader
 * has it too. A round begins when the one before has ended, but at most every ROUND_US. There is no Raft, no history, no
 * checksum, and nothing is parsed. It serves one publisher and one subscriber at a time.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "samples.h"
#include "wire.h"

#define FILE_BYTES (16 << 20) /* written before, and then again and again: a flush finds its blocks there */
#define ROUND_BYTES_MAX (1 << 20)
#define MUST(condition) ((condition) ? (void)0 : err(1, "%s", #condition))

static struct {
    uint32_t size;
    char bytes[ROUND_BYTES_MAX];
} entry;
static const char *channel;
static size_t command_size;

static int listen_on(int port) {
    struct sockaddr_in address = {AF_INET, htons((uint16_t)port), {htonl(INADDR_LOOPBACK)}};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), one = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one); /* accepted sockets inherit it */
    MUST(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, 1) == 0);
    return fd;
}

static int next_client(int listener, const char *greeting) {
    char request[512];
    poll(&(struct pollfd){listener, POLLIN}, 1, -1);
    int fd = accept(listener, NULL, NULL);
    MUST(read(fd, request, sizeof request) > 0 && write(fd, greeting, strlen(greeting)) > 0);
    return fd;
}

static int open_log(int node) {
    int fd = open((char[]){(char)('1' + node), 0}, O_WRONLY | O_CREAT, 0600);
    for (int at = 0; at < FILE_BYTES; at += 4096) MUST(write(fd, entry.bytes, 4096) == 4096);
    MUST(fsync(fd) == 0);
    return fd;
}

static void store(int log) {
    static off_t at;
    if (at + entry.size > FILE_BYTES) at = 0;
    MUST(pwrite(log, entry.bytes, entry.size, at) == entry.size && fdatasync(log) == 0);
    at += entry.size;
}

static void follow(int leader, int log, int listener) {
    char request[512], confirmation[512], stored;
    resp_subscribe(channel, 1, request, confirmation, sizeof request);
    struct pollfd ready[] = {{leader, POLLIN}, {listener, POLLIN}};
    for (int subscriber = -1; poll(ready, 2, -1) > 0;) {
        if (ready[1].revents) close(subscriber), subscriber = next_client(listener, confirmation);
        if (!ready[0].revents) continue;
        if (recv(leader, &entry.size, sizeof entry.size, MSG_WAITALL) != sizeof entry.size) exit(0);
        MUST(recv(leader, entry.bytes, entry.size, MSG_WAITALL) == entry.size);
        store(log);
        MUST(write(leader, "a", 1) == 1);
        if (listener < 0) continue;
        MUST(read(leader, &stored, 1) == 1);
        for (size_t at = 0; at < entry.size; at += command_size)
            memcpy(entry.bytes + at + 8, "message", 7); /* in the place of PUBLISH */
        send(subscriber, entry.bytes, entry.size, MSG_NOSIGNAL);
    }
}

static void lead(int publisher, struct pollfd followers[2], int log, uint64_t round_ns) {
    static char answers[ROUND_BYTES_MAX];
    static ssize_t owed[2]; /* acknowledgements */
    ssize_t got;
    while ((got = read(publisher, entry.bytes, ROUND_BYTES_MAX - command_size)) > 0) {
        uint64_t next = now_ns() + round_ns;
        ssize_t rest = (ssize_t)((command_size - (size_t)got % command_size) % command_size);
        MUST(!rest || recv(publisher, entry.bytes + got, (size_t)rest, MSG_WAITALL) == rest);
        entry.size = (uint32_t)(got + rest);
        for (int each = 0; each < 2; owed[each++]++)
            MUST(write(followers[each].fd, &entry, sizeof entry.size + entry.size) > 0);
        store(log);
        MUST(write(followers[1].fd, "s", 1) == 1);
        while (owed[0] && owed[1] && poll(followers, 2, -1) > 0)
            for (int each = 0; each < 2; each++)
                if (followers[each].revents) {
                    MUST((got = read(followers[each].fd, answers, sizeof answers)) > 0);
                    owed[each] -= got;
                }
        size_t count = entry.size / command_size;
        for (size_t at = 0; at < count; at++) memcpy(answers + 4 * at, ":0\r\n", 4);
        send(publisher, answers, 4 * count, MSG_NOSIGNAL);
        struct timespec until = {(time_t)(next / 1000000000), (long)(next % 1000000000)};
        if (round_ns) clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL);
    }
    close(publisher);
}

int main(int count, char **arguments) {
    if (count != 6) errx(2, "relay DIRECTORY PORT CHANNEL BYTES ROUND_US");
    MUST(chdir(arguments[1]) == 0);
    int port = atoi(arguments[2]), one = 1, peers = listen_on(port + 1);
    channel = arguments[3];
    command_size = resp_publish(channel, make_payload(strtoul(arguments[4], NULL, 10))).size;
    struct pollfd followers[2];
    for (int each = 0; each < 2; each++) {
        struct sockaddr_in address = {AF_INET, htons((uint16_t)(port + 1)), {htonl(INADDR_LOOPBACK)}};
        int log = open_log(1 + each), listener = each ? listen_on(port + 2) : -1;
        int leader = socket(AF_INET, SOCK_STREAM, 0);
        setsockopt(leader, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        MUST(connect(leader, (struct sockaddr *)&address, sizeof address) == 0);
        if (fork() == 0) prctl(PR_SET_PDEATHSIG, SIGKILL), follow(leader, log, listener), exit(1);
        close(leader);
        poll(&(struct pollfd){peers, POLLIN}, 1, -1);
        followers[each] = (struct pollfd){accept(peers, NULL, NULL), POLLIN};
    }
    for (int log = open_log(0), listener = listen_on(port);;)
        lead(next_client(listener, "+PONG\r\n"), followers, log, 1000 * strtoul(arguments[5], NULL, 10));
}
