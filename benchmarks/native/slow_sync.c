/* For LD_PRELOAD: each fsync and fdatasync takes SYNC_DELAY_US microseconds longer, as on a network disk. */
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static struct timespec delay;

/* Reads the delay at the start, since Valkey later moves its environment to make room for its title. */
__attribute__((constructor)) static void read_delay(void) {
    const char *text = getenv("SYNC_DELAY_US");
    if (text == NULL) abort();
    long microseconds = atol(text);
    delay.tv_sec = microseconds / 1000000;
    delay.tv_nsec = microseconds % 1000000 * 1000;
}

static int call_late(long call, int fd) {
    struct timespec left = delay;
    while (nanosleep(&left, &left) != 0 && errno == EINTR) continue;
    return (int)syscall(call, fd);
}

int fsync(int fd) { return call_late(SYS_fsync, fd); }

int fdatasync(int fd) { return call_late(SYS_fdatasync, fd); }
