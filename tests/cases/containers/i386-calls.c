// Checks the default seccomp filter from a 32-bit program. Exits with the line of a failed check.

enum { EXIT = 1, CLOSE = 6, SOCKETCALL = 102, GETUID32 = 199, KEYCTL = 288, UNSHARE = 310 };
enum { SOCKET = 359, SYS_SOCKET = 1, SYS_LISTEN = 4, STREAM = 1, CLONE_NEWUSER = 0x10000000 };
enum { AF_INET = 2, AF_ALG = 38, AF_VSOCK = 40, EPERM = 1, EFAULT = 14, EPROTONOSUPPORT = 93 };

#define CHECK(condition) if (!(condition)) call(EXIT, __LINE__, 0, 0)

static int call(int number, int first, int second, int third) {
    int b = first, c = second, d = third;
    __asm__ volatile("int $0x80" : "+a"(number), "+b"(b), "+c"(c), "+d"(d) : : "memory");
    CHECK(b == first && c == second && d == third);
    return number;
}

static int socketcall(int operation, int first, int second, int third) {
    int arguments[] = {first, second, third};
    return call(SOCKETCALL, operation, (int)arguments, 0);
}

void _start(void) {
    CHECK(call(GETUID32, 0, 0, 0) >= 0);
    CHECK(call(UNSHARE, CLONE_NEWUSER, 0, 0) == -EPERM);
    CHECK(call(KEYCTL, 0, 0, 0) == -EPERM);
    CHECK(call(SOCKET, AF_INET, STREAM, 0) >= 0);
    CHECK(call(SOCKET, AF_VSOCK, STREAM, 0) == -EPERM);
    for (int round = 0; round < 20; round++) {
        int socket = socketcall(SYS_SOCKET, AF_INET, STREAM, 0);
        CHECK(socket >= 0);
        CHECK(socketcall(SYS_LISTEN, socket, 1, 0) == 0);
        CHECK(call(CLOSE, socket, 0, 0) == 0);
    }
    CHECK(socketcall(SYS_SOCKET, AF_INET, STREAM, 17) == -EPROTONOSUPPORT);
    CHECK(socketcall(SYS_SOCKET, AF_ALG, STREAM, 0) == -EPERM);
    CHECK(socketcall(SYS_SOCKET, AF_VSOCK, STREAM, 0) == -EPERM);
    CHECK(call(SOCKETCALL, SYS_SOCKET, 0, 0) == -EFAULT);
    call(EXIT, 0, 0, 0);
}
