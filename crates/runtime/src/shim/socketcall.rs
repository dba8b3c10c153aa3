//! Turns an i386 `socketcall(SYS_SOCKET, args)` into the equivalent socket(2).
//!
//! glibc and Go create sockets that way, with the address family in memory, where a seccomp filter
//! cannot see it. Allowing the call would open the denied families to every program, and denying it
//! would leave 32-bit programs without a network. So the shim traces the thread for this one call
//! and restarts it with the arguments in registers. The filter then checks it like any other
//! socket(2): the shim makes no security decision and lends none of its privileges.

use std::mem::zeroed;

use libc::user_regs_struct;
use nix::errno::Errno;
use syscalls::x86::Sysno;

// What a tracer sees as the result of an interrupted call that the kernel will restart.
const ERESTARTSYS: i32 = -512;
// Stop codes; see ptrace(2).
const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;
const INTERRUPT_STOP: i32 = libc::SIGTRAP | (libc::PTRACE_EVENT_STOP << 8);

/// Redirects the call in which `thread` is blocked. Does nothing if the thread cannot be traced,
/// for example under a debugger. `child` is never reaped.
pub fn redirect(thread: i32, child: Option<i32>) {
    let mut tracee = Tracee { thread, is_child: child == Some(thread), signal: 0 };
    if tracee.control(Control::Seize).is_err() {
        return;
    }
    // Only the death of the thread makes this fail.
    let _ = tracee.run_socket();
    // A killed tracee cannot be detached; its parent sees it only after the tracer has waited.
    while tracee.control(Control::Detach).is_err() && tracee.wait().is_ok() {}
}

enum Control {
    Seize,
    Interrupt,
    RunToSyscall,
    Detach,
}

struct Tracee {
    thread: i32,
    is_child: bool,
    /// The signal that the last stop intercepted, to be delivered on detach; 0 if none.
    signal: i32,
}

impl Tracee {
    fn run_socket(&mut self) -> nix::Result<()> {
        self.control(Control::Interrupt)?;
        let stop = self.wait()?;
        let mut original = self.registers()?;
        let call = (original.orig_rax, original.rbx as u32, original.rax as i32);
        if stop != INTERRUPT_STOP || call != (Sysno::socketcall as u64, super::seccomp::SOCKETCALL_SOCKET, ERESTARTSYS) {
            // A signal came first. If the call is restarted, it notifies again.
            return Ok(());
        }
        // Two overlapping words cover the three 32-bit arguments without reading past them.
        let address = original.rcx as u32 as usize;
        let (Ok(first), Ok(second)) = (self.peek(address), self.peek(address + 4)) else {
            return self.set_registers(user_regs_struct { rax: -libc::EFAULT as u64, ..original });
        };
        let (family, kind, protocol) = (first & 0xffff_ffff, first >> 32, second >> 32);
        // No signal handler may see the substituted registers.
        let mask = self.replace_signal_mask(u64::MAX)?;
        self.set_registers(user_regs_struct { orig_rax: Sysno::socket as u64, rbx: family, rcx: kind, rdx: protocol, ..original })?;
        // SIGSTOP can still intervene before entry; the original call is then restarted.
        if self.run_to_syscall()? == SYSCALL_STOP {
            self.run_to_syscall()?;
            original.rax = self.registers()?.rax;
        }
        self.set_registers(original)?;
        self.replace_signal_mask(mask).map(drop)
    }

    fn run_to_syscall(&mut self) -> nix::Result<i32> {
        self.control(Control::RunToSyscall)?;
        self.wait()
    }

    /// Returns the code of the next stop, or an error if the thread is gone.
    fn wait(&mut self) -> nix::Result<i32> {
        // SAFETY: the structure consists of integers.
        let mut info: libc::siginfo_t = unsafe { zeroed() };
        let options = libc::WEXITED | libc::WNOWAIT | libc::__WALL;
        // SAFETY: the kernel writes one `siginfo_t`.
        Errno::result(unsafe { libc::waitid(libc::P_PID, self.thread as libc::id_t, &raw mut info, options) })?;
        if info.si_code != libc::CLD_TRAPPED {
            if !self.is_child {
                // SAFETY: the status pointer may be null.
                unsafe { libc::waitpid(self.thread, std::ptr::null_mut(), libc::__WALL) };
            }
            return Err(Errno::ESRCH);
        }
        // SAFETY: waitid(2) fills in this field.
        let stop = unsafe { info.si_status() };
        self.signal = if stop <= libc::SIGRTMAX() { stop } else { 0 };
        Ok(stop)
    }

    fn control(&self, control: Control) -> nix::Result<()> {
        let (request, data) = match control {
            Control::Seize => (libc::PTRACE_SEIZE, libc::PTRACE_O_TRACESYSGOOD),
            Control::Interrupt => (libc::PTRACE_INTERRUPT, 0),
            Control::RunToSyscall => (libc::PTRACE_SYSCALL, 0),
            Control::Detach => (libc::PTRACE_DETACH, self.signal),
        };
        // SAFETY: these requests take no pointers.
        Errno::result(unsafe { libc::ptrace(request, self.thread, 0_usize, data as usize) }).map(drop)
    }

    fn registers(&self) -> nix::Result<user_regs_struct> {
        // SAFETY: the structure consists of integers.
        let mut registers: user_regs_struct = unsafe { zeroed() };
        // SAFETY: the kernel writes one structure in the tracer's layout, even for a 32-bit tracee.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_GETREGS, self.thread, 0_usize, &raw mut registers) })?;
        Ok(registers)
    }

    fn set_registers(&self, registers: user_regs_struct) -> nix::Result<()> {
        // SAFETY: the kernel reads one structure.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_SETREGS, self.thread, 0_usize, &raw const registers) }).map(drop)
    }

    fn peek(&self, address: usize) -> nix::Result<u64> {
        let mut word = 0_u64;
        // SAFETY: unlike libc's wrapper, the system call writes the word through its last argument.
        Errno::result(unsafe {
            libc::syscall(libc::SYS_ptrace, libc::PTRACE_PEEKDATA as usize, self.thread as usize, address, &raw mut word)
        })?;
        Ok(word)
    }

    fn replace_signal_mask(&self, mask: u64) -> nix::Result<u64> {
        let mut previous = 0_u64;
        // SAFETY: the kernel writes as many bytes as the third argument says.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_GETSIGMASK, self.thread, size_of::<u64>(), &raw mut previous) })?;
        // SAFETY: the kernel reads as many bytes as the third argument says.
        Errno::result(unsafe { libc::ptrace(libc::PTRACE_SETSIGMASK, self.thread, size_of::<u64>(), &raw const mask) })?;
        Ok(previous)
    }
}
