//! Low-level system calls, including all that have no safe wrapper in rustix or nix.
//!
//! Unless noted otherwise, errors are the errno of the underlying call.
//!
//! Every function here is safe to call, except [`process::close_all_but`]. Its two callers in the
//! shim are the only other `unsafe` code in this crate.

#![allow(unsafe_code)]

pub mod bpf;
pub mod mount;
pub mod process;
#[cfg(target_arch = "x86_64")]
pub mod ptrace;
pub mod reactor;
pub mod seccomp;
