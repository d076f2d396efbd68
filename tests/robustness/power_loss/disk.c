/* Preloaded into members: records what they do to the files under DISK_ROOT, and disturbs it.

   DISK_LOG gets a record of every change and every flush; operations.py reads it. What is written
   through a map is not seen, but a member only reads its map.

   DISK_FAULTS is a folder. A file in it is a fault for as long as it is there, and holds a part of
   the paths that are concerned. watched_disk.py lists the faults. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))
#define SLOW_US 50000
#define PAGE_BYTES 4096
#define PARTS_MAX 1024 /* the kernel takes no more in one call */

/* A watched path as seen from DISK_ROOT. */
static const char *inner(const char *path) { return path + strlen(getenv("DISK_ROOT")); }

static int is_watched(const char *path) {
    const char *root = getenv("DISK_ROOT");
    size_t length = strlen(root);
    return strncmp(path, root, length) == 0 && (path[length] == '/' || path[length] == 0);
}

/* The path behind a descriptor. False: it is none of ours, or the file has no name any more. */
static int path_of(int fd, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = 0;
    return is_watched(path) && strstr(path, " (deleted)") == NULL;
}

/* The path of a name that was given beside the descriptor of a folder, or AT_FDCWD. */
static int path_at(int folder, const char *name, char *path) {
    char base[PATH_MAX] = "";
    int pinned, prefix = 0; /* a member reaches its files through their folder's descriptor */
    if (sscanf(name, "/proc/self/fd/%d/%n", &pinned, &prefix) == 1 && prefix > 0)
        return path_at(pinned, name + prefix, path);
    if (name[0] != '/' && folder == AT_FDCWD && getcwd(base, sizeof base) == NULL)
        return 0;
    if (name[0] != '/' && folder != AT_FDCWD && !path_of(folder, base))
        return 0;
    int length = snprintf(path, PATH_MAX, "%s%s%s", base, name[0] == '/' ? "" : "/", name);
    return length < PATH_MAX && is_watched(path);
}

