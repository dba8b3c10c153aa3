//! Builds the runtime's `ContainerSpec` and the volume plan for one container attempt.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_api::pod::APP_ARMOR_ANNOTATION_PREFIX;
use piecework_images::Image;
use piecework_runtime::{ContainerSpec, Mount, Seccomp, Security};

use super::{
    ConfigError, ResolveError,
    downward::NodeFacts,
    environment, mount_options, process,
    projected::VolumeInputs,
    sources::Sources,
    volumes::{self, VolumePlan},
};
use crate::{
    network::service_links::ServiceLink,
    pod::{
        resources,
        spec::{display_name, is_command},
    },
};

/// Default `terminationMessagePath`.
const TERMINATION_MESSAGE_PATH: &str = "/dev/termination-log";

/// Inputs to [`build_container_spec`].
pub struct ContainerInputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub attempt: u32,
    pub image: &'a Image,
    pub sources: &'a Sources,
    pub facts: &'a NodeFacts,
    /// Services to expose as environment variables.
    pub links: &'a [ServiceLink],
    pub volumes: volumes::VolumeDirs,
    pub log_path: PathBuf,
    /// Where `localhostProfile` looks for seccomp profiles.
    pub seccomp_profiles: PathBuf,
}

/// Builds a container ID that is path-safe and unique on the node. Container names cannot contain
/// underscores.
pub fn build_container_id(pod_uid: &str, container: &str, attempt: u32) -> String {
    format!("{pod_uid}_{container}_{attempt}")
}

/// Builds the spec and volume plan for one attempt.
pub fn build_container_spec(
    inputs: &ContainerInputs<'_>,
) -> Result<(ContainerSpec, VolumePlan), ResolveError> {
    let spec = inputs.pod.spec.as_ref().ok_or_else(|| ConfigError("the Pod has no spec".into()))?;
    let uid = inputs.pod.metadata.uid.clone().unwrap_or_default();
    let config = &inputs.image.config;
    let env = environment::build_environment(
        inputs.pod,
        inputs.container,
        &config.env,
        inputs.sources,
        inputs.facts,
        inputs.links,
    )?;
    let volume_inputs = VolumeInputs {
        pod: inputs.pod,
        facts: inputs.facts,
        sources: inputs.sources,
        budget: volumes::SizeBudget::default(),
    };
    let volumes =
        volumes::plan(spec, inputs.container, &volume_inputs, &inputs.volumes, &env.expandable)?;
    let mut mounts = volumes.mounts.clone();
    mount_options::apply(&mut mounts, spec, inputs.container)?;
    for (source, target) in &config.host_mounts {
        if mounts.iter().all(|mount| mount.target != *target) {
            mounts.push(Mount {
                source: source.clone(),
                target: target.clone(),
                read_only: true,
                recursive_read_only: true,
                ..Mount::default()
            });
        }
    }
    let runtime_spec = ContainerSpec {
        id: build_container_id(&uid, &inputs.container.name, inputs.attempt),
        sandbox: uid,
        name: inputs.container.name.clone(),
        attempt: inputs.attempt,
        layers: inputs.image.layers.clone(),
        image: normalize_image_name(inputs.container, inputs.image),
        image_id: inputs.image.exact_name().to_owned(),
        args: process::build_arguments(inputs.container, config, &env.expandable)?,
        env: env.variables,
        working_dir: process::resolve_working_dir(inputs.container, config),
        user: process::resolve_user(&display_name(inputs.pod), spec, inputs.container, config)?,
        supplemental_groups: process::collect_supplemental_groups(spec),
        mounts,
        devices: Default::default(),
        resources: resources::build_container_resources(
            spec,
            inputs.container,
            inputs.facts.memory_bytes,
        ),
        security: build_security(inputs),
        stdin: inputs.container.stdin == Some(true),
        stdin_once: inputs.container.stdin_once == Some(true),
        tty: inputs.container.tty == Some(true),
        log_path: inputs.log_path.clone(),
        max_log_bytes: None,
        termination_message_path: Some(
            inputs
                .container
                .termination_message_path
                .as_deref()
                .filter(|path| !path.is_empty())
                .map_or_else(|| TERMINATION_MESSAGE_PATH.to_owned(), volumes::to_absolute_path),
        ),
        rlimits: Vec::new(),
        image_volumes: select_image_volumes(&config.volumes, &volumes.mounts),
        always_report_start: inputs
            .container
            .lifecycle
            .as_ref()
            .is_some_and(|lifecycle| lifecycle.post_start.is_some()),
        target_container: None,
        is_command: is_command(inputs.pod, inputs.container),
        host: None,
    };
    Ok((runtime_spec, volumes))
}

