//! Seccomp profiles in the OCI (and Docker) JSON format, from a file of the machine.
//!
//! In: the file and the container's capabilities. Out: BPF programs that together answer as the profile says, compiled by seccompiler.
//! Never: ignores what it does not know: an action, operator or architecture that cannot be honoured is an error. Names of system calls
//! that this architecture does not have mean nothing, as for every other runtime.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use seccompiler::BpfProgram;
use serde::Deserialize;
use serde_json::{Value, json};

use super::seccomp::ARCHITECTURE;
use crate::{Error, error::Context as _, kernel_release};

/// Largest profile that is read, in bytes.
const MAX_PROFILE_BYTES: u64 = 1 << 20;
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE_NAMES: [&str; 2] = ["SCMP_ARCH_X86_64", "amd64"];
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE_NAMES: [&str; 2] = ["SCMP_ARCH_AARCH64", "arm64"];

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
    syscalls: Vec<Rule>,
}

#[derive(Deserialize)]
struct ArchitectureMap {
    architecture: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: Condition,
    #[serde(default)]
    excludes: Condition,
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
struct Condition {
    #[serde(default)]
    caps: Vec<String>,
    #[serde(default)]
    arches: Vec<String>,
    min_kernel: Option<String>,
}

/// Reads and compiles a profile.
pub fn load(path: &Path, capabilities: &BTreeSet<&'static str>) -> Result<Vec<BpfProgram>, Error> {
    use std::io::Read;
    let step = || format!("read seccomp profile {}", path.display());
    let mut text = Vec::new();
    std::fs::File::open(path).and_then(|file| file.take(MAX_PROFILE_BYTES).read_to_end(&mut text)).context(step)?;
    compile(&text, capabilities, kernel_release::running().unwrap_or_default())
        .map_err(|error| Error::Failed(format!("seccomp profile {}: {error}", path.display())))
}

fn compile(text: &[u8], capabilities: &BTreeSet<&'static str>, kernel: (u32, u32)) -> Result<Vec<BpfProgram>, String> {
    let profile: Profile = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    let mut architectures = profile.architectures.iter().chain(profile.arch_map.iter().map(|map| &map.architecture)).peekable();
    if architectures.peek().is_some() && !architectures.any(|name| ARCHITECTURE_NAMES.contains(&name.as_str())) {
        return Err(format!("it is not for {}", ARCHITECTURE_NAMES[0]));
    }
    let default = action(&profile.default_action, profile.default_errno_ret)?;
    let mut known = Names::default();
    // By action, in an order that does not depend on the file's.
    let mut groups: BTreeMap<String, (Value, Vec<Value>)> = BTreeMap::new();
    let mut others = Vec::new();
    for rule in &profile.syscalls {
        if !applies(rule, capabilities, kernel)? {
            continue;
        }
        let action = action(&rule.action, rule.errno_ret)?;
        if action == default {
            continue;
        }
        let arguments = rule.args.iter().flatten().map(argument).collect::<Result<Vec<_>, _>>()?;
        for name in rule.names.iter().filter(|name| known.contains(name)) {
            let mut entry = json!({"syscall": name});
            if !arguments.is_empty() {
                entry["args"] = arguments.clone().into();
            }
            groups.entry(action.to_string()).or_insert_with(|| (action.clone(), Vec::new())).1.push(entry.clone());
            others.push(entry);
        }
    }
    let allow = json!("allow");
    let mut programs = Vec::new();
    // Each program answers for one action, and the last for whatever has no rule of its own: it may forbid installing any more. The kernel
    // takes the strictest answer.
    for (action, rules) in groups.into_values().filter(|(action, _)| *action != allow) {
        programs.push(program(&allow, &action, rules)?);
    }
    if default != allow {
        programs.push(program(&default, &allow, others)?);
    }
    Ok(programs)
}

fn program(otherwise: &Value, matched: &Value, mut rules: Vec<Value>) -> Result<BpfProgram, String> {
    // Of rules for one call the library keeps only those with arguments, although one without says more.
    let always: BTreeSet<String> = rules.iter().filter(|rule| rule["args"].is_null()).map(|rule| rule["syscall"].to_string()).collect();
    rules.retain(|rule| rule["args"].is_null() || !always.contains(&rule["syscall"].to_string()));
    let filter = json!({"all": {"mismatch_action": otherwise, "match_action": matched, "filter": rules}}).to_string();
    let mut programs = seccompiler::compile_from_json(filter.as_bytes(), ARCHITECTURE.0).map_err(|error| error.to_string())?;
    programs.remove("all").ok_or_else(|| "nothing was compiled".to_owned())
}

/// Which names this architecture has, asked once for each.
#[derive(Default)]
struct Names(BTreeMap<String, bool>);

impl Names {
    fn contains(&mut self, name: &str) -> bool {
        let allow = json!("allow");
        *self.0.entry(name.to_owned()).or_insert_with(|| program(&json!("trap"), &allow, vec![json!({"syscall": name})]).is_ok())
    }
}

fn action(name: &str, errno: Option<u32>) -> Result<Value, String> {
    Ok(match name {
        "SCMP_ACT_ALLOW" => json!("allow"),
        "SCMP_ACT_ERRNO" => json!({"errno": errno.unwrap_or(libc::EPERM as u32)}),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => json!("kill_thread"),
        "SCMP_ACT_KILL_PROCESS" => json!("kill_process"),
        "SCMP_ACT_TRAP" => json!("trap"),
        "SCMP_ACT_LOG" => json!("log"),
        "SCMP_ACT_TRACE" => json!({"trace": errno.unwrap_or(libc::EPERM as u32)}),
        other => return Err(format!("action {other:?} is not known")),
    })
}

fn argument(argument: &Argument) -> Result<Value, String> {
    let (operator, value) = match argument.op.as_str() {
        "SCMP_CMP_EQ" => (json!("eq"), argument.value),
        "SCMP_CMP_NE" => (json!("ne"), argument.value),
        "SCMP_CMP_LT" => (json!("lt"), argument.value),
        "SCMP_CMP_LE" => (json!("le"), argument.value),
        "SCMP_CMP_GE" => (json!("ge"), argument.value),
        "SCMP_CMP_GT" => (json!("gt"), argument.value),
        // The mask comes first, then what has to be left.
        "SCMP_CMP_MASKED_EQ" => (json!({"masked_eq": argument.value}), argument.value_two),
        other => return Err(format!("operator {other:?} is not known")),
    };
    Ok(json!({"index": argument.index, "type": "qword", "op": operator, "val": value}))
}

fn applies(rule: &Rule, capabilities: &BTreeSet<&'static str>, kernel: (u32, u32)) -> Result<bool, String> {
    let has = |name: &String| capabilities.contains(name.strip_prefix("CAP_").unwrap_or(name));
    let here = |name: &String| ARCHITECTURE_NAMES.contains(&name.as_str());
    let new_enough =
        |condition: &Condition| condition.min_kernel.as_deref().map(|least| kernel >= kernel_release::parse(least).unwrap_or_default());
    let (includes, excludes) = (&rule.includes, &rule.excludes);
    if excludes.min_kernel.is_some() {
        return Err("excludes.minKernel is not known".into());
    }
    Ok(includes.caps.iter().all(has)
        && (includes.arches.is_empty() || includes.arches.iter().any(here))
        && new_enough(includes).unwrap_or(true)
        && !excludes.caps.iter().any(has)
        && !excludes.arches.iter().any(here))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn compiled(profile: Value, capabilities: &[&'static str]) -> Result<usize, String> {
        compile(profile.to_string().as_bytes(), &capabilities.iter().copied().collect(), (6, 1)).map(|programs| programs.len())
    }

    #[test]
    fn a_rule_without_arguments_covers_those_with_some() {
        let (always, some) = (json!({"syscall": "socket"}), json!([{"index": 0, "type": "qword", "op": "eq", "val": 38}]));
        let refusing = |rules: Vec<Value>| program(&json!("allow"), &json!("trap"), rules).unwrap();
        assert_eq!(refusing(vec![json!({"syscall": "socket", "args": some}), always.clone()]), refusing(vec![always]));
    }

    #[test]
    fn profiles() {
        let rule = |names: &[&str], action: &str| json!({"names": names, "action": action});
        let rows = [
            (json!({"defaultAction": "SCMP_ACT_ALLOW"}), Ok(0)),
            (json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [rule(&["read", "no_such_call"], "SCMP_ACT_ALLOW")]}), Ok(1)),
            (json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule(&["mkdir"], "SCMP_ACT_ERRNO")]}), Ok(1)),
            (
                json!({"defaultAction": "SCMP_ACT_KILL_PROCESS", "syscalls": [rule(&["read"], "SCMP_ACT_ALLOW"), rule(&["mkdir"], "SCMP_ACT_ERRNO")]}),
                Ok(2),
            ),
            (json!({"defaultAction": "SCMP_ACT_ERRNO", "architectures": ["SCMP_ARCH_S390X"]}), Err("is not for")),
            (json!({"defaultAction": "SCMP_ACT_NOTIFY"}), Err("SCMP_ACT_NOTIFY")),
            (json!({"syscalls": []}), Err("defaultAction")),
            (
                json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["socket"], "action": "SCMP_ACT_ERRNO",
                       "args": [{"index": 0, "value": 40, "op": "SCMP_CMP_NEAR"}]}]}),
                Err("SCMP_CMP_NEAR"),
            ),
            (
                json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["clone"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38,
                       "args": [{"index": 0, "value": 2114060288, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]}]}),
                Ok(1),
            ),
        ];
        for (profile, expected) in rows {
            match (compiled(profile.clone(), &[]), expected) {
                (Ok(count), Ok(expected)) => assert_eq!(count, expected, "{profile}"),
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                (got, _) => panic!("{profile}: {got:?}"),
            }
        }
    }

    #[test]
    fn rules_for_some_containers() {
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
            {"names": ["bpf"], "action": "SCMP_ACT_ERRNO", "excludes": {"caps": ["CAP_SYS_ADMIN"]}},
            {"names": ["mount"], "action": "SCMP_ACT_KILL", "includes": {"caps": ["CAP_CHOWN"]}},
            {"names": ["ptrace"], "action": "SCMP_ACT_LOG", "includes": {"minKernel": "99.0"}}]});
        for (capabilities, programs) in [(&[][..], 1), (&["CHOWN"][..], 2), (&["SYS_ADMIN"][..], 0), (&["SYS_ADMIN", "CHOWN"][..], 1)] {
            assert_eq!(compiled(profile.clone(), capabilities), Ok(programs), "{capabilities:?}");
        }
    }
}
