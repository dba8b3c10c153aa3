//! Warnings for security settings that are accepted, as on Kubernetes, but may have no effect.

use piecework_json::Value;

use super::collect_containers;
use crate::{
    pod::APP_ARMOR_ANNOTATION_PREFIX,
    validation::meta::fields::{list, text},
};

/// `ALL` and the names in capabilities(7), without `CAP_`.
const CAPABILITIES: &str = "\
    ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN \
    DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE \
    MAC_ADMIN MAC_OVERRIDE MKNOD NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON \
    SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE \
    SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM";

/// Returns the warnings for a Pod or a template. `prefix` is empty, or its path and a dot.
pub(crate) fn collect(template: &Value, prefix: &str) -> Vec<String> {
    let (spec, path) = (&template["spec"], format!("{prefix}spec"));
    let all_containers = collect_containers(spec, &path);
    let contexts: Vec<&Value> = all_containers
        .iter()
        .map(|(container, _)| *container)
        .chain([spec])
        .map(|owner| &owner["securityContext"])
        .collect();
    let is_annotated = all_containers.iter().any(|(container, _)| {
        let key = format!("{APP_ARMOR_ANNOTATION_PREFIX}{}", text(container, "name"));
        text(&template["metadata"]["annotations"], &key) == "runtime/default"
    });
    let mut warnings = vec![];
    if is_annotated
        || contexts.iter().any(|context| context["appArmorProfile"]["type"] == "RuntimeDefault")
    {
        warnings.push(format!(
            "{path}: appArmorProfile RuntimeDefault takes effect only where \
             piecework uses a CRI runtime"
        ));
    }
    if contexts.iter().any(|context| {
        context["seLinuxOptions"].as_object().is_some_and(|options| !options.is_empty())
    }) {
        warnings.push(format!(
            "{path}: seLinuxOptions has no effect: piecework does not set SELinux labels"
        ));
    }
    for (container, path) in &all_containers {
        for field in ["add", "drop"] {
            // Only the first of each list, and shortened, to bound the size of the headers.
            let mut names = list(&container["securityContext"]["capabilities"], field)
                .iter()
                .filter_map(Value::as_str);
            if let Some(name) = names.find(|name| !is_capability(name)) {
                let name: String = name.chars().take(64).collect();
                warnings.push(format!(
                    "{path}.securityContext.capabilities.{field}: piecework \
                     ignores the unknown capability {name:?}"
                ));
            }
        }
    }
    warnings
}

fn is_capability(name: &str) -> bool {
    let name = name.to_uppercase();
    CAPABILITIES.split(' ').any(|known| known == name.trim_start_matches("CAP_"))
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn warns_about_unknown_capability() {
        let container = json!({
            "securityContext": {
                "capabilities": {"add": ["cap_kill", "ALL"], "drop": ["CHOWN", "NETRAW"]},
            },
        });
        assert_eq!(
            collect(&json!({"spec": {"containers": [container]}}), ""),
            ["spec.containers[0].securityContext.capabilities.drop: piecework ignores the \
                 unknown capability \"NETRAW\""]
        );
    }

    #[test]
    fn annotations_and_ephemeral_containers_are_covered() {
        let pod = json!({
            "metadata": {
                "annotations": {
                    "container.apparmor.security.beta.kubernetes.io/c": "runtime/default",
                },
            },
            "spec": {
                "containers": [{"name": "c"}],
                "ephemeralContainers": [{"securityContext": {"seLinuxOptions": {"level": "s0"}}}],
            },
        });
        let warnings = collect(&pod, "").join("; ");
        assert!(
            warnings.contains("appArmorProfile") && warnings.contains("seLinuxOptions"),
            "{warnings}"
        );
    }
}
