/* Fault injection for a server, loaded with LD_PRELOAD and configured through the environment:
 *
 * PIECEWORK_DIES   "before N GLOB" or "after N GLOB". Kills the process around the Nth sync of
 *                  files whose path matches GLOB, for example "after 2 *-wal".
 * PIECEWORK_DISK   Path of a symlink. While it exists, disk I/O fails. Its target gives the
 *                  operation and errno, for example "write 5" or "sync 28".
 * PIECEWORK_CLOCK  Path of a symlink whose target is a wall-clock offset in seconds, like "-3600".
 *
 * The variables are unset at startup, so programs that the server executes are unaffected. */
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

static atomic_int sync_count;
static int target_sync, kill_after;
static char path_pattern[64], *disk_link, *clock_link;

static char *take_env(const char *variable) {
    char *value = getenv(variable) ? strdup(getenv(variable)) : NULL;
    unsetenv(variable);
    return value;
}

__attribute__((constructor)) static void read_config(void) {
    char *spec = take_env("PIECEWORK_DIES"), phase[8];
    if (spec && sscanf(spec, "%7s %d %63s", phase, &target_sync, path_pattern) == 3)
        kill_after = !strcmp(phase, "after");
    disk_link = take_env("PIECEWORK_DISK");
    clock_link = take_env("PIECEWORK_CLOCK");
}

static int should_fail(const char *call) {
    char fault[16] = {0}, failing[8];
    int error;
    if (!disk_link || readlink(disk_link, fault, sizeof fault - 1) < 0) return 0;
    if (sscanf(fault, "%7s %d", failing, &error) != 2 || strcmp(failing, call)) return 0;
    errno = error;
    return 1;
}

/* SQLite writes with pwrite64. */
ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    ssize_t (*original)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    return should_fail("write") ? -1 : original(fd, bytes, count, offset);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic original)(clockid_t, struct timespec *);
    if (!original) original = dlsym(RTLD_NEXT, "clock_gettime");
    char seconds[16] = {0};
    int result = original(clock, time), error = errno;
    if (!result && clock == CLOCK_REALTIME && clock_link &&
        readlink(clock_link, seconds, sizeof seconds - 1) > 0)
        time->tv_sec += atol(seconds);
    errno = error;
    return result;
}

static int matches_pattern(int fd) {
    char link[32], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && !fnmatch(path_pattern, path, 0);
}

static int intercept_sync(const char *name, int fd) {
    int (*original)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    int should_kill =
        target_sync && matches_pattern(fd) && atomic_fetch_add(&sync_count, 1) + 1 == target_sync;
    if (should_kill && !kill_after) raise(SIGKILL);
    int result = should_fail("sync") ? -1 : original(fd);
    if (should_kill && kill_after) raise(SIGKILL);
    return result;
}

int fsync(int fd) { return intercept_sync("fsync", fd); }
int fdatasync(int fd) { return intercept_sync("fdatasync", fd); }
