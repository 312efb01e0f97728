/* In LD_PRELOAD, this library delays each sync by the milliseconds in the file $SYNC_DELAY_FILE, if that file exists.
 * Removing the file ends a running delay. With a negative number, each sync fails with that errno instead.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long read_delay_ms(void) {
    long delay_ms = 0;
    FILE *file = fopen(getenv("SYNC_DELAY_FILE"), "r");
    if (file) {
        if (fscanf(file, "%ld", &delay_ms) != 1) delay_ms = 0;
        fclose(file);
    }
    return delay_ms;
}

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static int after_delay(long call, int file) {
    long started_ms = now_ms(), delay_ms;
    while ((delay_ms = read_delay_ms()) > now_ms() - started_ms) usleep(20000);
    if (delay_ms >= 0) return syscall(call, file);
    errno = -delay_ms;
    return -1;
}

int fsync(int file) { return after_delay(SYS_fsync, file); }
int fdatasync(int file) { return after_delay(SYS_fdatasync, file); }
