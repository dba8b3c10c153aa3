//! Rules of the security contexts of Pods and containers (spec/jobs.md 9.10), in upstream's order and words.
//!
//! In: the context and its path. Out: field errors. Never: what a namespace's Pod security level says (`admission`).

use super::volume;
use crate::{
    status::{FieldError, structure},
    validation::meta::fields::{among, in_range, list, one_of, present, text},
};
use piecework_json::{Value, json};
use std::collections::BTreeSet;

/// Largest uid, gid and group.
const MAX_ID: i64 = i32::MAX as i64;
/// Longest name of a kernel parameter.
const MAX_PARAMETER_BYTES: usize = 253;

/// The context of a whole Pod.
pub fn pod(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (context, at) = (&spec["securityContext"], format!("{path}.securityContext"));
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        in_range(context, &at, field, 0, MAX_ID, errors);
    }
    for (index, group) in list(context, "supplementalGroups").iter().enumerate() {
        if let Some(id) = group.as_i64().filter(|id| !(0..=MAX_ID).contains(id)) {
            let path = format!("{at}.supplementalGroups[{index}]");
            errors.push(FieldError::invalid(path, id, format!("must be between 0 and {MAX_ID}, inclusive")));
        }
    }
    // Upstream's path of a field that is beside the context.
    if spec["shareProcessNamespace"] == true && spec["hostPID"] == true {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(format!("{at}.shareProcessNamespace"), true, why));
    }
    parameters(spec, &format!("{at}.sysctls"), errors);
    among(context, &at, "fsGroupChangePolicy", &["Always", "OnRootMismatch"], errors);
    system_calls(&context["seccompProfile"], &format!("{at}.seccompProfile"), errors);
    app_armor(&context["appArmorProfile"], &format!("{at}.appArmorProfile"), errors);
    among(context, &at, "supplementalGroupsPolicy", &["Merge", "Strict"], errors);
    among(context, &at, "seLinuxChangePolicy", &["MountOption", "Recursive"], errors);
}

/// The context of one container.
pub fn container(context: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["runAsUser", "runAsGroup"] {
        in_range(context, path, field, 0, MAX_ID, errors);
    }
    among(context, path, "procMount", &["Default", "Unmasked"], errors);
    system_calls(&context["seccompProfile"], &format!("{path}.seccompProfile"), errors);
    app_armor(&context["appArmorProfile"], &format!("{path}.appArmorProfile"), errors);
    if context["allowPrivilegeEscalation"] != false {
        return;
    }
    let mut contradicts = |what: &str| {
        errors.push(
            FieldError::invalid(path, "", format!("cannot set `allowPrivilegeEscalation` to false and {what}")).showing(&shown(context)),
        );
    };
    if context["privileged"] == true {
        contradicts("`privileged` to true");
    }
    if list(&context["capabilities"], "add").iter().any(|capability| capability == "CAP_SYS_ADMIN") {
        contradicts("`capabilities.Add` CAP_SYS_ADMIN");
    }
}

/// A context as upstream's errors show it: with the names of its own structure, and what is not set as null.
fn shown(context: &Value) -> Vec<(&'static str, String)> {
    let fields = [
        ("Capabilities", "capabilities"),
        ("Privileged", "privileged"),
        ("SELinuxOptions", "seLinuxOptions"),
        ("WindowsOptions", "windowsOptions"),
        ("RunAsUser", "runAsUser"),
        ("RunAsGroup", "runAsGroup"),
        ("RunAsNonRoot", "runAsNonRoot"),
        ("ReadOnlyRootFilesystem", "readOnlyRootFilesystem"),
        ("AllowPrivilegeEscalation", "allowPrivilegeEscalation"),
        ("ProcMount", "procMount"),
        ("SeccompProfile", "seccompProfile"),
        ("AppArmorProfile", "appArmorProfile"),
    ];
    let value = |field: &str| match &context[field] {
        given @ Value::Object(_) if field == "capabilities" => {
            structure(&[("Add", given["add"].to_string()), ("Drop", given["drop"].to_string())])
        }
        profile @ Value::Object(_) if field == "seccompProfile" => structure(&shown_profile(profile)),
        other => other.to_string(),
    };
    fields.iter().map(|(name, field)| (*name, value(field))).collect()
}

