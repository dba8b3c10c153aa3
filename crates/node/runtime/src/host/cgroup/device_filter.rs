//! The cgroup v2 device controller: compiles the device rules of `confinement` to BPF.
//!
//! The program is loaded once and attached to each container's cgroup, so it also covers `exec`
//! processes. Where BPF is not permitted (rootless, some nested containers), devices are
//! unrestricted and `attach` returns `false`. A container with allocated devices gets a program of
//! its own.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::OnceLock,
};

use crate::{
    host::confinement::{self, DeviceRule},
    sys::bpf,
};

/// Loads the program on first use. Forked children inherit it. Returns `None` if the kernel rejects
/// it.
pub fn load() -> Option<&'static OwnedFd> {
    static LOADED: OnceLock<Option<OwnedFd>> = OnceLock::new();
    LOADED
        .get_or_init(|| bpf::load_device_program(&compile(&confinement::build_device_rules())).ok())
        .as_ref()
}

/// Attaches a filter that also allows the `allocated` devices to a new cgroup. Returns whether the
/// host permits that.
///
/// # Errors
///
/// Fails if the kernel accepts the default program but not the extended one.
pub fn attach(cgroup: &Path, allocated: &[DeviceRule]) -> io::Result<bool> {
    let Some(default) = load() else { return Ok(false) };
    let program = if allocated.is_empty() {
        default
    } else {
        let rules = [confinement::build_device_rules().as_slice(), allocated].concat();
        &bpf::load_device_program(&compile(&rules))?
    };
    Ok(File::open(cgroup)
        .and_then(|cgroup| bpf::attach_device_program(program.as_fd(), cgroup.as_fd()))
        .is_ok())
}

/// Attaches a filter that allows everything except `denied`. Returns whether the host permits that.
///
/// # Errors
///
/// Fails if the kernel accepts the default program but this one cannot be attached.
pub fn attach_denylist(cgroup: &Path, denied: &[DeviceRule]) -> io::Result<bool> {
    if load().is_none() {
        return Ok(false);
    }
    let program = bpf::load_device_program(&compile_with_verdict(denied, false))?;
    bpf::attach_device_program(program.as_fd(), File::open(cgroup)?.as_fd()).map(|()| true)
}

// Opcodes.
const LOAD_WORD: u8 = 0x61;
const MOV_REG: u8 = 0xbf;
const MOV_IMM: u8 = 0xb7;
const AND: u8 = 0x54;
const JNE_IMM: u8 = 0x55;
const EXIT: u8 = 0x95;
// Registers. The kernel passes a pointer to `struct bpf_cgroup_dev_ctx` in r1 and reads the verdict
// from r0.
const VERDICT: u8 = 0;
const CONTEXT: u8 = 1;
const ACCESS: u8 = 2;
const MAJOR: u8 = 3;
const MINOR: u8 = 4;
const SCRATCH: u8 = 5;

/// Encodes one instruction for a little-endian host.
fn encode(code: u8, dst: u8, src: u8, offset: u16, value: u32) -> u64 {
    u64::from(code)
        | (u64::from(dst) << 8)
        | (u64::from(src) << 12)
        | (u64::from(offset) << 16)
        | (u64::from(value) << 32)
}

/// Builds a program that returns 1 if a single rule allows all of the requested access, otherwise
/// 0.
fn compile(rules: &[DeviceRule]) -> Vec<u64> {
    compile_with_verdict(rules, true)
}

/// Builds a program that returns `on_match` if a rule covers the access, otherwise the opposite.
fn compile_with_verdict(rules: &[DeviceRule], on_match: bool) -> Vec<u64> {
    let encode_verdict =
        |allowed| [encode(MOV_IMM, VERDICT, 0, 0, allowed), encode(EXIT, 0, 0, 0, 0)];
    let mut program = vec![
        encode(LOAD_WORD, ACCESS, CONTEXT, 0, 0),
        encode(LOAD_WORD, MAJOR, CONTEXT, 4, 0),
        encode(LOAD_WORD, MINOR, CONTEXT, 8, 0),
    ];
    for rule in rules {
        // The low 16 bits hold the device type and the high 16 bits the access. Masking out the
        // allowed access must leave only the type.
        let kind = if rule.kind == 'b' { 1 } else { 2 };
        let bits = [('m', 1u32 << 16), ('r', 2 << 16), ('w', 4 << 16)];
        let allowed: u32 = bits
            .iter()
            .filter(|(letter, _)| rule.access.contains(*letter))
            .map(|(_, bit)| bit)
            .sum();
        let mut conditions = vec![(SCRATCH, kind)];
        conditions.extend(rule.major.map(|major| (MAJOR, major)));
        conditions.extend(rule.minor.map(|minor| (MINOR, minor)));
        program
            .extend([encode(MOV_REG, SCRATCH, ACCESS, 0, 0), encode(AND, SCRATCH, 0, 0, !allowed)]);
        for (index, (register, value)) in conditions.iter().enumerate() {
            // Jump over the remaining conditions and the two verdict instructions to the next rule.
            let skipped = conditions.len() - index - 1 + 2;
            program.push(encode(JNE_IMM, *register, 0, skipped as u16, *value));
        }
        program.extend(encode_verdict(on_match.into()));
    }
    program.extend(encode_verdict((!on_match).into()));
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets `program` for a `struct bpf_cgroup_dev_ctx`.
    fn evaluate(program: &[u64], context: [u32; 3]) -> u64 {
        let mut registers = [0u64; 6];
        let mut pc = 0;
        loop {
            let instruction = program[pc];
            let [code, operands, ..] = instruction.to_le_bytes();
            let dst = usize::from(operands & 15);
            let src = usize::from(operands >> 4);
            let offset = usize::from((instruction >> 16) as u16);
            let value = instruction >> 32;
            pc += 1;
            match code {
                LOAD_WORD => registers[dst] = context[offset / 4].into(),
                MOV_REG => registers[dst] = registers[src],
                MOV_IMM => registers[dst] = value,
                AND => registers[dst] &= value,
                JNE_IMM if registers[dst] == value => {}
                JNE_IMM => pc += offset,
                EXIT => return registers[usize::from(VERDICT)],
                other => panic!("instruction {other:#x}"),
            }
        }
    }

    #[test]
    fn grants_only_the_access_of_a_rule() {
        let rule = DeviceRule { kind: 'c', major: Some(195), minor: Some(1), access: "r".into() };
        let program = compile(&[rule]);
        let verdicts = [(2, 1), (4, 1), (6, 1), (2, 0)]
            .map(|(access, minor)| evaluate(&program, [(access << 16) | 2, 195, minor]));
        assert_eq!(verdicts, [1, 0, 0, 0]);
    }

    #[test]
    fn denylist_allows_all_other_devices() {
        let rule = DeviceRule { kind: 'c', major: Some(195), minor: Some(1), access: "rwm".into() };
        let program = compile_with_verdict(&[rule], false);
        let verdicts = [(2, 1), (6, 1), (6, 0)]
            .map(|(access, minor)| evaluate(&program, [(access << 16) | 2, 195, minor]));
        assert_eq!(verdicts, [0, 0, 1]);
    }

    #[test]
    fn program_matches_cgroup_v1_rules() {
        let program = compile(&confinement::build_device_rules());
        // Types: 1 block, 2 character. Access: 1 mknod, 2 read, 4 write.
        let rows = [
            ("mknod a disk", 1, 8, 0, 1, true),
            ("read a disk", 1, 8, 0, 2, false),
            ("write a disk", 1, 254, 16, 4, false),
            ("mknod and read", 1, 8, 0, 3, false),
            ("mknod /dev/mem", 2, 1, 1, 1, true),
            ("/dev/mem read", 2, 1, 1, 2, false),
            ("/dev/null", 2, 1, 3, 6, true),
            ("/dev/null, all at once", 2, 1, 3, 7, true),
            ("block device 1:3", 1, 1, 3, 2, false),
            ("major and minor swapped", 2, 3, 1, 2, false),
            ("/dev/urandom", 2, 1, 9, 2, true),
            ("/dev/kmsg", 2, 1, 11, 4, false),
            ("/dev/console", 2, 5, 1, 6, false),
            ("/dev/ptmx", 2, 5, 2, 6, true),
            ("a terminal", 2, 136, 77, 6, true),
            ("/dev/net/tun", 2, 10, 200, 6, true),
            ("/dev/fuse", 2, 10, 229, 6, false),
            ("the next major number", 2, 137, 0, 2, false),
            ("unknown access bit", 2, 1, 3, 8, false),
        ];
        for (label, kind, major, minor, access, allowed) in rows {
            assert_eq!(
                evaluate(&program, [(access << 16) | kind, major, minor]),
                u64::from(allowed),
                "{label}"
            );
        }
        assert_eq!(evaluate(&super::compile(&[]), [2, 1, 3]), 0, "nothing is allowed by default");
    }
}
