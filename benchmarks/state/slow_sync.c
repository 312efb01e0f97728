/* Imitates a slower disk. In LD_PRELOAD, this library makes each sync take DELAY_MS milliseconds longer. */
#include <sys/syscall.h>
#include <unistd.h>

static int after_delay(long call, int file) {
    usleep(DELAY_MS * 1000);
    return syscall(call, file);
}

int fsync(int file) { return after_delay(SYS_fsync, file); }
int fdatasync(int file) { return after_delay(SYS_fdatasync, file); }