static int has_fault(const char *fault, const char *path) {
    char file[PATH_MAX], part[PATH_MAX];
    snprintf(file, sizeof file, "%s/%s", getenv("DISK_FAULTS"), fault);
    int fd = REAL(open)(file, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    ssize_t length = read(fd, part, sizeof part - 1);
    close(fd);
    part[length < 0 ? 0 : length] = 0;
    snprintf(file, sizeof file, "%s$", inner(path));
    return strstr(file, part) != NULL;
}

/* As has_fault, for one call only: whoever removes the file has it. */
static int takes_fault(const char *fault, const char *path) {
    char file[PATH_MAX];
    snprintf(file, sizeof file, "%s/%s", getenv("DISK_FAULTS"), fault);
    return has_fault(fault, path) && REAL(unlink)(file) == 0;
}

/* A change and its record are made under this lock, and a process that is to die does so while it
   has it. So there is no change without a record, which a kill from outside could leave. */
static pthread_mutex_t recording = PTHREAD_MUTEX_INITIALIZER;

struct head {
    char kind;
    int64_t place;
    uint32_t path_bytes, data_bytes;
} __attribute__((packed));

/* `size` is that of the data, which `parts` may have more of. */
static void record(char kind, const char *path, int64_t place, const struct iovec *parts,
                   size_t size) {
    int error = errno;
    struct head head = {kind, place, strlen(inner(path)), size};
    struct iovec all[PARTS_MAX] = {{&head, sizeof head}, {(void *)inner(path), head.path_bytes}};
    int used = 2;
    for (size_t left = size; left > 0 && used < PARTS_MAX; used++) {
        all[used] = parts[used - 2];
        if (all[used].iov_len > left)
            all[used].iov_len = left;
        left -= all[used].iov_len;
    }
    int fd = REAL(open)(getenv("DISK_LOG"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    size_t whole = sizeof head + head.path_bytes + size;
    if (REAL(writev)(fd, all, used) != (ssize_t)whole)
        abort();
    close(fd);
    if (has_fault("dies", path))
        kill(getpid(), SIGKILL);
    errno = error;
}

static void record_size(int fd, const char *path) {
    struct stat status;
    if (fstat(fd, &status) == 0)
        record('t', path, status.st_size, NULL, 0);
}

/* Flushes. */

static int64_t log_size(void) {
    struct stat status;
    return stat(getenv("DISK_LOG"), &status) == 0 ? status.st_size : 0;
}

static int flush(int fd, int (*real)(int)) {
    char path[PATH_MAX];
    if (!path_of(fd, path))
        return real(fd);
    if (has_fault("flush-ignored", path))
        return 0;
    int64_t begun = log_size(); /* what is recorded later need not be flushed */
    if (has_fault("flush-slow", path))
        usleep(SLOW_US);
    int fails = has_fault("flush-fails", path) || takes_fault("flush-fails-once", path);
    int result = fails ? -1 : real(fd);
    if (fails)
        errno = EIO;
    pthread_mutex_lock(&recording);
    record(result == 0 ? 's' : 'f', path, begun, NULL, 0);
    pthread_mutex_unlock(&recording);
    return result;
}

int fsync(int fd) { return flush(fd, REAL(fsync)); }
int fdatasync(int fd) { return flush(fd, REAL(fdatasync)); }

/* Writes. `place` is -1 for the position of the descriptor. */

static ssize_t write_parts(int fd, const struct iovec *parts, int count, off_t place) {
    char path[PATH_MAX];
    if (!path_of(fd, path))
        return place < 0 ? REAL(writev)(fd, parts, count) : REAL(pwritev)(fd, parts, count, place);
    off_t start = place < 0 ? lseek(fd, 0, SEEK_CUR) : place;
    int is_full = has_fault("full", path);
    if (is_full && start % PAGE_BYTES == 0) {
        errno = ENOSPC;
        return -1;
    }
    /* The kernel takes a write page by page, so one that breaks off does so between two pages. */
    struct iovec first = {parts[0].iov_base, PAGE_BYTES - start % PAGE_BYTES};
    if (parts[0].iov_len > first.iov_len && (is_full || has_fault("write-short", path))) {
        parts = &first;
        count = 1;
    }
    pthread_mutex_lock(&recording);
    ssize_t size =
        place < 0 ? REAL(writev)(fd, parts, count) : REAL(pwritev)(fd, parts, count, place);
    if (size > 0)
        record('w', path, place < 0 ? lseek(fd, 0, SEEK_CUR) - size : place, parts, size);
    pthread_mutex_unlock(&recording);
    return size;
}

ssize_t write(int fd, const void *data, size_t size) {
    struct iovec part = {(void *)data, size};
    return write_parts(fd, &part, 1, -1);
}
ssize_t pwrite(int fd, const void *data, size_t size, off_t place) {
    struct iovec part = {(void *)data, size};
    return write_parts(fd, &part, 1, place);
}
ssize_t writev(int fd, const struct iovec *parts, int count) {
    return write_parts(fd, parts, count, -1);
}
ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t place) {
    return write_parts(fd, parts, count, place);
}
ssize_t sendfile(int out, int in, off_t *place, size_t size) {
    errno = ENOTSOCK; /* "not between files": Python copies with reads and writes then */
    return -1;
}

/* Sizes. */

int ftruncate(int fd, off_t size) {
    char path[PATH_MAX];
    int watched = path_of(fd, path);
    pthread_mutex_lock(&recording);
    int result = REAL(ftruncate)(fd, size);
    if (watched && result == 0)
        record_size(fd, path);
    pthread_mutex_unlock(&recording);
    return result;
}
int truncate(const char *name, off_t size) {
    int fd = REAL(open)(name, O_WRONLY | O_CLOEXEC);
    if (fd < 0)
        return -1;
    int result = ftruncate(fd, size);
    close(fd);
    return result;
}
int posix_fallocate(int fd, off_t place, off_t size) {
    char path[PATH_MAX];
    int watched = path_of(fd, path);
    if (watched && has_fault("full", path))
        return ENOSPC;
    pthread_mutex_lock(&recording);
    int result = REAL(posix_fallocate)(fd, place, size);
    if (watched && result == 0)
        record_size(fd, path);
    pthread_mutex_unlock(&recording);
    return result;
}

/* Names. A file is made by being opened. */

int openat(int folder, const char *name, int flags, ...) {
    va_list more;
    va_start(more, flags);
    mode_t mode = flags & (O_CREAT | O_TMPFILE) ? va_arg(more, mode_t) : 0;
    va_end(more);
    char path[PATH_MAX];
    if (!(flags & (O_CREAT | O_TRUNC)) || !path_at(folder, name, path))
        return REAL(openat)(folder, name, flags, mode);
    pthread_mutex_lock(&recording);
    int fd = REAL(openat)(folder, name, flags, mode);
    if (fd >= 0)
        record('c', path, 0, NULL, 0);
    if (fd >= 0 && flags & O_TRUNC)
        record_size(fd, path);
    pthread_mutex_unlock(&recording);
    return fd;
}
int open(const char *name, int flags, ...) {
    va_list more;
    va_start(more, flags);
    mode_t mode = flags & (O_CREAT | O_TMPFILE) ? va_arg(more, mode_t) : 0;
    va_end(more);
    return openat(AT_FDCWD, name, flags, mode);
}
int mkdirat(int folder, const char *name, mode_t mode) {
    char path[PATH_MAX];
    int watched = path_at(folder, name, path);
    pthread_mutex_lock(&recording);
    int result = REAL(mkdirat)(folder, name, mode);
    if (watched && result == 0)
        record('d', path, 0, NULL, 0);
    pthread_mutex_unlock(&recording);
    return result;
}
int mkdir(const char *name, mode_t mode) { return mkdirat(AT_FDCWD, name, mode); }
int unlinkat(int folder, const char *name, int flags) {
    char path[PATH_MAX];
    int watched = path_at(folder, name, path);
    pthread_mutex_lock(&recording);
    int result = REAL(unlinkat)(folder, name, flags);
    if (watched && result == 0)
        record('u', path, 0, NULL, 0);
    pthread_mutex_unlock(&recording);
    return result;
}
int unlink(const char *name) { return unlinkat(AT_FDCWD, name, 0); }
int rmdir(const char *name) { return unlinkat(AT_FDCWD, name, AT_REMOVEDIR); }
int renameat(int folder, const char *name, int new_folder, const char *new_name) {
    char path[PATH_MAX], new_path[PATH_MAX];
    int watched = path_at(folder, name, path) && path_at(new_folder, new_name, new_path);
    pthread_mutex_lock(&recording);
    int result = REAL(renameat)(folder, name, new_folder, new_name);
    if (watched && result == 0) {
        struct iovec part = {(void *)inner(new_path), strlen(inner(new_path))};
        record('r', path, 0, &part, part.iov_len);
    }
    pthread_mutex_unlock(&recording);
    return result;
}
int rename(const char *name, const char *new_name) {
    return renameat(AT_FDCWD, name, AT_FDCWD, new_name);
}

/* The names that programs with 64-bit offsets call. Sizes are the same here. */
#define ALSO(name, other) extern __typeof__(name) other __attribute__((alias(#name)))
ALSO(open, open64);
ALSO(openat, openat64);
ALSO(pwrite, pwrite64);
ALSO(pwritev, pwritev64);
ALSO(sendfile, sendfile64);
ALSO(truncate, truncate64);
ALSO(ftruncate, ftruncate64);
ALSO(posix_fallocate, posix_fallocate64);
