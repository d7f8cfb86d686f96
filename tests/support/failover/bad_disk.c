/* Preloaded into a database server, this breaks its disk while a file exists in its working directory's parent:
 * with disk-hung, every write and sync waits; with disk-full, no file can grow; with disk-tables, no table can.
 * With disk-hung-data, -redo or -binlog, only those files hang, as on a volume of their own. See bad_disk.py. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has_flag(const char *name) {
    int saved = errno, found = access(name, F_OK) == 0;
    errno = saved;
    return found;
}

static int path_has(int fd, const char *part) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, part) != NULL;
}

static int data_hangs(int fd) {
    return has_flag("../disk-hung-data") &&
           (path_has(fd, ".ibd") || path_has(fd, "/ibdata") || path_has(fd, "/undo") || path_has(fd, ".dblwr"));
}

/* The binlog's writes go to the page cache, so only its syncs hang. */
static int hangs(int fd, int is_sync) {
    return has_flag("../disk-hung") || data_hangs(fd) ||
           (has_flag("../disk-hung-redo") && (path_has(fd, "ib_redo") || path_has(fd, "/ib_logfile"))) ||
           (is_sync && has_flag("../disk-hung-binlog") && path_has(fd, "/binlog."));
}

/* Wait while the disk hangs, and return whether it has room for `count` bytes at `offset` (-1: the current one). */
static int admit(int fd, off_t offset, size_t count) {
    struct stat file;
    if (fd <= STDERR_FILENO || fstat(fd, &file) != 0 || !S_ISREG(file.st_mode)) return 1;
    while (hangs(fd, count == 0)) usleep(20000);
    if (count == 0 || !(has_flag("../disk-full") || (offset >= 0 && has_flag("../disk-tables")))) return 1;
    if (offset < 0) offset = lseek(fd, 0, SEEK_CUR);
    if (offset + (off_t)count <= file.st_size) return 1;
    errno = ENOSPC;
    return 0;
}

ssize_t pread64(int fd, void *data, size_t count, off64_t offset) {
    while (data_hangs(fd)) usleep(20000);
    return syscall(SYS_pread64, fd, data, count, offset);
}

ssize_t pread(int fd, void *data, size_t count, off_t offset) { return pread64(fd, data, count, offset); }

ssize_t write(int fd, const void *data, size_t count) {
    return admit(fd, -1, count) ? syscall(SYS_write, fd, data, count) : -1;
}

ssize_t pwrite64(int fd, const void *data, size_t count, off64_t offset) {
    return admit(fd, offset, count) ? syscall(SYS_pwrite64, fd, data, count, offset) : -1;
}

ssize_t pwrite(int fd, const void *data, size_t count, off_t offset) { return pwrite64(fd, data, count, offset); }

int posix_fallocate64(int fd, off64_t offset, off64_t count) {
    return admit(fd, offset, count) && syscall(SYS_fallocate, fd, 0, offset, count) == 0 ? 0 : errno;
}

int posix_fallocate(int fd, off_t offset, off_t count) { return posix_fallocate64(fd, offset, count); }

int fsync(int fd) { return admit(fd, 0, 0) ? syscall(SYS_fsync, fd) : -1; }

int fdatasync(int fd) { return admit(fd, 0, 0) ? syscall(SYS_fdatasync, fd) : -1; }
