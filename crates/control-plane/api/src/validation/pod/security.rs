//! Validates Pod and container security contexts, in upstream's order and wording
//! (spec/jobs.md 9.10).

use std::collections::BTreeSet;

use piecework_json::{Value, json};

use crate::{
    status::{FieldError, format_struct},
    validation::{
        meta::fields::{check_in_range, check_one_of, check_one_of_strict, is_present, list, text},
        volume_source::validate_relative_path,
    },
};

/// Maximum user or group ID.
const MAX_ID: i64 = i32::MAX as i64;
/// Maximum length of a sysctl name.
const MAX_SYSCTL_BYTES: usize = 253;

/// Validates the Pod-level security context.
pub fn validate_pod(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let context = &spec["securityContext"];
    let context_path = format!("{path}.securityContext");
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        check_in_range(context, &context_path, field, 0, MAX_ID, errors);
    }
    for (index, group) in list(context, "supplementalGroups").iter().enumerate() {
        if let Some(id) = group.as_i64().filter(|id| !(0..=MAX_ID).contains(id)) {
            let path = format!("{context_path}.supplementalGroups[{index}]");
            errors.push(FieldError::invalid(
                path,
                id,
                format!("must be between 0 and {MAX_ID}, inclusive"),
            ));
        }
    }
    // Upstream reports this spec field under `securityContext`.
    if spec["shareProcessNamespace"] == true && spec["hostPID"] == true {
        let message = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(
            format!("{context_path}.shareProcessNamespace"),
            true,
            message,
        ));
    }
    validate_sysctls(spec, &format!("{context_path}.sysctls"), errors);
    check_one_of_strict(
        context,
        &context_path,
        "fsGroupChangePolicy",
        &["Always", "OnRootMismatch"],
        errors,
    );
    validate_seccomp(&context["seccompProfile"], &format!("{context_path}.seccompProfile"), errors);
    validate_app_armor(
        &context["appArmorProfile"],
        &format!("{context_path}.appArmorProfile"),
        errors,
    );
    check_one_of_strict(
        context,
        &context_path,
        "supplementalGroupsPolicy",
        &["Merge", "Strict"],
        errors,
    );
    check_one_of_strict(
        context,
        &context_path,
        "seLinuxChangePolicy",
        &["MountOption", "Recursive"],
        errors,
    );
}

/// Validates `windowsOptions.hostProcess`, which has no effect on Linux.
pub fn validate_windows_host_process(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let read = |owner: &Value| owner["securityContext"]["windowsOptions"]["hostProcess"].as_bool();
    let default = read(spec);
    let mut any = false;
    let mut all = true;
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        for (index, container) in list(spec, field).iter().enumerate() {
            let is_set = read(container).or(default).unwrap_or(false);
            if let Some(default) = default.filter(|default| *default != is_set) {
                errors.push(FieldError::invalid(
                    format!("{path}.{field}[{index}].securityContext.windowsOptions.hostProcess"),
                    is_set,
                    format!(
                        "pod hostProcess value must be identical if both are specified, was \
                         {default}"
                    ),
                ));
            }
            any |= is_set;
            all &= is_set;
        }
    }
    if any && !all {
        let message = "If pod contains any hostProcess containers then all containers must be \
                       HostProcess containers";
        errors.push(FieldError::invalid(path, "", message));
    }
    if any && spec["hostNetwork"] != true {
        let message = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(format!("{path}.hostNetwork"), false, message));
    }
}

