//! Loads and attaches cgroup device programs; see bpf(2).

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use nix::errno::Errno;

// From linux/bpf.h.
const BPF_PROG_LOAD: libc::c_int = 5;
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: u32 = 6;
const BPF_F_ALLOW_MULTI: u32 = 2;

/// The verifier fails with EAGAIN when a signal interrupts it.
const MAX_ATTEMPTS: u32 = 5;

/// The prefix of `union bpf_attr` for `BPF_PROG_LOAD`. The kernel treats the rest as zero.
#[repr(C)]
struct LoadAttr {
    prog_type: u32,
    insn_cnt: u32,
    insns: u64,
    license: u64,
}

/// The prefix of `union bpf_attr` for `BPF_PROG_ATTACH`.
#[repr(C)]
struct AttachAttr {
    target_fd: u32,
    attach_bpf_fd: u32,
    attach_type: u32,
    attach_flags: u32,
}

/// Loads a program that decides on device access.
pub fn load_device_program(instructions: &[u64]) -> io::Result<OwnedFd> {
    let attr = LoadAttr {
        prog_type: BPF_PROG_TYPE_CGROUP_DEVICE,
        insn_cnt: instructions.len() as u32,
        insns: instructions.as_ptr() as u64,
        // Required, but it only matters to programs that call GPL-only kernel functions.
        license: c"Apache-2.0".as_ptr() as u64,
    };
    // SAFETY: both pointers outlive the call, which returns a new descriptor.
    unsafe { bpf(BPF_PROG_LOAD, &attr).map(|fd| OwnedFd::from_raw_fd(fd)) }
}

/// Attaches `program` to `cgroup`. Descendants may attach further programs, which can only deny
/// more.
pub fn attach_device_program(program: BorrowedFd<'_>, cgroup: BorrowedFd<'_>) -> io::Result<()> {
    let attr = AttachAttr {
        target_fd: cgroup.as_raw_fd() as u32,
        attach_bpf_fd: program.as_raw_fd() as u32,
        attach_type: BPF_CGROUP_DEVICE,
        attach_flags: BPF_F_ALLOW_MULTI,
    };
    // SAFETY: the attributes match the command and contain no pointers.
    unsafe { bpf(BPF_PROG_ATTACH, &attr) }.map(drop)
}

/// # Safety
///
/// `attr` must be valid for `command`, and the command must not write to it.
unsafe fn bpf<T>(command: libc::c_int, attr: &T) -> io::Result<i32> {
    for _ in 0..MAX_ATTEMPTS {
        // SAFETY: guaranteed by the caller.
        match Errno::result(unsafe {
            libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attr), size_of::<T>())
        }) {
            Err(Errno::EAGAIN) => {}
            result => return Ok(result? as i32),
        }
    }
    Err(Errno::EAGAIN.into())
}
