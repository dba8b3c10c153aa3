//! Compiles seccomp rules into one BPF program that covers several ABIs.
//!
//! seccompiler compiles the argument comparisons. It supports one 64-bit ABI per program and tests
//! call numbers one by one, so the dispatch on ABI and number is generated here.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCondition, SeccompFilter, SeccompRule,
    TargetArch, sock_filter,
};

use super::abi::Abi;
use crate::shim::pid_range::{LOWEST_PID, PID_LIMIT};

// Opcodes of classic BPF.
const LOAD: u16 = 0x20;
const JUMP: u16 = 0x05;
const IF_EQUAL: u16 = 0x15;
const IF_ABOVE: u16 = 0x25;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;
// Offsets in `struct seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const FIRST_ARGUMENT_OFFSET: u32 = 16;
const SECOND_ARGUMENT_OFFSET: u32 = 24;

/// The filter result that fails a call with `ENOSYS`.
pub const RETURN_ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

/// A set of system calls of one ABI.
#[derive(Default)]
pub struct CallSet {
    always: BTreeSet<u32>,
    conditional: BTreeMap<i64, Vec<SeccompRule>>,
}

impl CallSet {
    /// Adds the calls of `number` that meet all `conditions`.
    ///
    /// # Errors
    ///
    /// Fails if seccompiler rejects the rule.
    pub fn add(
        &mut self,
        number: u32,
        conditions: Vec<SeccompCondition>,
    ) -> Result<(), BackendError> {
        if conditions.is_empty() {
            self.always.insert(number);
        } else {
            self.conditional.entry(number.into()).or_default().push(SeccompRule::new(conditions)?);
        }
        Ok(())
    }

    /// Returns a section for [`link`]. Unlisted numbers above `newest` fail with ENOSYS, so that
    /// programs fall back to older calls.
    ///
    /// # Errors
    ///
    /// Fails if seccompiler rejects the filter.
    pub fn compile(
        self,
        matched: SeccompAction,
        otherwise: SeccompAction,
        newest: u32,
    ) -> Result<BpfProgram, BackendError> {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for number in self.always {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                _ => ranges.push((number, number)),
            }
        }
        let mut section = vec![encode(LOAD, 0, 0, NUMBER_OFFSET)];
        section.extend(compile_search(&ranges, matched.clone().into(), 0));
        section.extend([encode(IF_ABOVE, 0, 1, newest), encode(RETURN, 0, 0, RETURN_ENOSYS)]);
        let comparisons: BpfProgram =
            SeccompFilter::new(self.conditional, otherwise, matched, TargetArch::x86_64)?
                .try_into()?;
        // Only the leading check, up to the first return, depends on the architecture.
        section.extend(
            comparisons.into_iter().skip_while(|instruction| instruction.code != RETURN).skip(1),
        );
        Ok(section)
    }
}

/// Builds a section prefix that returns `action` for one call, optionally only for one value of the
/// low 32 bits of its first argument.
pub fn intercept(number: u32, first_argument: Option<u32>, action: u32) -> BpfProgram {
    let argument = first_argument.map_or_else(Vec::new, |value| {
        vec![encode(LOAD, 0, 0, FIRST_ARGUMENT_OFFSET), encode(IF_EQUAL, 0, 1, value)]
    });
    let call = vec![
        encode(LOAD, 0, 0, NUMBER_OFFSET),
        encode(IF_EQUAL, 0, argument.len() as u8 + 1, number),
    ];
    [call, argument, vec![encode(RETURN, 0, 0, action)]].concat()
}

/// Builds a program prefix that passes `kill(pid, 0)` to the listener if `pid` could belong to
/// another item. Probes within `own_pids` stay in the kernel, where no signal can interrupt them.
pub fn intercept_probes(own_pids: &Range<u32>) -> BpfProgram {
    // The long jumps lead past the end of the prefix.
    vec![
        encode(LOAD, 0, 0, ARCHITECTURE_OFFSET),
        encode(IF_EQUAL, 0, 10, Abi::Native.audit_arch()),
        encode(LOAD, 0, 0, NUMBER_OFFSET),
        encode(IF_EQUAL, 0, 8, libc::SYS_kill as u32),
        encode(LOAD, 0, 0, SECOND_ARGUMENT_OFFSET),
        encode(IF_EQUAL, 0, 6, 0),
        encode(LOAD, 0, 0, FIRST_ARGUMENT_OFFSET),
        encode(IF_AT_LEAST, 0, 4, LOWEST_PID),
        encode(IF_AT_LEAST, 3, 0, PID_LIMIT),
        encode(IF_AT_LEAST, 0, 1, own_pids.start),
        encode(IF_AT_LEAST, 0, 1, own_pids.end),
        encode(RETURN, 0, 0, libc::SECCOMP_RET_USER_NOTIF),
    ]
}