/// Rejects host namespaces in a Pod with its own user namespace.
pub fn validate_host_users(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    // Upstream capitalizes two of the paths.
    for (field, reported) in
        [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
    {
        if spec["hostUsers"] == false && spec[field] == true {
            errors.push(FieldError::forbidden(
                format!("{path}.{reported}"),
                "when `hostUsers` is false",
            ));
        }
    }
}

/// Validates a container's security context.
pub fn validate_container(context: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["runAsUser", "runAsGroup"] {
        check_in_range(context, path, field, 0, MAX_ID, errors);
    }
    check_one_of_strict(context, path, "procMount", &["Default", "Unmasked"], errors);
    validate_seccomp(&context["seccompProfile"], &format!("{path}.seccompProfile"), errors);
    validate_app_armor(&context["appArmorProfile"], &format!("{path}.appArmorProfile"), errors);
    if context["allowPrivilegeEscalation"] != false {
        return;
    }
    let mut report_conflict = |setting: &str| {
        errors.push(
            FieldError::invalid(
                path,
                "",
                format!("cannot set `allowPrivilegeEscalation` to false and {setting}"),
            )
            .with_struct_value(&format_context_fields(context)),
        );
    };
    if context["privileged"] == true {
        report_conflict("`privileged` to true");
    }
    if list(&context["capabilities"], "add").iter().any(|capability| capability == "CAP_SYS_ADMIN")
    {
        report_conflict("`capabilities.Add` CAP_SYS_ADMIN");
    }
}

/// Formats a context like upstream's internal struct, with null for unset fields.
fn format_context_fields(context: &Value) -> Vec<(&'static str, String)> {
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
    let format_field = |field: &str| match &context[field] {
        capabilities @ Value::Object(_) if field == "capabilities" => format_struct(&[
            ("Add", capabilities["add"].to_string()),
            ("Drop", capabilities["drop"].to_string()),
        ]),
        profile @ Value::Object(_) if field == "seccompProfile" => {
            format_struct(&format_profile_fields(profile))
        }
        other => other.to_string(),
    };
    fields.iter().map(|(name, field)| (*name, format_field(field))).collect()
}

fn format_profile_fields(profile: &Value) -> [(&'static str, String); 2] {
    [
        ("Type", json!(text(profile, "type")).to_string()),
        ("LocalhostProfile", profile["localhostProfile"].to_string()),
    ]
}

fn validate_seccomp(profile: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if profile.is_null() {
        return;
    }
    if text(profile, "type").is_empty() {
        errors.push(FieldError::required(
            format!("{path}.type"),
            "type is required when seccompProfile is set",
        ));
    }
    check_one_of(profile, path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors);
    let profile_path = format!("{path}.localhostProfile");
    match (profile["type"] == "Localhost", is_present(profile, "localhostProfile")) {
        (true, false) => errors
            .push(FieldError::required(profile_path, "must be set when seccomp type is Localhost")),
        (true, true) => {
            errors.extend(validate_relative_path(text(profile, "localhostProfile"), &profile_path))
        }
        (false, true) => errors.push(
            FieldError::invalid(profile_path, "", "can only be set when seccomp type is Localhost")
                .with_struct_value(&format_profile_fields(profile)),
        ),
        (false, false) => {}
    }
}

/// Validates an AppArmor profile. `supported` rejects `Localhost` later.
fn validate_app_armor(profile: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !profile.is_null() && text(profile, "type").is_empty() {
        errors.push(FieldError::required(
            format!("{path}.type"),
            "type is required when appArmorProfile is set",
        ));
    }
    check_one_of(profile, path, "type", &["Localhost", "RuntimeDefault", "Unconfined"], errors);
    if profile["type"] != "Localhost" && is_present(profile, "localhostProfile") {
        let message = "can only be set when AppArmor type is Localhost";
        errors.push(FieldError::invalid(
            format!("{path}.localhostProfile"),
            text(profile, "localhostProfile"),
            message,
        ));
    }
}

/// Validates sysctls. Those in a namespace shared with the host are rejected, because they would
/// affect the node.
fn validate_sysctls(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, sysctl) in list(&spec["securityContext"], "sysctls").iter().enumerate() {
        let (name, path) = (text(sysctl, "name"), format!("{path}[{index}].name"));
        if name.is_empty() {
            errors.push(FieldError::required(&path, ""));
        } else if !is_valid_sysctl(name) {
            let message = format!(
                "must have at most {MAX_SYSCTL_BYTES} characters and match regex \
                 ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$"
            );
            errors.push(FieldError::invalid(&path, name, message));
        } else if seen.contains(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        seen.insert(name);
        let dotted = name.replace('/', ".");
        let is_network = dotted.starts_with("net.");
        let is_ipc = dotted == "kernel.sem"
            || ["kernel.shm", "kernel.msg", "fs.mqueue."]
                .iter()
                .any(|start| dotted.starts_with(start));
        if is_network && spec["hostNetwork"] == true {
            errors.push(FieldError::invalid(
                path,
                name,
                "may not be specified when 'hostNetwork' is true",
            ));
        } else if is_ipc && spec["hostIPC"] == true {
            errors.push(FieldError::invalid(
                path,
                name,
                "may not be specified when 'hostIPC' is true",
            ));
        }
    }
}

fn is_valid_sysctl(name: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid_segment = |part: &str| {
        let bytes = part.as_bytes();
        matches!(
            (bytes.first(), bytes.last()),
            (Some(first), Some(last)) if is_alphanumeric(*first) && is_alphanumeric(*last)
        ) && bytes.iter().all(|byte| is_alphanumeric(*byte) || matches!(byte, b'-' | b'_'))
    };
    name.len() <= MAX_SYSCTL_BYTES && name.split(['.', '/']).all(is_valid_segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_security_contexts() {
        let pod_errors = |spec: Value| {
            let mut errors = vec![];
            validate_pod(&spec, "s", &mut errors);
            errors.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let sysctl = |name: &str| json!({"sysctls": [{"name": name, "value": "1"}]});
        let rows = [
            (
                json!({
                    "securityContext": {
                        "fsGroup": 1,
                        "sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}],
                    },
                }),
                vec![],
            ),
            (
                json!({"securityContext": sysctl("")}),
                vec!["s.securityContext.sysctls[0].name: Required value"],
            ),
            (
                json!({"securityContext": sysctl("A")}),
                vec![
                    "s.securityContext.sysctls[0].name: Invalid value: \"A\": must have at most \
                     253",
                ],
            ),
            (
                json!({"hostNetwork": true, "securityContext": sysctl("net.ipv4.tcp_syncookies")}),
                vec![
                    "s.securityContext.sysctls[0].name: Invalid value: \
                     \"net.ipv4.tcp_syncookies\": may not be specified when 'hostNetwork' is true",
                ],
            ),
            (
                json!({"hostPID": true, "shareProcessNamespace": true}),
                vec!["s.securityContext.shareProcessNamespace: Invalid value: true: ShareProcess"],
            ),
        ];
        for (spec, expected) in rows {
            let actual = pod_errors(spec.clone());
            assert!(
                actual.len() == expected.len()
                    && actual.iter().zip(&expected).all(|(f, e)| f.starts_with(e)),
                "{spec} {actual:#?}"
            );
        }
        let mut errors = vec![];
        let context = json!({
            "allowPrivilegeEscalation": false,
            "privileged": true,
            "capabilities": {"add": ["SYS_ADMIN"]},
        });
        validate_container(&context, "c", &mut errors);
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
