/* Sockets of 127.0.0.1, and a wait for them that is finer than a millisecond. */
#ifndef LOOPBACK_H
#define LOOPBACK_H

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "common.h"
#include "samples.h"

#define EVENTS_MAX 256
#define SECOND_NS 1000000000u

static struct sockaddr_in loopback(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    return address;
}

/* Returns a socket that sends at once. A listener passes that on to what it accepts. */
static int new_socket(void) {
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (fd < 0) die("socket: %m");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    return fd;
}

/* Returns a connected socket, or -1. */
static int connect_to(int port) {
    int fd = new_socket();
    struct sockaddr_in address = loopback(port);
    if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) return fd;
    close(fd);
    return -1;
}

static int new_poller(void) {
    prctl(PR_SET_TIMERSLACK, 1); /* otherwise each timeout may be 50 us late */
    return epoll_create1(0);
}

/* Makes the poller report input at this socket, with this number. */
static void watch(int poller, int fd, uint32_t number) {
    struct epoll_event event = {.events = EPOLLIN, .data.u32 = number};
    if (epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event) != 0) die("epoll: %m");
}

/* Waits for input or until that time, and returns the number of events. */
static int wait_for_input(int poller, struct epoll_event events[EVENTS_MAX], uint64_t until_ns) {
    uint64_t now = now_ns();
    uint64_t left = until_ns > now ? until_ns - now : 0;
    struct timespec timeout = {.tv_sec = (time_t)(left / SECOND_NS), .tv_nsec = (long)(left % SECOND_NS)};
    struct pollfd all = {.fd = poller, .events = POLLIN};
    if (ppoll(&all, 1, &timeout, NULL) <= 0) return 0;
    return epoll_wait(poller, events, EVENTS_MAX, 0);
}

#endif
