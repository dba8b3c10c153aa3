//! The system call ABIs of the host: its native one, and that of its 32-bit programs.

use syscalls::{Sysno, arm, x86};

/// Operations of socketcall(2), numbered from 1 (`linux/net.h`).
const SOCKETCALL_OPERATIONS: &str = "socket bind connect listen accept getsockname getpeername \
     socketpair send recv sendto recvfrom shutdown setsockopt getsockopt sendmsg recvmsg accept4 \
     recvmmsg sendmmsg";
/// Groups of operations of ipc(2), each with its first number (`linux/ipc.h`).
const IPC_OPERATIONS: [(u64, &str); 3] = [
    (1, "semop semget semctl semtimedop"),
    (11, "msgsnd msgrcv msgget msgctl"),
    (21, "shmat shmdt shmget shmctl"),
];

/// A calling convention with its own system call numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Abi {
    Native,
    I386,
    Arm,
}

impl Abi {
    /// The ABI of 32-bit programs on this host.
    pub const COMPAT: Abi = if cfg!(target_arch = "x86_64") { Abi::I386 } else { Abi::Arm };

    /// The `AUDIT_ARCH_*` value by which a filter recognises the ABI.
    pub fn audit_arch(self) -> u32 {
        match self {
            Abi::Native if cfg!(target_arch = "x86_64") => 0xc000_003e,
            Abi::Native => 0xc000_00b7,
            Abi::I386 => 0x4000_0003,
            Abi::Arm => 0x4000_0028,
        }
    }

    /// Returns the ABI's names in OCI and Docker profiles.
    pub fn profile_names(self) -> [&'static str; 2] {
        match self {
            Abi::Native if cfg!(target_arch = "x86_64") => ["SCMP_ARCH_X86_64", "amd64"],
            Abi::Native => ["SCMP_ARCH_AARCH64", "arm64"],
            Abi::I386 => ["SCMP_ARCH_X86", "x86"],
            Abi::Arm => ["SCMP_ARCH_ARM", "arm"],
        }
    }

    /// The number of a system call, or `None` if this ABI has no such call.
    pub fn syscall_number(self, name: &str) -> Option<u32> {
        let number = match (self, name) {
            // The `syscalls` crate has another name for it on AArch64.
            (Abi::Native, "newfstatat") => libc::SYS_newfstatat as i32,
            (Abi::Native, _) => name.parse::<Sysno>().ok()?.id(),
            (Abi::I386, _) => name.parse::<x86::Sysno>().ok()?.id(),
            // Arm's private calls are outside its system call table.
            (Abi::Arm, "breakpoint") => 0xf_0001,
            (Abi::Arm, "cacheflush") => 0xf_0002,
            (Abi::Arm, "set_tls") => 0xf_0005,
            (Abi::Arm, _) => name.parse::<arm::Sysno>().ok()?.id(),
        };
        u32::try_from(number).ok()
    }

    /// Returns the number of the multiplexer (`socketcall` or `ipc`) that also offers the call
    /// `name`, and the operation that selects it there.
    pub fn find_multiplexer(self, name: &str) -> Option<(u32, u64)> {
        let groups = IPC_OPERATIONS
            .into_iter()
            .map(|group| ("ipc", group))
            .chain([("socketcall", (1, SOCKETCALL_OPERATIONS))]);
        groups.into_iter().find_map(|(multiplexer, (first, operations))| {
            let index = operations.split_whitespace().position(|operation| operation == name)?;
            Some((self.syscall_number(multiplexer)?, first + index as u64))
        })
    }
}
