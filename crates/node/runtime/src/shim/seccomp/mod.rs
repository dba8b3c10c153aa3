//! Compiles and installs seccomp filters.
//!
//! The default filter is an allowlist that depends on the container's capabilities. Unlisted calls
//! fail with `EPERM`. Calls newer than the list fail with `ENOSYS`, so that programs fall back.

mod abi;
mod allowlist;
mod bpf;
pub(super) mod listener;
mod profile;
#[cfg(target_arch = "x86_64")]
mod socketcall;

use std::{collections::BTreeSet, io, ops::Range, os::fd::OwnedFd, sync::Arc};

use parking_lot::Mutex;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
};

use self::{abi::Abi, bpf::CallSet};
use crate::{Error, Seccomp, Security, sys};

/// The clone(2) flags that create mount, cgroup, UTS, IPC, user, PID and network namespaces.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;
// unshare(2) flags that create no namespace.
const UNSHARE_FLAGS: u64 = (libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_SYSVSEM) as u64;
// Harmless personality(2) bits: PER_LINUX32, UNAME26, and ADDR_NO_RANDOMIZE, which debuggers and
// sanitizers need.
const PERSONALITY_FLAGS: u64 = 0x8 | 0x2_0000 | 0x4_0000;
const PERSONALITY_QUERY: u64 = 0xffff_ffff;
/// The operation of socketcall(2) that creates a socket.
pub const SOCKETCALL_SOCKET: u32 = 1;
/// Socket families that reach outside the container: `AF_ALG`, whose bugs have allowed page cache
/// writes (CVE-2026-31431), and `AF_VSOCK`.
const DENIED_FAMILIES: [u64; 2] = [38, 40];

/// Returns a container's filters in installation order, or none if it is unconfined.
pub fn build_filters(
    security: &Security,
    capabilities: &BTreeSet<&'static str>,
) -> Result<Arc<Vec<BpfProgram>>, Error> {
    match &security.seccomp {
        _ if security.privileged => Ok(Arc::default()),
        Seccomp::Unconfined => Ok(Arc::default()),
        Seccomp::RuntimeDefault => get_or_compile_default(capabilities),
        Seccomp::Localhost(path) => profile::load(path, capabilities).map(Arc::new),
    }
}

