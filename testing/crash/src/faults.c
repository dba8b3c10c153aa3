/* Kills a server right before or right after one of its syncs. Loaded into it with LD_PRELOAD; PIECEWORK_DIES says when: "before 17 *", "after 2 *-wal":
   the number of the sync among those of files with such a path.
   Or lets its disk fail, while the link that PIECEWORK_DISK names exists. What it points to says how: "write 5", "sync 28", with the error's number.
   Or sets its clock, by the seconds that the link PIECEWORK_CLOCK points to: "-3600".
   Processes that the server starts have no such moment, a sound disk and the machine's clock. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fnmatch.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static atomic_int syncs;
static int wanted, after;
static char files[64], *disk, *clock_link;

static char *take(const char *variable) {
    char *value = getenv(variable) ? strdup(getenv(variable)) : NULL;
    unsetenv(variable);
    return value;
}

__attribute__((constructor)) static void read_when(void) {
    char *when = take("PIECEWORK_DIES"), place[8];
    if (when && sscanf(when, "%7s %d %63s", place, &wanted, files) == 3) after = !strcmp(place, "after");
    disk = take("PIECEWORK_DISK");
    clock_link = take("PIECEWORK_CLOCK");
}

static int fails(const char *call) {
    char fault[16] = {0}, failing[8];
    int error;
    if (!disk || readlink(disk, fault, sizeof fault - 1) < 0 || sscanf(fault, "%7s %d", failing, &error) != 2 || strcmp(failing, call)) return 0;
    errno = error;
    return 1;
}

/* How SQLite writes. */
ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    ssize_t (*original)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    return fails("write") ? -1 : original(file, bytes, count, offset);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic original)(clockid_t, struct timespec *);
    if (!original) original = dlsym(RTLD_NEXT, "clock_gettime");
    char seconds[16] = {0};
    int result = original(clock, time), error = errno;
    if (!result && clock == CLOCK_REALTIME && clock_link && readlink(clock_link, seconds, sizeof seconds - 1) > 0) time->tv_sec += atol(seconds);
    errno = error;
    return result;
}

static int is_meant(int file) {
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && !fnmatch(files, path, 0);
}

static int sync_with(const char *name, int file) {
    int (*original)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    int dies = wanted && is_meant(file) && atomic_fetch_add(&syncs, 1) + 1 == wanted;
    if (dies && !after) raise(SIGKILL);
    int result = fails("sync") ? -1 : original(file);
    if (dies && after) raise(SIGKILL);
    return result;
}

int fsync(int file) { return sync_with("fsync", file); }
int fdatasync(int file) { return sync_with("fdatasync", file); }
