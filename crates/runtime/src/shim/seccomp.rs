//! The default seccomp filter: what containers may ask of the kernel.
//!
//! In: the table of system calls and the container's capabilities, or a profile. Out: BPF programs, compiled by seccompiler, and their
//! installation.
//! Never: allows by default; an unlisted call is refused with EPERM, one newer than the table with ENOSYS so that programs fall back.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, PoisonError},
};

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch, sock_filter,
};

use super::{seccomp_profile, seccomp_table as table};
use crate::{Error, Seccomp, Security};

/// clone(2) flags that make namespaces: CLONE_NEWNS, CGROUP, UTS, IPC, USER, PID, NET.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;
/// personality(2) values that harm nobody: Linux, Linux32, both with an old release number, and the query. As other runtimes have it.
const PERSONALITIES: &[u64] = &[0x0, 0x0008, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// socket(2) families that lead past the container: the kernel's cryptography, whose faults have let anybody change files in the page
/// cache (CVE-2026-31431), and the hypervisor.
const REFUSED_FAMILIES: [u64; 2] = [38, 40];

#[cfg(target_arch = "x86_64")]
pub const ARCHITECTURE: (TargetArch, u32) = (TargetArch::x86_64, 0xc000_003e);
#[cfg(target_arch = "aarch64")]
pub const ARCHITECTURE: (TargetArch, u32) = (TargetArch::aarch64, 0xc000_00b7);

/// The programs to install, in this order; none if everything is allowed.
pub fn filters(security: &Security, capabilities: &BTreeSet<&'static str>) -> Result<Arc<Vec<BpfProgram>>, Error> {
    match &security.seccomp {
        _ if security.privileged => Ok(Arc::default()),
        Seccomp::Unconfined => Ok(Arc::default()),
        Seccomp::RuntimeDefault => cached(capabilities),
        Seccomp::Localhost(path) => seccomp_profile::load(path, capabilities).map(Arc::new),
    }
}

type Compiled = Vec<(BTreeSet<&'static str>, Arc<Vec<BpfProgram>>)>;

/// The filters for these capabilities: compiled once, also for processes that are forked from this one.
fn cached(capabilities: &BTreeSet<&'static str>) -> Result<Arc<Vec<BpfProgram>>, Error> {
    static COMPILED: Mutex<Compiled> = Mutex::new(Vec::new());
    // Others make no difference.
    let relevant: BTreeSet<&'static str> =
        table::BY_CAPABILITY.iter().map(|(name, _)| *name).filter(|name| capabilities.contains(name)).collect();
    let mut compiled = COMPILED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, filters)) = compiled.iter().find(|(key, _)| *key == relevant) {
        return Ok(filters.clone());
    }
    let filters = Arc::new(vec![default_filter(capabilities)?]);
    // A shim compiles for its few containers; the one it was forked from only what it was asked for ahead.
    compiled.push((relevant, filters.clone()));
    Ok(filters)
}

/// Compiles ahead what nearly every container gets.
pub fn prepare() {
    if let Ok(granted) = super::capabilities::granted(&Security::default(), true) {
        let _ = cached(&granted.names);
    }
}