type FilterCache = Vec<(BTreeSet<&'static str>, Arc<Vec<BpfProgram>>)>;

/// Returns the default filters, cached for this process and its forks.
fn get_or_compile_default(
    capabilities: &BTreeSet<&'static str>,
) -> Result<Arc<Vec<BpfProgram>>, Error> {
    static COMPILED: Mutex<FilterCache> = Mutex::new(Vec::new());
    // Only these capabilities affect the filter.
    let relevant: BTreeSet<&'static str> = allowlist::BY_CAPABILITY
        .iter()
        .map(|(name, _)| *name)
        .filter(|name| capabilities.contains(name))
        .collect();
    let mut compiled = COMPILED.lock();
    if let Some((_, filters)) = compiled.iter().find(|(key, _)| *key == relevant) {
        return Ok(filters.clone());
    }
    let filters = Arc::new(vec![compile_default_filter(capabilities)?]);
    // The cache stays small: a shim runs few containers, and the spawner only precompiles.
    compiled.push((relevant, filters.clone()));
    Ok(filters)
}

/// Precompiles the filter for the default capabilities.
pub fn precompile() {
    if let Ok(granted) = super::capabilities::resolve(&Security::default(), true) {
        let _ = get_or_compile_default(&granted.names);
    }
}

/// Installs a filter for this process. It needs `no_new_privs` or CAP_SYS_ADMIN.
///
/// Returns the descriptor for a `SeccompListener` if the filter needs one. With `own_pids`, that
/// also receives the probes for other PIDs.
///
/// # Errors
///
/// Fails if the kernel rejects the filter.
pub fn install(program: &BpfProgram, own_pids: Option<&Range<u32>>) -> io::Result<Option<OwnedFd>> {
    let mut extended = own_pids.map(bpf::intercept_probes).unwrap_or_default();
    extended.extend_from_slice(program);
    if bpf::notifies(&extended) {
        match sys::seccomp::install_filter_with_listener(&extended) {
            Ok(listener) => return Ok(Some(listener)),
            // A process has at most one listener, and a container around this node may hold it.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {}
            Err(error) => return Err(error),
        }
    }
    sys::seccomp::install_filter(program).map(|()| None)
}

fn compile_default_filter(capabilities: &BTreeSet<&'static str>) -> Result<BpfProgram, Error> {
    let sections = [Abi::Native, Abi::COMPAT]
        .into_iter()
        .map(|abi| Ok((abi, compile_section(abi, capabilities)?)));
    let sections: Result<_, BackendError> = sections.collect();
    sections
        .map(bpf::link)
        .map_err(|error| Error::Failed(format!("compile the seccomp filter: {error}")))
}

fn compile_section(
    abi: Abi,
    capabilities: &BTreeSet<&'static str>,
) -> Result<BpfProgram, BackendError> {
    let mut calls = CallSet::default();
    let mut allow = |name: &str, conditions| {
        abi.syscall_number(name).map_or(Ok(()), |number| calls.add(number, conditions))
    };
    let granted = allowlist::BY_CAPABILITY
        .iter()
        .filter(|(capability, _)| capabilities.contains(capability))
        .map(|(_, names)| names);
    for name in allowlist::ALWAYS.iter().chain(granted).flat_map(|names| names.split_whitespace()) {
        allow(name, Vec::new())?;
    }
    // These calls use only the low half of the register, so the high half must not affect a match.
    let compare_first_arg =
        |operator, value| SeccompCondition::new(0, SeccompCmpArgLen::Dword, operator, value);
    let forbid_bits = |bits| compare_first_arg(SeccompCmpOp::MaskedEq(bits), 0);
    allow("personality", vec![forbid_bits(!PERSONALITY_FLAGS)?])?;
    allow("personality", vec![compare_first_arg(SeccompCmpOp::Eq, PERSONALITY_QUERY)?])?;
    allow(
        "socket",
        DENIED_FAMILIES
            .into_iter()
            .map(|family| compare_first_arg(SeccompCmpOp::Ne, family))
            .collect::<Result<_, _>>()?,
    )?;
    allow("clone", vec![forbid_bits(CLONE_NAMESPACES)?])?;
    allow(
        "unshare",
        vec![SeccompCondition::new(
            0,
            SeccompCmpArgLen::Qword,
            SeccompCmpOp::MaskedEq(!UNSHARE_FLAGS),
            0,
        )?],
    )?;

    // Two calls keep their arguments in memory, which a filter cannot read.
    let mut section = Vec::new();
    if let Some(clone3) =
        abi.syscall_number("clone3").filter(|_| !capabilities.contains("SYS_ADMIN"))
    {
        section.extend(bpf::intercept(clone3, None, bpf::RETURN_ENOSYS));
    }
    if let Some(socketcall) = abi.syscall_number("socketcall") {
        section.extend(bpf::intercept(
            socketcall,
            Some(SOCKETCALL_SOCKET),
            libc::SECCOMP_RET_USER_NOTIF,
        ));
    }
    section.extend(calls.compile(
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM as u32),
        allowlist::NEWEST,
    )?);
    Ok(section)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bpf::{RETURN_ENOSYS, evaluate};

    use super::*;

    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
    const DENY: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    const ABIS: [Abi; 3] = [Abi::Native, Abi::I386, Abi::Arm];

    #[test]
    fn every_abi_has_the_same_rules() {
        // Calls, first argument, result without and with CAP_SYS_ADMIN.
        let rows = [
            ("read execve futex ptrace seccomp fchmodat2 mseal mbind", 0, [ALLOW, ALLOW]),
            ("mount setns bpf perf_event_open pivot_root", 0, [DENY, ALLOW]),
            (
                "kexec_load init_module reboot keyctl add_key userfaultfd io_uring_setup",
                0,
                [DENY, DENY],
            ),
            ("open_by_handle_at swapon settimeofday", 0, [DENY, DENY]),
            ("clone unshare", libc::CLONE_FS as u64, [ALLOW, ALLOW]),
            ("clone unshare", libc::CLONE_NEWUSER as u64, [DENY, ALLOW]),
            ("unshare", 0x80, [DENY, ALLOW]),
            ("clone3", 0, [RETURN_ENOSYS, ALLOW]),
            ("personality", 0x4_0008, [ALLOW, ALLOW]),
            ("personality", u64::MAX, [ALLOW, ALLOW]),
            ("personality", 0x10_0000, [DENY, DENY]),
            ("socket", 2, [ALLOW, ALLOW]),
            ("socket", 39, [ALLOW, ALLOW]),
            ("socket", 38, [DENY, DENY]),
            ("socket", 40, [DENY, DENY]),
            ("socket", (1 << 32) | 38, [DENY, DENY]),
        ];
        for abi in ABIS {
            let filters = [BTreeSet::new(), BTreeSet::from(["SYS_ADMIN"])].map(|capabilities| {
                bpf::link(vec![(abi, compile_section(abi, &capabilities).unwrap())])
            });
            let run = |number, argument| {
                filters.each_ref().map(|filter| evaluate(filter, abi, number, argument))
            };
            for (names, argument, expected) in rows {
                for name in names.split(' ') {
                    assert_eq!(
                        run(abi.syscall_number(name).unwrap(), argument),
                        expected,
                        "{abi:?} {name}({argument:#x})"
                    );
                }
            }
            assert_eq!(run(allowlist::NEWEST + 1, 0), [RETURN_ENOSYS; 2]);
            if let Some(socketcall) = abi.syscall_number("socketcall") {
                assert_eq!(run(socketcall, (1 << 32) | 1), [libc::SECCOMP_RET_USER_NOTIF; 2]);
                assert_eq!(run(socketcall, 2), [ALLOW; 2]);
            }
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn every_name_in_the_table_exists() {
        let lists =
            allowlist::ALWAYS.iter().chain(allowlist::BY_CAPABILITY.iter().map(|(_, names)| names));
        for name in lists.flat_map(|names| names.split_whitespace()) {
            assert!(ABIS.iter().any(|abi| abi.syscall_number(name).is_some()), "{name}");
        }
    }

    #[test]
    fn caches_filters_by_relevant_capabilities() {
        let plain = get_or_compile_default(&BTreeSet::from(["CHOWN"])).unwrap();
        assert!(Arc::ptr_eq(&plain, &get_or_compile_default(&BTreeSet::from(["KILL"])).unwrap()));
        assert!(!Arc::ptr_eq(
            &plain,
            &get_or_compile_default(&BTreeSet::from(["SYS_ADMIN", "SYS_PTRACE"])).unwrap()
        ));
    }
}