/// Returns the image's volumes, excluding paths that the Pod mounts (possibly as files). As in
/// containerd, relative paths start at the root.
fn select_image_volumes(declared: &[String], mounts: &[Mount]) -> Vec<String> {
    let mounted: BTreeSet<&Path> =
        mounts.iter().map(|mount| Path::new(&mount.target)).chain([Path::new("/")]).collect();
    declared
        .iter()
        .map(|path| volumes::to_absolute_path(path))
        .filter(|path| !mounted.contains(Path::new(path)))
        .collect()
}

/// Returns the normalized image reference, as container runtimes report it.
fn normalize_image_name(container: &Container, image: &Image) -> String {
    let requested = container.image.clone().unwrap_or_default();
    let tail = if requested.rsplit('/').next().is_some_and(|last| last.contains([':', '@'])) {
        requested.clone()
    } else {
        format!("{requested}:latest")
    };
    image
        .references
        .iter()
        .find(|reference| **reference == tail || reference.ends_with(&format!("/{tail}")))
        .cloned()
        .unwrap_or(requested)
}

fn build_security(inputs: &ContainerInputs<'_>) -> Security {
    let context = inputs.container.security_context.as_ref();
    let capabilities = context.and_then(|context| context.capabilities.as_ref());
    let pod_context = inputs.pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let profile = context
        .and_then(|context| context.seccomp_profile.as_ref())
        .or_else(|| pod_context?.seccomp_profile.as_ref());
    Security {
        read_only_root: context.and_then(|context| context.read_only_root_filesystem) == Some(true),
        add_capabilities: capabilities.and_then(|list| list.add.clone()).unwrap_or_default(),
        drop_capabilities: capabilities.and_then(|list| list.drop.clone()).unwrap_or_default(),
        privileged: context.and_then(|context| context.privileged) == Some(true),
        // As the kubelet has it: only an explicit false sets no_new_privs.
        allow_privilege_escalation: context.and_then(|context| context.allow_privilege_escalation)
            != Some(false),
        unmasked_proc: context.and_then(|context| context.proc_mount.as_deref())
            == Some("Unmasked"),
        seccomp: match profile
            .map(|profile| (profile.type_.as_str(), profile.localhost_profile.as_deref()))
        {
            Some(("Unconfined", _)) => Seccomp::Unconfined,
            Some(("Localhost", Some(name))) => {
                Seccomp::Localhost(inputs.seccomp_profiles.join(name))
            }
            _ => Seccomp::RuntimeDefault,
        },
        without_app_armor: disables_app_armor(inputs.pod, inputs.container),
        strict_groups: pod_context
            .and_then(|pod_context| pod_context.supplemental_groups_policy.as_deref())
            == Some("Strict"),
    }
}

/// As on a kubelet, the container's field overrides its annotation, which overrides the Pod's
/// field.
fn disables_app_armor(pod: &Pod, container: &Container) -> bool {
    if let Some(profile) =
        container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref())
    {
        return profile.type_ == "Unconfined";
    }
    let annotation = pod.metadata.annotations.as_ref().and_then(|annotations| {
        annotations.get(&format!("{APP_ARMOR_ANNOTATION_PREFIX}{}", container.name))
    });
    if let Some(profile) = annotation.filter(|profile| !profile.is_empty()) {
        return profile == "unconfined";
    }
    let profile = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    profile.is_some_and(|profile| profile.type_ == "Unconfined")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_most_specific_app_armor_setting_applies() {
        let context = |profile: Option<&str>| {
            json!({
                "appArmorProfile": profile.map(|profile| json!({"type": profile})),
            })
        };
        for (container_profile, annotation, pod_profile, disabled) in [
            (Some("RuntimeDefault"), "unconfined", None, false),
            (None, "runtime/default", Some("Unconfined"), false),
            (None, "unconfined", Some("RuntimeDefault"), true),
            (None, "", Some("Unconfined"), true),
            (None, "", None, false),
        ] {
            let pod = json!({
                "metadata": {
                    "annotations": {"container.apparmor.security.beta.kubernetes.io/c": annotation},
                },
                "spec": {
                    "securityContext": context(pod_profile),
                    "containers": [{"name": "c", "securityContext": context(container_profile)}],
                },
            });
            let pod: Pod = piecework_codec::from_value(pod).unwrap();
            assert_eq!(
                disables_app_armor(&pod, &pod.spec.as_ref().unwrap().containers[0]),
                disabled,
                "{pod:?}"
            );
        }
    }
}
