//! Which device nodes a container may use on cgroup v2: a program that the kernel asks, where v1 has a list of rules.
//!
//! In: the rules of `confinement`, a container's cgroup. Out: BPF instructions; the program, loaded once for all containers and attached to
//! their cgroups. It holds for whoever enters one, also by `exec`, and goes with the last of them.
//! Never: an error. Where BPF may not be used (without root, in some containers) nothing is restricted, and the caller is told so.

use std::{
    fs::File,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::OnceLock,
};

use crate::{
    shim::confinement::{self, DeviceRule},
    sys::bpf,
};

/// The program: loaded at the first call, also for processes that are forked from this one. `None`: the kernel does not take it from us.
pub fn load() -> Option<&'static OwnedFd> {
    static LOADED: OnceLock<Option<OwnedFd>> = OnceLock::new();
    LOADED.get_or_init(|| bpf::load_device_program(&program(&confinement::device_rules())).ok()).as_ref()
}

/// Restricts the devices of a new cgroup; whether that could be done.
pub fn attach(cgroup: &Path) -> bool {
    let Some(program) = load() else { return false };
    File::open(cgroup).and_then(|cgroup| bpf::attach_device_program(program.as_fd(), cgroup.as_fd())).is_ok()
}

// Instructions.
const READ: u8 = 0x61;
const COPY: u8 = 0xbf;
const SET: u8 = 0xb7;
const AND: u8 = 0x54;
const SKIP_UNLESS_EQUAL: u8 = 0x55;
const RETURN: u8 = 0x95;
// Registers. The kernel has put the address of a `struct bpf_cgroup_dev_ctx` into the second one and takes the answer from the first.
const ANSWER: u8 = 0;
const QUESTION: u8 = 1;
const ACCESS: u8 = 2;
const MAJOR: u8 = 3;
const MINOR: u8 = 4;
const REST: u8 = 5;

/// One instruction, as little-endian machines have it in memory.
fn step(code: u8, to: u8, from: u8, offset: u16, value: u32) -> u64 {
    u64::from(code) | (u64::from(to) << 8) | (u64::from(from) << 12) | (u64::from(offset) << 16) | (u64::from(value) << 32)
}

/// Answers 1 if one of the rules allows all that is asked for, otherwise 0.
fn program(rules: &[DeviceRule]) -> Vec<u64> {
    let answer = |allowed| [step(SET, ANSWER, 0, 0, allowed), step(RETURN, 0, 0, 0, 0)];
    let mut program = vec![step(READ, ACCESS, QUESTION, 0, 0), step(READ, MAJOR, QUESTION, 4, 0), step(READ, MINOR, QUESTION, 8, 0)];
    for rule in rules {
        // The kind of node is in the lower half, what is to be done with it in the upper one. Without what the rule allows only the kind is
        // left.
        let kind = if rule.kind == 'b' { 1 } else { 2 };
        let bits = [('m', 1u32 << 16), ('r', 2 << 16), ('w', 4 << 16)];
        let allowed: u32 = bits.iter().filter(|(letter, _)| rule.access.contains(*letter)).map(|(_, bit)| bit).sum();
        let mut conditions = vec![(REST, kind)];
        conditions.extend(rule.major.map(|major| (MAJOR, major)));
        conditions.extend(rule.minor.map(|minor| (MINOR, minor)));
        program.extend([step(COPY, REST, ACCESS, 0, 0), step(AND, REST, 0, 0, !allowed)]);
        for (index, (register, value)) in conditions.iter().enumerate() {
            // Over the conditions that are left and the two steps of the answer, to the next rule.
            let skipped = conditions.len() - index - 1 + 2;
            program.push(step(SKIP_UNLESS_EQUAL, *register, 0, skipped as u16, *value));
        }
        program.extend(answer(1));
    }
    program.extend(answer(0));
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a program answers to `struct bpf_cgroup_dev_ctx`.
    fn ask(program: &[u64], question: [u32; 3]) -> u64 {
        let (mut registers, mut at) = ([0u64; 6], 0);
        loop {
            let instruction = program[at];
            let [code, operands, ..] = instruction.to_le_bytes();
            let (to, from) = (usize::from(operands & 15), usize::from(operands >> 4));
            let (offset, value) = (usize::from((instruction >> 16) as u16), instruction >> 32);
            at += 1;
            match code {
                READ => registers[to] = question[offset / 4].into(),
                COPY => registers[to] = registers[from],
                SET => registers[to] = value,
                AND => registers[to] &= value,
                SKIP_UNLESS_EQUAL if registers[to] == value => {}
                SKIP_UNLESS_EQUAL => at += offset,
                RETURN => return registers[usize::from(ANSWER)],
                other => panic!("instruction {other:#x}"),
            }
        }
    }

    #[test]
    fn the_program_answers_as_the_rules_of_v1_do() {
        let program = program(&confinement::device_rules());
        // Kinds: 1 block, 2 character. Access: 1 make, 2 read, 4 write.
        let rows = [
            ("any disk made", 1, 8, 0, 1, true),
            ("a disk read", 1, 8, 0, 2, false),
            ("a disk written", 1, 254, 16, 4, false),
            ("made and read at once", 1, 8, 0, 3, false),
            ("/dev/mem made", 2, 1, 1, 1, true),
            ("/dev/mem read", 2, 1, 1, 2, false),
            ("/dev/null", 2, 1, 3, 6, true),
            ("/dev/null, all at once", 2, 1, 3, 7, true),
            ("a block device with its numbers", 1, 1, 3, 2, false),
            ("its numbers the other way round", 2, 3, 1, 2, false),
            ("/dev/urandom", 2, 1, 9, 2, true),
            ("/dev/kmsg", 2, 1, 11, 4, false),
            ("/dev/console", 2, 5, 1, 6, false),
            ("/dev/ptmx", 2, 5, 2, 6, true),
            ("a terminal", 2, 136, 77, 6, true),
            ("/dev/net/tun", 2, 10, 200, 6, true),
            ("/dev/fuse", 2, 10, 229, 6, false),
            ("the next major number", 2, 137, 0, 2, false),
            ("something that later kernels ask", 2, 1, 3, 8, false),
        ];
        for (what, kind, major, minor, access, allowed) in rows {
            assert_eq!(ask(&program, [(access << 16) | kind, major, minor]), u64::from(allowed), "{what}");
        }
        assert_eq!(ask(&super::program(&[]), [2, 1, 3]), 0, "nothing is allowed by default");
    }
}
