//! Turns an i386 `socketcall(SYS_SOCKET, args)` into the equivalent socket(2).
//!
//! glibc and Go create sockets that way, with the address family in memory, where a seccomp filter
//! cannot see it. Allowing the call would open the denied families to every program, and denying it
//! would leave 32-bit programs without a network. So the shim traces the thread for this one call
//! and restarts it with the arguments in registers. The filter then checks it like any other
//! socket(2): the shim makes no security decision and lends none of its privileges.

use libc::user_regs_struct;
use syscalls::x86::Sysno;

use crate::sys::ptrace::{TraceRequest, Tracee};

// The result that a tracer sees for an interrupted call that the kernel will restart.
const ERESTARTSYS: i32 = -512;
// Stop codes; see ptrace(2).
const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;
const INTERRUPT_STOP: i32 = libc::SIGTRAP | (libc::PTRACE_EVENT_STOP << 8);

/// Redirects the call in which `thread` is blocked. Does nothing if the thread cannot be traced,
/// for example under a debugger. `child` is never reaped.
pub fn redirect(thread: i32, child: Option<i32>) {
    let mut tracee = Tracee::new(thread, child == Some(thread));
    if tracee.control(TraceRequest::Seize).is_err() {
        return;
    }
    // Only the death of the thread makes this fail.
    let _ = run_socket(&mut tracee);
    // A killed tracee cannot be detached; its parent sees it only after the tracer has waited.
    while tracee.control(TraceRequest::Detach).is_err() && tracee.wait().is_ok() {}
}

fn run_socket(tracee: &mut Tracee) -> nix::Result<()> {
    tracee.control(TraceRequest::Interrupt)?;
    let stop = tracee.wait()?;
    let mut original = tracee.read_registers()?;
    let call = (original.orig_rax, original.rbx as u32, original.rax as i32);
    if stop != INTERRUPT_STOP
        || call != (Sysno::socketcall as u64, super::SOCKETCALL_SOCKET, ERESTARTSYS)
    {
        // A signal came first. If the call is restarted, it notifies again.
        return Ok(());
    }
    // Two overlapping words cover the three 32-bit arguments without reading past them.
    let address = original.rcx as u32 as usize;
    let (Ok(first), Ok(second)) = (tracee.peek(address), tracee.peek(address + 4)) else {
        return tracee.set_registers(user_regs_struct { rax: -libc::EFAULT as u64, ..original });
    };
    let family = first & 0xffff_ffff;
    let kind = first >> 32;
    let protocol = second >> 32;
    // No signal handler may see the substituted registers.
    let mask = tracee.replace_signal_mask(u64::MAX)?;
    tracee.set_registers(user_regs_struct {
        orig_rax: Sysno::socket as u64,
        rbx: family,
        rcx: kind,
        rdx: protocol,
        ..original
    })?;
    // SIGSTOP can still intervene before entry; the original call is then restarted.
    if tracee.run_to_syscall()? == SYSCALL_STOP {
        tracee.run_to_syscall()?;
        original.rax = tracee.read_registers()?.rax;
    }
    tracee.set_registers(original)?;
    tracee.replace_signal_mask(mask).map(drop)
}
