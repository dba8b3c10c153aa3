//! How volumes are mounted beside where: propagation, read-only throughout, set-user-id programs (API reference, VolumeMount).
//!
//! In: the Pod, a container, its mounts. Out: the mounts with their options. Never: a mount that nobody asked for; I/O.

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};
use piecework_runtime::{Mount, Propagation};

use super::ConfigError;
use super::volumes::absolute;

/// Completes `mounts`, which go where the container's `volumeMounts` say.
pub fn complete(mounts: &mut [Mount], spec: &PodSpec, container: &Container) -> Result<(), ConfigError> {
    let privileged = container.security_context.as_ref().and_then(|own| own.privileged) == Some(true);
    for asked in container.volume_mounts.iter().flatten() {
        let volumes = spec.volumes.as_deref().unwrap_or_default();
        let of_machine = volumes.iter().any(|volume| volume.name == asked.name && volume.host_path.is_some());
        let target = absolute(&asked.mount_path);
        for mount in mounts.iter_mut().filter(|mount| mount.target == target) {
            mount.propagation = propagation(asked, privileged)?;
            // Both words for yes: the kernel is new enough, the runtime refuses older ones.
            let throughout = matches!(asked.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
            mount.recursive_read_only = throughout && mount.read_only;
            // The machine's files are not the container's to run with the rights of their owner.
            mount.no_suid = of_machine && !privileged;
        }
    }
    Ok(())
}

fn propagation(asked: &VolumeMount, privileged: bool) -> Result<Propagation, ConfigError> {
    match asked.mount_propagation.as_deref() {
        None | Some("" | "None") => Ok(Propagation::Private),
        Some("HostToContainer") => Ok(Propagation::HostToContainer),
        Some("Bidirectional") if privileged => Ok(Propagation::Bidirectional),
        Some("Bidirectional") => {
            Err(ConfigError(format!("volume mount {:?}: Bidirectional propagation is for privileged containers", asked.mount_path)))
        }
        Some(other) => Err(ConfigError(format!("volume mount {:?}: propagation {other:?} is not known", asked.mount_path))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn completed(asked: Value, privileged: bool) -> Result<Mount, ConfigError> {
        let mut asked = asked;
        asked["name"] = asked.get("name").cloned().unwrap_or(json!("own"));
        asked["mountPath"] = asked.get("mountPath").cloned().unwrap_or(json!("/m"));
        let spec: PodSpec = piecework_codec::from_value(json!({
            "containers": [{"name": "a", "volumeMounts": [asked], "securityContext": {"privileged": privileged}}],
            "volumes": [{"name": "own", "emptyDir": {}}, {"name": "host", "hostPath": {"path": "/x"}}]
        }))
        .unwrap();
        let mut mounts = [Mount { target: "/m".into(), read_only: asked["readOnly"] == true, ..Mount::default() }];
        complete(&mut mounts, &spec, &spec.containers[0])?;
        let [mount] = mounts;
        Ok(mount)
    }

    #[test]
    fn options() {
        let mount = |asked: Value| completed(asked, false).unwrap();
        assert_eq!(mount(json!({})).propagation, Propagation::Private);
        assert_eq!(mount(json!({"mountPropagation": "HostToContainer"})).propagation, Propagation::HostToContainer);
        let relative = json!({"mountPath": "m", "mountPropagation": "HostToContainer"});
        assert_eq!(mount(relative).propagation, Propagation::HostToContainer);
        assert!(completed(json!({"mountPropagation": "Bidirectional"}), false).unwrap_err().0.contains("privileged"));
        assert_eq!(completed(json!({"mountPropagation": "Bidirectional"}), true).unwrap().propagation, Propagation::Bidirectional);
        for (asked, expected) in [("Enabled", true), ("IfPossible", true), ("Disabled", false)] {
            assert_eq!(mount(json!({"readOnly": true, "recursiveReadOnly": asked})).recursive_read_only, expected, "{asked}");
        }
        assert!(!mount(json!({"recursiveReadOnly": "IfPossible"})).recursive_read_only);
        assert!(!mount(json!({})).no_suid && mount(json!({"name": "host"})).no_suid);
        assert!(!completed(json!({"name": "host"}), true).unwrap().no_suid);
    }
}
