//! Traces one thread of another process; see ptrace(2).

use std::mem::zeroed;

use libc::user_regs_struct;
use nix::errno::Errno;

/// A request that changes the run state of a tracee.
pub enum TraceRequest {
    Seize,
    Interrupt,
    RunToSyscall,
    Detach,
}

/// A thread to trace.
pub struct Tracee {
    thread: i32,
    is_child: bool,
    /// The signal that the last stop intercepted, to be delivered on detach; 0 if none.
    signal: i32,
}

impl Tracee {
    /// Creates a handle without attaching. If `is_child`, the thread's exit status is left for the
    /// caller to collect.
    pub fn new(thread: i32, is_child: bool) -> Self {
        Tracee { thread, is_child, signal: 0 }
    }

    /// Resumes until the next system call entry or exit and returns the stop code.
    pub fn run_to_syscall(&mut self) -> nix::Result<i32> {
        self.control(TraceRequest::RunToSyscall)?;
        self.wait()
    }

    /// Returns the code of the next stop, or an error if the thread is gone.
    pub fn wait(&mut self) -> nix::Result<i32> {
        // SAFETY: the structure consists of integers.
        let mut info: libc::siginfo_t = unsafe { zeroed() };
        let options = libc::WEXITED | libc::WNOWAIT | libc::__WALL;
        // SAFETY: the kernel writes one `siginfo_t`.
        Errno::result(unsafe {
            libc::waitid(libc::P_PID, self.thread as libc::id_t, &raw mut info, options)
        })?;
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

    /// Sends a run state request.
    pub fn control(&self, control: TraceRequest) -> nix::Result<()> {
        let (request, data) = match control {
            TraceRequest::Seize => (libc::PTRACE_SEIZE, libc::PTRACE_O_TRACESYSGOOD),
            TraceRequest::Interrupt => (libc::PTRACE_INTERRUPT, 0),
            TraceRequest::RunToSyscall => (libc::PTRACE_SYSCALL, 0),
            TraceRequest::Detach => (libc::PTRACE_DETACH, self.signal),
        };
        // SAFETY: these requests take no pointers.
        Errno::result(unsafe { libc::ptrace(request, self.thread, 0_usize, data as usize) })
            .map(drop)
    }

    /// Reads the general-purpose registers.
    pub fn read_registers(&self) -> nix::Result<user_regs_struct> {
        // SAFETY: the structure consists of integers.
        let mut registers: user_regs_struct = unsafe { zeroed() };
        // SAFETY: the kernel writes one structure in the tracer's layout, even for a 32-bit tracee.
        Errno::result(unsafe {
            libc::ptrace(libc::PTRACE_GETREGS, self.thread, 0_usize, &raw mut registers)
        })?;
        Ok(registers)
    }

    /// Writes the general-purpose registers.
    pub fn set_registers(&self, registers: user_regs_struct) -> nix::Result<()> {
        // SAFETY: the kernel reads one structure.
        Errno::result(unsafe {
            libc::ptrace(libc::PTRACE_SETREGS, self.thread, 0_usize, &raw const registers)
        })
        .map(drop)
    }

    /// Reads one word of the tracee's memory.
    pub fn peek(&self, address: usize) -> nix::Result<u64> {
        let mut word = 0_u64;
        // SAFETY: unlike libc's wrapper, the system call writes the word through its last argument.
        Errno::result(unsafe {
            libc::syscall(
                libc::SYS_ptrace,
                libc::PTRACE_PEEKDATA as usize,
                self.thread as usize,
                address,
                &raw mut word,
            )
        })?;
        Ok(word)
    }

    /// Sets the signal mask and returns the previous one.
    pub fn replace_signal_mask(&self, mask: u64) -> nix::Result<u64> {
        let mut previous = 0_u64;
        // SAFETY: the kernel writes as many bytes as the third argument says.
        Errno::result(unsafe {
            libc::ptrace(libc::PTRACE_GETSIGMASK, self.thread, size_of::<u64>(), &raw mut previous)
        })?;
        // SAFETY: the kernel reads as many bytes as the third argument says.
        Errno::result(unsafe {
            libc::ptrace(libc::PTRACE_SETSIGMASK, self.thread, size_of::<u64>(), &raw const mask)
        })?;
        Ok(previous)
    }
}
