//! The system calls that the default seccomp filter allows, as space-separated names.
//!
//! One table serves all ABIs; each skips the names it lacks. A call that reaches past the
//! container's namespaces requires a capability.

/// Allowed for every container.
pub const ALWAYS: &[&str] = &[
    // Files and directories.
    "read write readv writev pread64 pwrite64 preadv pwritev preadv2 pwritev2 openat openat2 \
     close close_range lseek fstat newfstatat statx statfs fstatfs faccessat faccessat2 truncate \
     ftruncate fallocate fadvise64 readahead mkdirat mknodat unlinkat linkat symlinkat readlinkat \
     renameat renameat2 fchmod fchmodat fchown fchownat utimensat getdents64 getcwd chdir fchdir \
     umask dup dup3 fcntl flock ioctl fsync fdatasync sync syncfs sync_file_range sendfile splice \
     tee vmsplice copy_file_range pipe2 memfd_create name_to_handle_at getxattr lgetxattr \
     fgetxattr setxattr lsetxattr fsetxattr listxattr llistxattr flistxattr removexattr \
     lremovexattr fremovexattr inotify_init1 inotify_add_watch inotify_rm_watch fanotify_mark \
     landlock_create_ruleset landlock_add_rule landlock_restrict_self cachestat fchmodat2 \
     setxattrat getxattrat listxattrat removexattrat file_getattr file_setattr statmount \
     listmount",
    // Memory.
    "mmap munmap mremap mprotect madvise process_madvise brk msync mincore mlock mlock2 mlockall \
     munlock munlockall remap_file_pages membarrier pkey_alloc pkey_free pkey_mprotect \
     memfd_secret process_mrelease mseal map_shadow_stack get_mempolicy set_mempolicy \
     set_mempolicy_home_node mbind",
    // Processes and threads. `clone` has a rule of its own, `clone3` falls back to it.
    "clone3 execve execveat exit exit_group wait4 waitid getpid getppid gettid getpgid setpgid \
     getsid setsid prctl seccomp ptrace process_vm_readv process_vm_writev kcmp set_tid_address \
     set_robust_list get_robust_list futex futex_waitv rseq pidfd_open pidfd_send_signal \
     pidfd_getfd restart_syscall futex_wake futex_wait futex_requeue lsm_get_self_attr \
     lsm_set_self_attr lsm_list_modules",
    // Users, groups, capabilities.
    "getuid geteuid getgid getegid getresuid getresgid getgroups setuid setgid setreuid setregid \
     setresuid setresgid setfsuid setfsgid setgroups capget capset",
    // Signals and events.
    "rt_sigaction rt_sigprocmask rt_sigpending rt_sigtimedwait rt_sigqueueinfo rt_tgsigqueueinfo \
     rt_sigsuspend rt_sigreturn sigaltstack kill tkill tgkill signalfd4 eventfd2 epoll_create1 \
     epoll_ctl epoll_pwait epoll_pwait2 ppoll pselect6",
    // Time and timers. Setting clocks needs a capability.
    "clock_gettime clock_getres clock_nanosleep nanosleep gettimeofday getitimer setitimer \
     timer_create timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create \
     timerfd_gettime timerfd_settime times adjtimex clock_adjtime",
    // Scheduling and limits.
    "sched_yield sched_getaffinity sched_setaffinity sched_getparam sched_setparam \
     sched_getscheduler sched_setscheduler sched_getattr sched_setattr sched_get_priority_max \
     sched_get_priority_min sched_rr_get_interval getpriority setpriority ioprio_get ioprio_set \
     getrlimit setrlimit prlimit64 getrusage getcpu",
    // Sockets. `socket` has a rule of its own.
    "socketpair bind listen accept accept4 connect shutdown getsockname getpeername getsockopt \
     setsockopt sendto sendmsg sendmmsg recvfrom recvmsg recvmmsg",
    // System V and POSIX interprocess communication, asynchronous I/O.
    "semget semop semtimedop semctl shmget shmat shmdt shmctl msgget msgsnd msgrcv msgctl mq_open \
     mq_unlink mq_timedsend mq_timedreceive mq_notify mq_getsetattr io_setup io_destroy io_submit \
     io_cancel io_getevents io_pgetevents",
    // The system itself, read only.
    "uname sysinfo getrandom",
    // Older calls that AArch64 lacks.
    "open creat stat lstat access mkdir rmdir mknod unlink link symlink readlink rename chmod \
     chown lchown utime utimes futimesat getdents dup2 pipe fork vfork getpgrp poll select \
     epoll_create epoll_wait epoll_ctl_old epoll_wait_old eventfd signalfd inotify_init alarm \
     pause time arch_prctl modify_ldt set_thread_area get_thread_area",
    // The kernel injects these into programs that are traced from the host.
    "uretprobe uprobe",
    // 32-bit variants of the calls above. `socketcall` is intercepted when it creates a socket.
    "waitpid nice signal sigaction sigsuspend sigpending sigreturn sigprocmask socketcall send \
     recv ipc _llseek _newselect ugetrlimit mmap2 truncate64 ftruncate64 stat64 lstat64 fstat64 \
     lchown32 getuid32 getgid32 geteuid32 getegid32 setreuid32 setregid32 getgroups32 setgroups32 \
     fchown32 setresuid32 getresuid32 setresgid32 getresgid32 chown32 setuid32 setgid32 \
     setfsuid32 setfsgid32 fcntl64 sendfile64 statfs64 fstatfs64 fadvise64_64 fstatat64 \
     clock_gettime64 clock_adjtime64 clock_getres_time64 clock_nanosleep_time64 timer_gettime64 \
     timer_settime64 timerfd_gettime64 timerfd_settime64 utimensat_time64 pselect6_time64 \
     ppoll_time64 io_pgetevents_time64 recvmmsg_time64 mq_timedsend_time64 mq_timedreceive_time64 \
     semtimedop_time64 rt_sigtimedwait_time64 futex_time64 sched_rr_get_interval_time64 \
     arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls",
];

/// Allowed with the capability that makes them useful.
pub const BY_CAPABILITY: &[(&str, &str)] = &[
    ("DAC_READ_SEARCH", "open_by_handle_at"),
    (
        "SYS_ADMIN",
        "bpf clone fanotify_init fsconfig fsmount fsopen fspick mount mount_setattr move_mount \
         open_tree perf_event_open quotactl setdomainname sethostname setns umount2 unshare \
         open_tree_attr pivot_root quotactl_fd lookup_dcookie syslog umount",
    ),
    ("SYS_BOOT", "reboot"),
    ("SYS_CHROOT", "chroot"),
    ("SYS_MODULE", "delete_module init_module finit_module"),
    ("SYS_NICE", "migrate_pages move_pages"),
    ("SYS_PACCT", "acct"),
    ("SYS_TIME", "settimeofday clock_settime clock_settime64 stime"),
    ("SYS_TTY_CONFIG", "vhangup"),
    ("SYSLOG", "syslog"),
    ("BPF", "bpf"),
    ("PERFMON", "perf_event_open"),
    ("SYS_RAWIO", "iopl ioperm"),
];

/// The newest call that these tables cover. Newer ones fail with `ENOSYS`.
pub const NEWEST: u32 = syscalls::Sysno::file_setattr as u32;
