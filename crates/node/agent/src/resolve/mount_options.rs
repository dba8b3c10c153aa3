//! Resolves mount options: propagation, recursive read-only and `nosuid` (API reference,
//! VolumeMount).

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};
use piecework_api::driver_volume::DriverVolume;
use piecework_runtime::{Mount, Propagation};

use super::{ConfigError, volumes::to_absolute_path};

/// Applies the options in the container's `volumeMounts` to `mounts`.
///
/// # Errors
///
/// Fails for an unknown propagation mode, or for Bidirectional in an unprivileged container.
pub fn apply(
    mounts: &mut [Mount],
    spec: &PodSpec,
    container: &Container,
) -> Result<(), ConfigError> {
    let privileged =
        container.security_context.as_ref().and_then(|security| security.privileged) == Some(true);
    for requested in container.volume_mounts.iter().flatten() {
        let volumes = spec.volumes.as_deref().unwrap_or_default();
        let is_host_path =
            volumes.iter().filter(|volume| volume.name == requested.name).any(|volume| {
                volume.host_path.is_some() || DriverVolume::from_volume(volume).is_some()
            });
        let target = to_absolute_path(&requested.mount_path);
        for mount in mounts.iter_mut().filter(|mount| mount.target == target) {
            mount.propagation = parse_propagation(requested, privileged)?;
            // IfPossible equals Enabled, because the runtime rejects kernels without support.
            let recursive =
                matches!(requested.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
            mount.recursive_read_only = recursive && mount.read_only;
            // Unprivileged containers must not gain privileges through setuid files on the host.
            mount.no_suid = is_host_path && !privileged;
        }
    }
    Ok(())
}

fn parse_propagation(
    requested: &VolumeMount,
    privileged: bool,
) -> Result<Propagation, ConfigError> {
    match requested.mount_propagation.as_deref() {
        None | Some("" | "None") => Ok(Propagation::Private),
        Some("HostToContainer") => Ok(Propagation::HostToContainer),
        Some("Bidirectional") if privileged => Ok(Propagation::Bidirectional),
        Some("Bidirectional") => Err(ConfigError(format!(
            "volume mount {:?}: Bidirectional propagation requires a privileged container",
            requested.mount_path
        ))),
        Some(other) => Err(ConfigError(format!(
            "volume mount {:?}: unknown propagation mode {other:?}",
            requested.mount_path
        ))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn resolve(requested: Value, privileged: bool) -> Result<Mount, ConfigError> {
        let mut requested = requested;
        requested["name"] = requested.get("name").cloned().unwrap_or(json!("own"));
        requested["mountPath"] = requested.get("mountPath").cloned().unwrap_or(json!("/m"));
        let spec: PodSpec = piecework_codec::from_value(json!({
            "containers": [{
                "name": "a",
                "volumeMounts": [requested],
                "securityContext": {"privileged": privileged},
            }],
            "volumes": [
                {"name": "own", "emptyDir": {}},
                {"name": "host", "hostPath": {"path": "/x"}}
            ],
        }))
        .unwrap();
        let mut mounts = [Mount {
            target: "/m".into(),
            read_only: requested["readOnly"] == true,
            ..Mount::default()
        }];
        apply(&mut mounts, &spec, &spec.containers[0])?;
        let [mount] = mounts;
        Ok(mount)
    }

    #[test]
    fn applies_mount_options() {
        let mount = |requested: Value| resolve(requested, false).unwrap();
        assert_eq!(mount(json!({})).propagation, Propagation::Private);
        assert_eq!(
            mount(json!({"mountPropagation": "HostToContainer"})).propagation,
            Propagation::HostToContainer
        );
        let relative = json!({"mountPath": "m", "mountPropagation": "HostToContainer"});
        assert_eq!(mount(relative).propagation, Propagation::HostToContainer);
        assert!(
            resolve(json!({"mountPropagation": "Bidirectional"}), false)
                .unwrap_err()
                .0
                .contains("privileged")
        );
        assert_eq!(
            resolve(json!({"mountPropagation": "Bidirectional"}), true).unwrap().propagation,
            Propagation::Bidirectional
        );
        for (requested, expected) in [("Enabled", true), ("IfPossible", true), ("Disabled", false)]
        {
            assert_eq!(
                mount(json!({"readOnly": true, "recursiveReadOnly": requested}))
                    .recursive_read_only,
                expected,
                "{requested}"
            );
        }
        assert!(!mount(json!({"recursiveReadOnly": "IfPossible"})).recursive_read_only);
        assert!(!mount(json!({})).no_suid && mount(json!({"name": "host"})).no_suid);
        assert!(!resolve(json!({"name": "host"}), true).unwrap().no_suid);
    }
}
