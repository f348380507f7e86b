/* What all load generators need: a way to fail, lists of ports, and enough file descriptors. */
#ifndef COMMON_H
#define COMMON_H

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>

#define PORTS_MAX 16

struct ports {
    int numbers[PORTS_MAX];
    int count;
};

static void die(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vfprintf(stderr, format, arguments);
    va_end(arguments);
    fputc('\n', stderr);
    exit(1);
}

static struct ports parse_ports(const char *text) {
    struct ports ports = {{0}, 0};
    for (char *rest = (char *)text; *rest && ports.count < PORTS_MAX; rest += *rest == ',')
        ports.numbers[ports.count++] = (int)strtol(rest, &rest, 10);
    return ports;
}

static void raise_file_limit(void) {
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);
}

#endif
