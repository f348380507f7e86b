/* What pacing.h puts in the place of libc's functions. Each counts its steps, and works on long strings in pieces. */

#define pacing_c
#define LUA_CORE

#include "lua.h"

#include "lobject.h"
#include "lstate.h"

#define PIECE_BYTES 32768
/* `strtod` can't be interrupted, so a longer string is no number. */
#define NUMERAL_BYTES_MAX 65536

long long luai_steps;

static size_t piece_of(size_t size) { return size < PIECE_BYTES ? size : PIECE_BYTES; }

/* Page faults take most of the time. */
void *luai_copy(void *to, const void *from, size_t size) {
  for (size_t at = 0, piece; (piece = piece_of(size - at)) > 0; at += piece) {
    memcpy((char *)to + at, (const char *)from + at, piece);
    luai_work(piece / 2);
  }
  return to;
}

int luai_compare(const void *left, const void *right, size_t size) {
  for (size_t at = 0, piece; (piece = piece_of(size - at)) > 0; at += piece) {
    int order = memcmp((const char *)left + at, (const char *)right + at, piece);
    luai_work(4 + piece / 8);
    if (order != 0) return order;
  }
  return 0;
}

int luai_order(const char *left, size_t left_size, const char *right, size_t right_size) {
  int order = luai_compare(left, right, left_size < right_size ? left_size : right_size);
  return order != 0 ? order : (left_size > right_size) - (left_size < right_size);
}

void *luai_find(const void *text, int byte, size_t size) {
  for (size_t at = 0, piece; (piece = piece_of(size - at)) > 0; at += piece) {
    const char *start = (const char *)text + at;
    char *found = memchr(start, byte, piece);
    luai_work(4 + (found ? (size_t)(found - start) : piece) / 8);
    if (found) return found;
  }
  return NULL;
}

char *luai_find_any(const char *text, const char *bytes) {
  for (; *text; text++) {
    if (strchr(bytes, *text)) return (char *)text;
    luai_work(4);
  }
  return NULL;
}

/* Lua's own function, over all bytes. It decides the order of `pairs`, which scripts see. */
unsigned int luai_hash(const char *text, size_t size) {
  unsigned int hash = (unsigned int)size;
  for (size_t piece; (piece = piece_of(size)) > 0;) {
    for (size_t stop = size - piece; size > stop; size--) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[size - 1];
    luai_work(20 + piece);
  }
  return hash;
}

static int may_be_numeral(const char *text, char **end) {
  size_t size = strnlen(text, NUMERAL_BYTES_MAX + 1);
  luai_work(50 + 4 * size);
  *end = (char *)text;
  return size <= NUMERAL_BYTES_MAX;
}

double luai_strtod(const char *text, char **end) { return may_be_numeral(text, end) ? strtod(text, end) : 0; }

unsigned long luai_strtoul(const char *text, char **end, int base) {
  return may_be_numeral(text, end) ? strtoul(text, end, base) : 0;
}

/* It may take a step for each bit of the quotient. */
double luai_fmod(double left, double right) {
  luai_work(fabs(left) > fabs(right) * 0x1p64 ? 5000 : 50);
  return fmod(left, right);
}

int luai_printed(int size) {
  luai_work(100 + 20 * size);
  return size;
}

/* As "%.{digits}g", into 32 bytes. Scripts put whole numbers into keys all the time, and `printf` is slow. */
int luai_number_text(char *text, double number, int digits) {
  if (digits < 14 || !(number >= 1 && number < 1e14) || number != (double)(long long)number)
    return luai_printed(snprintf(text, LUAI_MAXNUMBER2STR, "%.*g", digits, number));
  int size = 0;
  for (long long rest = (long long)number; rest > 0; rest /= 10) size++;
  text[size] = '\0';
  char *digit = text + size;
  for (long long rest = (long long)number; rest > 0; rest /= 10) *--digit = (char)('0' + rest % 10);
  luai_work(4 * size);
  return size;
}

/* --- Additions to the API --- */

void lua_setreadonly(lua_State *L, int index, int is_readonly) {
  ((Table *)lua_topointer(L, index))->readonly = (lu_byte)is_readonly;
}

/* Unlike LUA_GCSTOP and LUA_GCRESTART, a pair of these does not begin a cycle. */
size_t lua_swapthreshold(lua_State *L, size_t bytes) {
  size_t old = G(L)->GCthreshold;
  G(L)->GCthreshold = bytes;
  return old;
}