/// Joins sections into a program. A call through any other ABI kills the process.
pub fn link(sections: Vec<(Abi, BpfProgram)>) -> BpfProgram {
    let mut program = vec![encode(LOAD, 0, 0, ARCHITECTURE_OFFSET)];
    for (abi, section) in sections {
        program.extend([
            encode(IF_EQUAL, 1, 0, abi.audit_arch()),
            encode(JUMP, 0, 0, section.len() as u32),
        ]);
        program.extend(section);
    }
    program.push(encode(RETURN, 0, 0, libc::SECCOMP_RET_KILL_PROCESS));
    program
}

/// Returns whether the program passes any call to a listener.
pub fn notifies(program: &[sock_filter]) -> bool {
    program.contains(&encode(RETURN, 0, 0, libc::SECCOMP_RET_USER_NOTIF))
}

fn encode(code: u16, jt: u8, jf: u8, k: u32) -> sock_filter {
    sock_filter { code, jt, jf, k }
}

/// Compiles a binary search that returns `action` for a number in the ascending `ranges`, and
/// otherwise continues `skip` instructions past its own end. Short paths matter: installing a
/// filter runs it once for every system call.
fn compile_search(ranges: &[(u32, u32)], action: u32, skip: usize) -> BpfProgram {
    match ranges {
        [] => vec![encode(JUMP, 0, 0, skip as u32)],
        [(first, last)] => {
            vec![
                encode(IF_AT_LEAST, 0, 2, *first),
                encode(IF_ABOVE, 1, 0, *last),
                encode(RETURN, 0, 0, action),
                encode(JUMP, 0, 0, skip as u32),
            ]
        }
        _ => {
            let (lower, upper) = ranges.split_at(ranges.len() / 2);
            let above = compile_search(upper, action, skip);
            let below = compile_search(lower, action, above.len() + skip);
            // A conditional jump alone reaches only 255 instructions.
            [
                vec![encode(IF_AT_LEAST, 0, 1, upper[0].0), encode(JUMP, 0, 0, below.len() as u32)],
                below,
                above,
            ]
            .concat()
        }
    }
}

/// Interprets a program for a call whose arguments all equal `argument`.
#[cfg(test)]
pub fn evaluate(program: &[sock_filter], abi: Abi, number: u32, argument: u64) -> u32 {
    const AND: u16 = 0x54;
    let mut data = vec![number, abi.audit_arch(), 0, 0];
    data.extend((0..6).flat_map(|_| [argument as u32, (argument >> 32) as u32]));
    let mut accumulator = 0;
    let mut pc = 0;
    loop {
        let sock_filter { code, jt, jf, k } = program[pc];
        let jump = |condition: bool| usize::from(if condition { jt } else { jf });
        pc += 1;
        match code {
            LOAD => accumulator = data[k as usize / 4],
            AND => accumulator &= k,
            JUMP => pc += k as usize,
            IF_EQUAL => pc += jump(accumulator == k),
            IF_ABOVE => pc += jump(accumulator > k),
            IF_AT_LEAST => pc += jump(accumulator >= k),
            RETURN => return k,
            other => panic!("instruction {other:#x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_matches_exactly_the_listed_numbers() {
        for gap in [1, 2, 3, 50, 1000] {
            let mut calls = CallSet::default();
            (0..=450)
                .filter(|number| number % gap != 0)
                .for_each(|number| calls.add(number, Vec::new()).unwrap());
            let program = link(vec![(
                Abi::Native,
                calls.compile(SeccompAction::Allow, SeccompAction::Trap, 450).unwrap(),
            )]);
            for number in (0..500).chain([0x4000_0001, u32::MAX]) {
                let expected = match number {
                    451.. => RETURN_ENOSYS,
                    _ if number % gap != 0 => libc::SECCOMP_RET_ALLOW,
                    _ => libc::SECCOMP_RET_TRAP,
                };
                assert_eq!(evaluate(&program, Abi::Native, number, 0), expected, "{gap} {number}");
                assert_eq!(
                    evaluate(&program, Abi::COMPAT, number, 0),
                    libc::SECCOMP_RET_KILL_PROCESS
                );
            }
        }
    }
}