/// Installs a filter for this process. It needs `no_new_privs` or CAP_SYS_ADMIN.
pub fn install(program: &BpfProgram) -> io::Result<()> {
    const SET_MODE_FILTER: u32 = 1;
    let length = u16::try_from(program.len()).map_err(|_| io::Error::other("the filter is too long"))?;
    let program = libc::sock_fprog { len: length, filter: program.as_ptr().cast_mut().cast() };
    // Without it kernels before 5.16 forbid whoever has a filter to speculate past stores, for good: Python and Ruby take up to twice as
    // long then. It guards a program against code inside itself, and is left to programs by the other runtimes, too.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the structure and the program, whose instructions have the kernel's layout, are only read and outlive the call.
    match unsafe { libc::syscall(libc::SYS_seccomp, SET_MODE_FILTER, flags, &raw const program) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn default_filter(capabilities: &BTreeSet<&'static str>) -> Result<BpfProgram, Error> {
    let wrap = |error: &dyn std::fmt::Display| Error::Failed(format!("compile the seccomp filter: {error}"));
    let rules = rules(capabilities).map_err(|error| wrap(&error))?;
    let (always, conditional): (BTreeMap<_, _>, BTreeMap<_, _>) = rules.into_iter().partition(|(_, conditions)| conditions.is_empty());
    let filter = SeccompFilter::new(conditional, SeccompAction::Errno(libc::EPERM as u32), SeccompAction::Allow, ARCHITECTURE.0)
        .map_err(|error| wrap(&error))?;
    let allowed: BpfProgram = filter.try_into().map_err(|error: seccompiler::BackendError| wrap(&error))?;
    // Where clone3 is allowed, the comparison is with a number that does not exist.
    let clone3 = if capabilities.contains("SYS_ADMIN") { u32::MAX } else { libc::SYS_clone3 as u32 };
    let mut program = beginning(always.keys().filter_map(|number| u32::try_from(*number).ok()), clone3);
    program.extend(allowed);
    Ok(program)
}

// Classic BPF as seccomp knows it.
const LOAD: u16 = 0x20;
const JUMP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_ABOVE: u16 = 0x25;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;
const ALLOW: u32 = 0x7fff_0000;
const REFUSE: u32 = 0x0005_0000;
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;

fn step(code: u16, jt: u8, jf: u8, k: u32) -> sock_filter {
    sock_filter { code, jt, jf, k }
}

/// The beginning of a program. ENOSYS for calls newer than the table and for clone3, whose flags a filter cannot see: programs fall back
/// then. Allows the (ascending) `numbers`, leaves all others and other architectures to what follows it. Most numbers are neighbours, so
/// this is a tenth of what one comparison for each takes, and with it the kernel's work to check, translate and evaluate the program at
/// each container's start (measured: 5 % of its processor time).
fn beginning(numbers: impl Iterator<Item = u32>, clone3: u32) -> BpfProgram {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let mut body = vec![
        step(LOAD, 0, 0, NUMBER_OFFSET),
        step(IF_EQUAL, 1, 0, clone3),
        step(IF_AT_LEAST, 0, 1, table::NEWEST as u32 + 1),
        step(RETURN, 0, 0, REFUSE | libc::ENOSYS as u32),
    ];
    body.extend(search(&ranges, 0));
    let mut program =
        vec![step(LOAD, 0, 0, ARCHITECTURE_OFFSET), step(IF_EQUAL, 1, 0, ARCHITECTURE.1), step(JUMP, 0, 0, body.len() as u32)];
    program.extend(body);
    program
}

/// Allows a number that lies in one of the (ascending) ranges; with another one it goes on `skip` instructions behind its own end. It
/// halves the ranges with each comparison: when the filter is installed, the kernel runs it once for every call that there is.
fn search(ranges: &[(u32, u32)], skip: usize) -> BpfProgram {
    match ranges {
        [] => vec![step(JUMP, 0, 0, skip as u32)],
        [(first, last)] => {
            vec![step(IF_AT_LEAST, 0, 2, *first), step(IF_ABOVE, 1, 0, *last), step(RETURN, 0, 0, ALLOW), step(JUMP, 0, 0, skip as u32)]
        }
        _ => {
            let (lower, upper) = ranges.split_at(ranges.len() / 2);
            let above = search(upper, skip);
            let below = search(lower, above.len() + skip);
            let over = u8::try_from(below.len()).expect("the table has some thirty ranges, and a jump reaches over fifty");
            [vec![step(IF_AT_LEAST, over, 0, upper[0].0)], below, above].concat()
        }
    }
}

fn rules(capabilities: &BTreeSet<&'static str>) -> Result<BTreeMap<i64, Vec<SeccompRule>>, seccompiler::BackendError> {
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> = table::ALWAYS.iter().map(|number| (*number, Vec::new())).collect();
    rules.extend(table::LEGACY.iter().map(|number| (*number, Vec::new())));
    let one =
        |argument, operator, value| SeccompRule::new(vec![SeccompCondition::new(argument, SeccompCmpArgLen::Qword, operator, value)?]);
    let mut personalities = Vec::new();
    for value in PERSONALITIES {
        personalities.push(one(0, SeccompCmpOp::Eq, *value)?);
    }
    rules.insert(libc::SYS_personality, personalities);
    // The kernel looks at half of the register: so must the filter, or anything in the other half would get past it.
    let family = |refused| SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, refused);
    rules.insert(libc::SYS_socket, vec![SeccompRule::new(REFUSED_FAMILIES.map(family).into_iter().collect::<Result<_, _>>()?)?]);
    rules.insert(libc::SYS_clone, vec![one(0, SeccompCmpOp::MaskedEq(CLONE_NAMESPACES), 0)?]);
    for (capability, calls) in table::BY_CAPABILITY {
        if capabilities.contains(capability) {
            // An empty list of conditions allows the call whatever its arguments, `clone` and `socket` included.
            rules.extend(calls.iter().map(|number| (*number, Vec::new())));
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_the_table_allows() {
        let none = rules(&BTreeSet::new()).unwrap();
        let admin = rules(&BTreeSet::from(["SYS_ADMIN"])).unwrap();
        for call in [libc::SYS_read, libc::SYS_execve, libc::SYS_futex, libc::SYS_ptrace, libc::SYS_seccomp] {
            assert_eq!(none.get(&call).map(Vec::len), Some(0), "{call}");
        }
        for call in [
            libc::SYS_mount,
            libc::SYS_unshare,
            libc::SYS_setns,
            libc::SYS_bpf,
            libc::SYS_kexec_load,
            libc::SYS_init_module,
            libc::SYS_reboot,
            libc::SYS_keyctl,
            libc::SYS_add_key,
            libc::SYS_userfaultfd,
            libc::SYS_perf_event_open,
            libc::SYS_io_uring_setup,
            libc::SYS_pivot_root,
            libc::SYS_open_by_handle_at,
            libc::SYS_swapon,
            libc::SYS_settimeofday,
        ] {
            assert!(!none.contains_key(&call), "{call}");
        }
        assert_eq!(none.get(&libc::SYS_clone).map(Vec::len), Some(1));
        assert_eq!(admin.get(&libc::SYS_clone).map(Vec::len), Some(0));
        assert!(admin.contains_key(&libc::SYS_mount));
        assert!(!admin.contains_key(&libc::SYS_kexec_load));
        assert_eq!(none.contains_key(&335), cfg!(target_arch = "x86_64"), "uretprobe");
    }

    /// What a program answers to one call.
    fn answer(program: &[sock_filter], architecture: u32, number: u32, argument: u64) -> u32 {
        let mut data = [number, architecture, 0, 0].to_vec();
        data.extend((0..6).flat_map(|_| [argument as u32, (argument >> 32) as u32]));
        let (mut accumulator, mut at) = (0u32, 0usize);
        loop {
            let instruction = &program[at];
            let k = instruction.k;
            let jump = |condition: bool| usize::from(if condition { instruction.jt } else { instruction.jf });
            at += 1 + match instruction.code {
                LOAD => {
                    accumulator = data[k as usize / 4];
                    0
                }
                // Bitwise and with a constant.
                0x54 => {
                    accumulator &= k;
                    0
                }
                JUMP => k as usize,
                IF_EQUAL => jump(accumulator == k),
                IF_ABOVE => jump(accumulator > k),
                IF_AT_LEAST => jump(accumulator >= k),
                RETURN => return k,
                other => panic!("instruction {other:#x}"),
            };
        }
    }

    #[test]
    fn ranges_answer_as_one_rule_for_each_call_does() {
        for names in [vec![], vec!["SYS_ADMIN", "SYS_PTRACE"]] {
            let capabilities = BTreeSet::from_iter(names);
            let refuse = SeccompAction::Errno(libc::EPERM as u32);
            let plain = SeccompFilter::new(rules(&capabilities).unwrap(), refuse, SeccompAction::Allow, ARCHITECTURE.0).unwrap();
            let plain: BpfProgram = plain.try_into().unwrap();
            let newest = table::NEWEST as u32;
            let ours = &default_filter(&capabilities).unwrap();
            let unknown = |number: u32| number > newest || (number == libc::SYS_clone3 as u32 && capabilities.is_empty());
            assert!(ours.len() * 4 < plain.len(), "{} of {}", ours.len(), plain.len());
            let x32 = 0x4000_0000u32;
            for number in (0..newest + 99).chain(x32..x32 + newest).chain([u32::MAX - 1, u32::MAX]) {
                for argument in [0, 0x20_0008, 40, CLONE_NAMESPACES, u64::MAX] {
                    for architecture in [ARCHITECTURE.1, 0x4000_0003] {
                        let expected = match architecture == ARCHITECTURE.1 && unknown(number) {
                            true => REFUSE | libc::ENOSYS as u32,
                            false => answer(&plain, architecture, number, argument),
                        };
                        let got = answer(ours, architecture, number, argument);
                        assert_eq!(got, expected, "call {number:#x} {argument:#x} on {architecture:#x}");
                    }
                }
            }
        }
    }

    #[test]
    fn families_of_sockets() {
        let filter = default_filter(&BTreeSet::new()).unwrap();
        for (family, allowed) in [(1, true), (2, true), (10, true), (16, true), (38, false), (39, true), (40, false)] {
            for other_half in [0, 1 << 32, u64::MAX << 32] {
                let expected = if allowed { ALLOW } else { REFUSE | libc::EPERM as u32 };
                assert_eq!(answer(&filter, ARCHITECTURE.1, libc::SYS_socket as u32, family | other_half), expected, "{family}");
            }
        }
    }

    #[test]
    fn a_filter_is_compiled_once_for_what_matters_to_it() {
        let plain = cached(&BTreeSet::from(["CHOWN"])).unwrap();
        assert!(Arc::ptr_eq(&plain, &cached(&BTreeSet::from(["KILL"])).unwrap()));
        assert!(!Arc::ptr_eq(&plain, &cached(&BTreeSet::from(["SYS_ADMIN", "SYS_PTRACE"])).unwrap()));
    }
}
