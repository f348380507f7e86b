/* Makes Lua count its work. Each of its C files includes this, by LUA_USER_H.
 *
 * A step stands for a nanosecond. When the steps of a slice are used up, `luai_pause` switches to the node's stack, and
 * returns in a later turn or never. Nobody touches the state meanwhile, so that is safe anywhere, even in the collector.
 *
 * `for` and `while` are redefined, so no loop can be overlooked: not in the virtual machine, the compiler, the collector,
 * a hash chain or a library. The functions of libc whose time depends on their input are replaced too.
 */
#ifndef pacing_h
#define pacing_h

/* These come first, so that the macros below change nothing in them. */
#include <assert.h>
#include <ctype.h>
#include <errno.h>
#include <locale.h>
#include <math.h>
#include <setjmp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* In src/lua/host.rs. */
void luai_pause(void);
int luai_is_deep(void);
size_t luai_threshold(size_t live_bytes);

/* In pacing.c. */
extern __attribute__((visibility("hidden"))) long long luai_steps;
void *luai_copy(void *to, const void *from, size_t size);
int luai_compare(const void *left, const void *right, size_t size);
int luai_order(const char *left, size_t left_size, const char *right, size_t right_size);
void *luai_find(const void *text, int byte, size_t size);
char *luai_find_any(const char *text, const char *bytes);
unsigned int luai_hash(const char *text, size_t size);
double luai_strtod(const char *text, char **end);
unsigned long luai_strtoul(const char *text, char **end, int base);
double luai_fmod(double left, double right);
int luai_printed(int size);
int luai_number_text(char *text, double number, int digits);

#define luai_work(steps) (__builtin_expect((luai_steps -= (long long)(steps)) < 0, 0) ? luai_pause() : (void)0)
#define luai_writable(L, table) if ((table)->readonly) luaG_runerror(L, "Attempt to modify a readonly table")

#ifndef pacing_c

/* The loops of these files follow pointers, and often miss the cache. */
#if defined(lgc_c) || defined(lstring_c)
#define LUAI_LOOP_STEPS 25
#elif defined(ltable_c)
#define LUAI_LOOP_STEPS 8
#else
#define LUAI_LOOP_STEPS 3
#endif

#define while(...) while (luai_work(LUAI_LOOP_STEPS), (__VA_ARGS__))
#define for(...) for (__VA_ARGS__) if (luai_work(LUAI_LOOP_STEPS), 0) {} else

/* Most functions of the C API begin with this. */
#define lua_lock(L) luai_work(6)
#define lua_unlock(L) ((void)0)

#undef memcpy
#undef memcmp
#undef memchr
#undef strpbrk
#undef strtoul
#undef sprintf
#undef lua_str2number
#undef lua_number2str
#define memcpy(to, from, size) ((size) <= 64 ? __builtin_memcpy(to, from, size) : luai_copy(to, from, size))
#define memcmp luai_compare
#define memchr luai_find
#define strpbrk luai_find_any
#define strtoul luai_strtoul
#define sprintf(...) luai_printed(sprintf(__VA_ARGS__))
#define fmod luai_fmod
#define pow(base, exponent) (luai_work(30), pow(base, exponent))
#define lua_str2number luai_strtod
#define lua_number2str(text, number) luai_number_text(text, number, 14)

/* Only ASCII has classes, whatever locale Python has set. */
#undef isalnum
#undef isalpha
#undef iscntrl
#undef islower
#undef ispunct
#undef isspace
#undef isupper
#undef tolower
#undef toupper
#define LUAI_ASCII(function, otherwise) \
  static inline int luai_##function(int c) { return (unsigned)c < 128 ? function(c) : otherwise; }
LUAI_ASCII(isalnum, 0)
LUAI_ASCII(isalpha, 0)
LUAI_ASCII(iscntrl, 0)
LUAI_ASCII(islower, 0)
LUAI_ASCII(ispunct, 0)
LUAI_ASCII(isspace, 0)
LUAI_ASCII(isupper, 0)
static inline int luai_tolower(int c) { return c >= 'A' && c <= 'Z' ? c + 32 : c; }
static inline int luai_toupper(int c) { return c >= 'a' && c <= 'z' ? c - 32 : c; }
#define isalnum luai_isalnum
#define isalpha luai_isalpha
#define iscntrl luai_iscntrl
#define islower luai_islower
#define ispunct luai_ispunct
#define isspace luai_isspace
#define isupper luai_isupper
#define tolower luai_tolower
#define toupper luai_toupper

#endif
#endif
