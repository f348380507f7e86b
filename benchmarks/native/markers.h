/* Markers in a request, which a generator overwrites with as many digits. */
#ifndef MARKERS_H
#define MARKERS_H

#include <stdint.h>
#include <string.h>

#define NAME_MARKER "@@@@"
#define SERIAL_MARKER "#########"

static void write_digits(char *at, size_t digits, uint64_t number) {
    for (; digits > 0; digits--, number /= 10) at[digits - 1] = (char)('0' + number % 10);
}

static void fill_in(char *request, const char *marker, uint64_t number) {
    for (char *at = request; (at = strstr(at, marker)) != NULL;) write_digits(at, strlen(marker), number);
}

#endif
