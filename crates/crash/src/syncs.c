/* Kills a server right before or right after one of its syncs. Loaded into it with LD_PRELOAD; PIECEWORK_DIES says when: "before 17", "after 17".
   Or lets its disk fail, while the link that PIECEWORK_DISK names exists. What it points to says how: "write 5", "sync 28", with the error's number.
   Processes that the server starts have no such moment, and a sound disk. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static atomic_int syncs;
static int wanted, after;
static char *disk;

__attribute__((constructor)) static void read_when(void) {
    const char *when = getenv("PIECEWORK_DIES");
    char place[8];
    if (when && sscanf(when, "%7s %d", place, &wanted) == 2) after = !strcmp(place, "after");
    unsetenv("PIECEWORK_DIES");
    if (getenv("PIECEWORK_DISK")) disk = strdup(getenv("PIECEWORK_DISK"));
    unsetenv("PIECEWORK_DISK");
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

static int sync_with(const char *name, int file) {
    int (*original)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
    int number = atomic_fetch_add(&syncs, 1) + 1;
    if (number == wanted && !after) raise(SIGKILL);
    int result = fails("sync") ? -1 : original(file);
    if (number == wanted && after) raise(SIGKILL);
    return result;
}

int fsync(int file) { return sync_with("fsync", file); }
int fdatasync(int file) { return sync_with("fdatasync", file); }