fn shown_profile(profile: &Value) -> [(&'static str, String); 2] {
    [("Type", json!(text(profile, "type")).to_string()), ("LocalhostProfile", profile["localhostProfile"].to_string())]
}

fn system_calls(profile: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if profile.is_null() {
        return;
    }
    if text(profile, "type").is_empty() {
        errors.push(FieldError::required(format!("{path}.type"), "type is required when seccompProfile is set"));
    }
    one_of(profile, path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors);
    let at = format!("{path}.localhostProfile");
    match (profile["type"] == "Localhost", present(profile, "localhostProfile")) {
        (true, false) => errors.push(FieldError::required(at, "must be set when seccomp type is Localhost")),
        (true, true) => errors.extend(volume::below(text(profile, "localhostProfile"), &at)),
        (false, true) => {
            errors.push(FieldError::invalid(at, "", "can only be set when seccomp type is Localhost").showing(&shown_profile(profile)))
        }
        (false, false) => {}
    }
}

/// `Localhost` is refused afterwards (`supported`).
fn app_armor(profile: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !profile.is_null() && text(profile, "type").is_empty() {
        errors.push(FieldError::required(format!("{path}.type"), "type is required when appArmorProfile is set"));
    }
    one_of(profile, path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors);
    if profile["type"] != "Localhost" && present(profile, "localhostProfile") {
        let why = "can only be set when AppArmor type is Localhost";
        errors.push(FieldError::invalid(format!("{path}.localhostProfile"), text(profile, "localhostProfile"), why));
    }
}

/// Kernel parameters: those of a namespace that the Pod shares with the node would change the node.
fn parameters(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, parameter) in list(&spec["securityContext"], "sysctls").iter().enumerate() {
        let (name, path) = (text(parameter, "name"), format!("{path}[{index}].name"));
        if name.is_empty() {
            errors.push(FieldError::required(&path, ""));
        } else if !is_parameter(name) {
            let why = format!(
                "must have at most {MAX_PARAMETER_BYTES} characters and match regex \
                 ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$"
            );
            errors.push(FieldError::invalid(&path, name, why));
        } else if seen.contains(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        seen.insert(name);
        let dotted = name.replace('/', ".");
        let of_network = dotted.starts_with("net.");
        let of_processes =
            dotted == "kernel.sem" || ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|start| dotted.starts_with(start));
        if of_network && spec["hostNetwork"] == true {
            errors.push(FieldError::invalid(path, name, "may not be specified when 'hostNetwork' is true"));
        } else if of_processes && spec["hostIPC"] == true {
            errors.push(FieldError::invalid(path, name, "may not be specified when 'hostIPC' is true"));
        }
    }
}

fn is_parameter(name: &str) -> bool {
    let edge = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let segment = |part: &str| {
        let bytes = part.as_bytes();
        matches!((bytes.first(), bytes.last()), (Some(first), Some(last)) if edge(*first) && edge(*last))
            && bytes.iter().all(|byte| edge(*byte) || matches!(byte, b'-' | b'_'))
    };
    name.len() <= MAX_PARAMETER_BYTES && name.split(['.', '/']).all(segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_of_pods_and_containers() {
        let of_pod = |spec: Value| {
            let mut errors = vec![];
            pod(&spec, "s", &mut errors);
            errors.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let parameter = |name: &str| json!({"sysctls": [{"name": name, "value": "1"}]});
        let rows = [
            (json!({"securityContext": {"fsGroup": 1, "sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}]}}), vec![]),
            (json!({"securityContext": parameter("")}), vec!["s.securityContext.sysctls[0].name: Required value"]),
            (
                json!({"securityContext": parameter("A")}),
                vec!["s.securityContext.sysctls[0].name: Invalid value: \"A\": must have at most 253"],
            ),
            (
                json!({"hostNetwork": true, "securityContext": parameter("net.ipv4.tcp_syncookies")}),
                vec![
                    "s.securityContext.sysctls[0].name: Invalid value: \"net.ipv4.tcp_syncookies\": may not be specified when 'hostNetwork' is true",
                ],
            ),
            (
                json!({"hostPID": true, "shareProcessNamespace": true}),
                vec!["s.securityContext.shareProcessNamespace: Invalid value: true: ShareProcess"],
            ),
        ];
        for (spec, expected) in rows {
            let found = of_pod(spec.clone());
            assert!(found.len() == expected.len() && found.iter().zip(&expected).all(|(f, e)| f.starts_with(e)), "{spec} {found:#?}");
        }
        let mut errors = vec![];
        let context = json!({"allowPrivilegeEscalation": false, "privileged": true, "capabilities": {"add": ["SYS_ADMIN"]}});
        container(&context, "c", &mut errors);
        assert_eq!(
            errors.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [concat!(
                r#"c: Invalid value: {"Capabilities":{"Add":["SYS_ADMIN"],"Drop":null},"Privileged":true,"SELinuxOptions":null,"#,
                r#""WindowsOptions":null,"RunAsUser":null,"RunAsGroup":null,"RunAsNonRoot":null,"ReadOnlyRootFilesystem":null,"#,
                r#""AllowPrivilegeEscalation":false,"ProcMount":null,"SeccompProfile":null,"AppArmorProfile":null}: "#,
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true"
            )]
        );
    }
}
