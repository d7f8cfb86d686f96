/* Preloaded into a process, this makes each sync wait for SYNC_NS and write nothing, as if the process had a network
 * disk of its own. If FAULTS has a symbolic link that is named after the process id, its target gives the nanoseconds
 * instead, or is -1 for a disk that hangs. See region.py. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static long sync_nanoseconds(void) {
    char path[sizeof FAULTS + 16], target[24] = "";
    snprintf(path, sizeof path, "%s/%d", FAULTS, getpid());
    return readlink(path, target, sizeof target - 1) > 0 ? atol(target) : SYNC_NS;
}

int fsync(int fd) {
    int saved = errno;
    long duration;
    while ((duration = sync_nanoseconds()) < 0) usleep(10000);
    struct timespec left = {duration / 1000000000, duration % 1000000000};
    while (nanosleep(&left, &left) != 0 && errno == EINTR) continue;
    errno = saved;
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }
