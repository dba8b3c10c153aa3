//! Compiles seccomp profiles in the OCI and Docker JSON format.
//!
//! Unsupported actions, operators and architectures are errors. As in other runtimes, system calls
//! that the architecture lacks are ignored.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
};
use serde::Deserialize;

use super::{
    abi::Abi,
    bpf::{self, CallSet},
};
use crate::{Error, error::Context as _, kernel_release};

/// Largest profile that is read, in bytes.
const MAX_PROFILE_BYTES: u64 = 1 << 20;
// Higher numbers belong to the x32 ABI, which would otherwise evade the rules for x86-64.
const LAST_BEFORE_X32: u32 = 0x3fff_ffff;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    #[serde(default)]
    architectures: Vec<String>,
    #[serde(default)]
    arch_map: Vec<ArchitectureMap>,
    #[serde(default)]
    syscalls: Vec<SyscallRule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchitectureMap {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallRule {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: RuleCondition,
    #[serde(default)]
    excludes: RuleCondition,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

/// Docker's extension: rules for some containers only.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuleCondition {
    #[serde(default)]
    caps: Vec<String>,
    #[serde(default)]
    arches: Vec<String>,
    min_kernel: Option<String>,
}

/// Reads and compiles a profile.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid, or uses an unsupported feature.
pub fn load(path: &Path, capabilities: &BTreeSet<&'static str>) -> Result<Vec<BpfProgram>, Error> {
    use std::io::Read;
    let step = || format!("read seccomp profile {}", path.display());
    let mut text = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(MAX_PROFILE_BYTES).read_to_end(&mut text))
        .context(step)?;
    compile(&text, capabilities, kernel_release::current().unwrap_or_default())
        .map_err(|error| Error::Failed(format!("seccomp profile {}: {error}", path.display())))
}

fn compile(
    text: &[u8],
    capabilities: &BTreeSet<&'static str>,
    kernel: (u32, u32),
) -> Result<Vec<BpfProgram>, String> {
    let profile: Profile = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    let abis = select_abis(&profile)?;
    let default = parse_action(&profile.default_action, profile.default_errno_ret)?;
    let mut rules = Vec::new();
    for rule in &profile.syscalls {
        if applies(rule, capabilities, kernel)? {
            rules.push((rule, parse_action(&rule.action, rule.errno_ret)?));
        }
    }
    let build_program = |selects: &dyn Fn(&SeccompAction) -> bool,
                         matched: &SeccompAction,
                         otherwise: &SeccompAction| {
        let mut sections = Vec::new();
        for &abi in &abis {
            let mut calls = CallSet::default();
            for (rule, action) in rules.iter().filter(|(_, action)| selects(action)) {
                add_rule(&mut calls, abi, rule, action)?;
            }
            // As with runc, an allowlist returns ENOSYS for calls newer than any it names.
            let named = rules
                .iter()
                .flat_map(|(rule, _)| &rule.names)
                .filter_map(|name| abi.syscall_number(name));
            let newest = named.max().filter(|_| denies(otherwise)).unwrap_or(LAST_BEFORE_X32);
            sections.push((
                abi,
                calls
                    .compile(matched.clone(), otherwise.clone(), newest)
                    .map_err(|error| error.to_string())?,
            ));
        }
        Ok::<_, String>(bpf::link(sections))
    };
    let allow = SeccompAction::Allow;
    // Sorted, so that the result does not depend on the rule order.
    let actions: BTreeMap<u32, &SeccompAction> =
        rules.iter().map(|(_, action)| (action.clone().into(), action)).collect();
    let mut programs = Vec::new();
    // Emit one program per action; the kernel applies the strictest result. The default action goes
    // last, because it may forbid installing more filters.
    for action in actions.into_values().filter(|action| **action != allow && **action != default) {
        programs.push(build_program(&|other| other == action, action, &allow)?);
    }
    if default != allow {
        programs.push(build_program(&|other| *other != default, &allow, &default)?);
    }
    Ok(programs)
}

/// Returns the native ABI, and the 32-bit one if the profile lists it.
fn select_abis(profile: &Profile) -> Result<Vec<Abi>, String> {
    let mapped = profile
        .arch_map
        .iter()
        .flat_map(|map| map.sub_architectures.iter().flatten().chain([&map.architecture]));
    let names: Vec<&String> = profile.architectures.iter().chain(mapped).collect();
    let is_listed =
        |abi: Abi| names.iter().any(|name| abi.profile_names().contains(&name.as_str()));
    if is_listed(Abi::COMPAT) {
        Ok(vec![Abi::Native, Abi::COMPAT])
    } else if names.is_empty() || is_listed(Abi::Native) {
        Ok(vec![Abi::Native])
    } else {
        Err(format!("the profile does not support {}", Abi::Native.profile_names()[0]))
    }
}

fn add_rule(
    calls: &mut CallSet,
    abi: Abi,
    rule: &SyscallRule,
    action: &SeccompAction,
) -> Result<(), String> {
    let describe = |error: BackendError| error.to_string();
    let arguments = rule.args.as_deref().unwrap_or_default();
    let conditions = arguments
        .iter()
        .map(|argument| parse_condition(abi, argument))
        .collect::<Result<Vec<_>, _>>()?;
    for name in &rule.names {
        if let Some(number) = abi.syscall_number(name) {
            calls.add(number, conditions.clone()).map_err(describe)?;
        }
        // A multiplexer hides the arguments, so a conditional rule is applied in the stricter way.
        if let Some((number, operation)) =
            abi.find_multiplexer(name).filter(|_| conditions.is_empty() || denies(action))
        {
            // ipc(2) has a version in the upper bits.
            let selected = SeccompCondition::new(
                0,
                SeccompCmpArgLen::Dword,
                SeccompCmpOp::MaskedEq(0xffff),
                operation,
            );
            selected.and_then(|selected| calls.add(number, vec![selected])).map_err(describe)?;
        }
    }
    Ok(())
}

fn denies(action: &SeccompAction) -> bool {
    !matches!(action, SeccompAction::Allow | SeccompAction::Log | SeccompAction::Trace(_))
}

fn parse_action(name: &str, errno: Option<u32>) -> Result<SeccompAction, String> {
    Ok(match name {
        "SCMP_ACT_ALLOW" => SeccompAction::Allow,
        "SCMP_ACT_ERRNO" => SeccompAction::Errno(errno.unwrap_or(libc::EPERM as u32)),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => SeccompAction::KillThread,
        "SCMP_ACT_KILL_PROCESS" => SeccompAction::KillProcess,
        "SCMP_ACT_TRAP" => SeccompAction::Trap,
        "SCMP_ACT_LOG" => SeccompAction::Log,
        "SCMP_ACT_TRACE" => SeccompAction::Trace(errno.unwrap_or(libc::EPERM as u32)),
        other => return Err(format!("unsupported action {other:?}")),
    })
}

fn parse_condition(abi: Abi, argument: &Argument) -> Result<SeccompCondition, String> {
    let (operator, value) = match argument.op.as_str() {
        "SCMP_CMP_EQ" => (SeccompCmpOp::Eq, argument.value),
        "SCMP_CMP_NE" => (SeccompCmpOp::Ne, argument.value),
        "SCMP_CMP_LT" => (SeccompCmpOp::Lt, argument.value),
        "SCMP_CMP_LE" => (SeccompCmpOp::Le, argument.value),
        "SCMP_CMP_GE" => (SeccompCmpOp::Ge, argument.value),
        "SCMP_CMP_GT" => (SeccompCmpOp::Gt, argument.value),
        // `value` is the mask and `valueTwo` the expected result.
        "SCMP_CMP_MASKED_EQ" => (SeccompCmpOp::MaskedEq(argument.value), argument.value_two),
        other => return Err(format!("unsupported operator {other:?}")),
    };
    let width = if abi == Abi::Native { SeccompCmpArgLen::Qword } else { SeccompCmpArgLen::Dword };
    SeccompCondition::new(argument.index, width, operator, value).map_err(|error| error.to_string())
}

fn applies(
    rule: &SyscallRule,
    capabilities: &BTreeSet<&'static str>,
    kernel: (u32, u32),
) -> Result<bool, String> {
    let has_capability =
        |name: &String| capabilities.contains(name.strip_prefix("CAP_").unwrap_or(name));
    let is_native = |name: &String| Abi::Native.profile_names().contains(&name.as_str());
    let new_enough = |condition: &RuleCondition| {
        condition
            .min_kernel
            .as_deref()
            .map(|minimum| kernel >= kernel_release::parse(minimum).unwrap_or_default())
    };
    let includes = &rule.includes;
    let excludes = &rule.excludes;
    if excludes.min_kernel.is_some() {
        return Err("excludes.minKernel is not supported".into());
    }
    Ok(includes.caps.iter().all(has_capability)
        && (includes.arches.is_empty() || includes.arches.iter().any(is_native))
        && new_enough(includes).unwrap_or(true)
        && !excludes.caps.iter().any(has_capability)
        && !excludes.arches.iter().any(is_native))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn count_programs(profile: Value, capabilities: &[&'static str]) -> Result<usize, String> {
        compile(profile.to_string().as_bytes(), &capabilities.iter().copied().collect(), (6, 1))
            .map(|programs| programs.len())
    }

    /// The result of a call under a profile that compiles to one program.
    fn evaluate(profile: &Value, abi: Abi, name: &str, argument: u64) -> u32 {
        let [program] =
            &compile(profile.to_string().as_bytes(), &BTreeSet::new(), (6, 1)).unwrap()[..]
        else {
            panic!("{profile}")
        };
        bpf::evaluate(program, abi, abi.syscall_number(name).unwrap(), argument)
    }

    #[test]
    fn a_rule_without_arguments_covers_those_with_some() {
        let profile = json!({
            "defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [
                {
                    "names": ["socket"],
                    "action": "SCMP_ACT_TRAP",
                    "args": [{"index": 0, "value": 38, "op": "SCMP_CMP_EQ"}],
                },
                {"names": ["socket"], "action": "SCMP_ACT_TRAP"}
            ],
        });
        assert_eq!(evaluate(&profile, Abi::Native, "socket", 2), libc::SECCOMP_RET_TRAP);
    }

    #[test]
    fn calls_newer_than_an_allowlist_do_not_exist() {
        let profile = json!({
            "defaultAction": "SCMP_ACT_TRAP",
            "syscalls": [{"names": ["statx"], "action": "SCMP_ACT_ALLOW"}],
        });
        let results =
            ["read", "statx", "clone3"].map(|name| evaluate(&profile, Abi::Native, name, 0));
        assert_eq!(results, [libc::SECCOMP_RET_TRAP, libc::SECCOMP_RET_ALLOW, bpf::RETURN_ENOSYS]);
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn rules_cover_32_bit_programs_if_the_profile_lists_them() {
        let native = json!({
            "defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"names": ["bind", "shmget"], "action": "SCMP_ACT_TRAP"}],
        });
        assert_eq!(evaluate(&native, Abi::I386, "read", 0), libc::SECCOMP_RET_KILL_PROCESS);
        for (field, value) in [
            ("architectures", json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"])),
            (
                "archMap",
                json!([{
                    "architecture": "SCMP_ARCH_X86_64",
                    "subArchitectures": ["SCMP_ARCH_X86"],
                }]),
            ),
        ] {
            let mut profile = native.clone();
            profile[field] = value;
            let run = |(name, argument)| evaluate(&profile, Abi::I386, name, argument);
            assert_eq!(
                [("read", 0), ("socketcall", 1), ("ipc", 22)].map(run),
                [libc::SECCOMP_RET_ALLOW; 3]
            );
            assert_eq!(
                [("bind", 0), ("socketcall", 2), ("ipc", 0x1_0017)].map(run),
                [libc::SECCOMP_RET_TRAP; 3]
            );
        }
    }

    #[test]
    fn compiles_or_rejects_profiles() {
        let rule = |names: &[&str], action: &str| json!({"names": names, "action": action});
        let rows = [
            (json!({"defaultAction": "SCMP_ACT_ALLOW"}), Ok(0)),
            (
                json!({
                    "defaultAction": "SCMP_ACT_ERRNO",
                    "syscalls": [rule(&["read", "no_such_call"], "SCMP_ACT_ALLOW")],
                }),
                Ok(1),
            ),
            (
                json!({
                    "defaultAction": "SCMP_ACT_ALLOW",
                    "syscalls": [rule(&["mkdir"], "SCMP_ACT_ERRNO")],
                }),
                Ok(1),
            ),
            (
                json!({
                    "defaultAction": "SCMP_ACT_KILL_PROCESS",
                    "syscalls": [
                        rule(&["read"], "SCMP_ACT_ALLOW"),
                        rule(&["mkdir"], "SCMP_ACT_ERRNO")
                    ],
                }),
                Ok(2),
            ),
            (
                json!({"defaultAction": "SCMP_ACT_ERRNO", "architectures": ["SCMP_ARCH_S390X"]}),
                Err("does not support"),
            ),
            (json!({"defaultAction": "SCMP_ACT_NOTIFY"}), Err("SCMP_ACT_NOTIFY")),
            (json!({"syscalls": []}), Err("defaultAction")),
            (
                json!({
                    "defaultAction": "SCMP_ACT_ALLOW",
                    "syscalls": [{
                        "names": ["socket"],
                        "action": "SCMP_ACT_ERRNO",
                        "args": [{"index": 0, "value": 40, "op": "SCMP_CMP_NEAR"}],
                    }],
                }),
                Err("SCMP_CMP_NEAR"),
            ),
            (
                json!({
                    "defaultAction": "SCMP_ACT_ALLOW",
                    "syscalls": [{
                        "names": ["clone"],
                        "action": "SCMP_ACT_ERRNO",
                        "errnoRet": 38,
                        "args": [{
                            "index": 0,
                            "value": 2114060288,
                            "valueTwo": 0,
                            "op": "SCMP_CMP_MASKED_EQ",
                        }],
                    }],
                }),
                Ok(1),
            ),
        ];
        for (profile, expected) in rows {
            match (count_programs(profile.clone(), &[]), expected) {
                (Ok(count), Ok(expected)) => assert_eq!(count, expected, "{profile}"),
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                (result, _) => panic!("{profile}: {result:?}"),
            }
        }
    }

    #[test]
    fn applies_includes_and_excludes() {
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
            {"names": ["bpf"], "action": "SCMP_ACT_ERRNO", "excludes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"names": ["mount"], "action": "SCMP_ACT_KILL", "includes": {"caps": ["CAP_CHOWN"]}},
            {"names": ["ptrace"], "action": "SCMP_ACT_LOG", "includes": {"minKernel": "99.0"}}]});
        for (capabilities, programs) in [
            (&[][..], 1),
            (&["CHOWN"][..], 2),
            (&["SYS_ADMIN"][..], 0),
            (&["SYS_ADMIN", "CHOWN"][..], 1),
        ] {
            assert_eq!(
                count_programs(profile.clone(), capabilities),
                Ok(programs),
                "{capabilities:?}"
            );
        }
    }
}
