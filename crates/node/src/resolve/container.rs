//! One attempt of one container, as the runtime takes it.
//!
//! In: the Pod, the image, sources, facts of the node, directories. Out: `ContainerSpec` and the volumes to prepare, or why not.
//! Never: I/O; a Kubernetes type in what it returns.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod};
use piecework_api::pod::APP_ARMOR_OF_CONTAINER;
use piecework_images::Image;
use piecework_runtime::{ContainerSpec, Mount, Seccomp, Security};

use super::downward::NodeFacts;
use super::projected::Origin;
use super::sources::Sources;
use super::volumes::{self, Plan};
use super::{ConfigError, Unmade, environment, mount_options, process};
use crate::network::service_links::Link;
use crate::pod::resources;
use crate::pod::spec::title;

/// Where the file that holds the termination message is, when the Pod does not say.
const TERMINATION_MESSAGE_PATH: &str = "/dev/termination-log";

/// Everything that one attempt is made of.
pub struct Ingredients<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub attempt: u32,
    pub image: &'a Image,
    pub sources: &'a Sources,
    pub facts: &'a NodeFacts,
    /// Services that the container is told of.
    pub links: &'a [Link],
    pub volumes: volumes::Places,
    pub log_path: PathBuf,
    /// Where `localhostProfile` looks for seccomp profiles.
    pub seccomp_profiles: PathBuf,
}

/// Path-safe and unique on this machine; container names hold no underscore.
pub fn container_id(pod_uid: &str, container: &str, attempt: u32) -> String {
    format!("{pod_uid}_{container}_{attempt}")
}

/// The specification of one attempt.
pub fn container_spec(from: &Ingredients<'_>) -> Result<(ContainerSpec, Plan), Unmade> {
    let spec = from.pod.spec.as_ref().ok_or_else(|| ConfigError("the Pod has no spec".into()))?;
    let uid = from.pod.metadata.uid.clone().unwrap_or_default();
    let config = &from.image.config;
    let env = environment::environment(from.pod, from.container, &config.env, from.sources, from.facts, from.links)?;
    let origin = Origin { pod: from.pod, facts: from.facts, sources: from.sources, taken: volumes::Taken::default() };
    let volumes = volumes::plan(spec, from.container, &origin, &from.volumes, &env.known)?;
    let mut mounts = volumes.mounts.clone();
    mount_options::complete(&mut mounts, spec, from.container)?;
    let specification = ContainerSpec {
        id: container_id(&uid, &from.container.name, from.attempt),
        sandbox: uid,
        name: from.container.name.clone(),
        attempt: from.attempt,
        layers: from.image.layers.clone(),
        image: image_name(from.container, from.image),
        image_id: from.image.exact_name().to_owned(),
        args: process::arguments(from.container, config, &env.known)?,
        env: env.variables,
        working_dir: process::working_dir(from.container, config),
        user: process::user(&title(from.pod), spec, from.container, config)?,
        supplemental_groups: process::supplemental_groups(spec),
        mounts,
        resources: resources::container_resources(spec, from.container, from.facts.memory_bytes),
        security: security(from),
        stdin: from.container.stdin == Some(true),
        stdin_once: from.container.stdin_once == Some(true),
        tty: from.container.tty == Some(true),
        log_path: from.log_path.clone(),
        termination_message_path: Some(
            from.container
                .termination_message_path
                .as_deref()
                .filter(|path| !path.is_empty())
                .map_or_else(|| TERMINATION_MESSAGE_PATH.to_owned(), volumes::absolute),
        ),
        rlimits: Vec::new(),
        image_volumes: image_volumes(&config.volumes, &volumes.mounts),
        start_matters: from.container.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.post_start.is_some()),
        sees_processes_of: None,
    };
    Ok((specification, volumes))
}

/// As containerd: a relative path begins at the root, and what the Pod mounts there, which may be a file, takes its place.
fn image_volumes(declared: &[String], mounts: &[Mount]) -> Vec<String> {
    let taken: BTreeSet<&Path> = mounts.iter().map(|mount| Path::new(&mount.target)).chain([Path::new("/")]).collect();
    declared.iter().map(|path| volumes::absolute(path)).filter(|path| !taken.contains(Path::new(path))).collect()
}

/// The normalised reference that the Pod's own text stands for, as container runtimes report it.
fn image_name(container: &Container, image: &Image) -> String {
    let asked = container.image.clone().unwrap_or_default();
    let tail =
        if asked.rsplit('/').next().is_some_and(|last| last.contains([':', '@'])) { asked.clone() } else { format!("{asked}:latest") };
    image.references.iter().find(|reference| **reference == tail || reference.ends_with(&format!("/{tail}"))).cloned().unwrap_or(asked)
}

fn security(from: &Ingredients<'_>) -> Security {
    let own = from.container.security_context.as_ref();
    let capabilities = own.and_then(|own| own.capabilities.as_ref());
    let of_pod = from.pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let profile = own.and_then(|own| own.seccomp_profile.as_ref()).or_else(|| of_pod?.seccomp_profile.as_ref());
    Security {
        read_only_root: own.and_then(|own| own.read_only_root_filesystem) == Some(true),
        add_capabilities: capabilities.and_then(|list| list.add.clone()).unwrap_or_default(),
        drop_capabilities: capabilities.and_then(|list| list.drop.clone()).unwrap_or_default(),
        privileged: own.and_then(|own| own.privileged) == Some(true),
        // As the kubelet has it: only an explicit false sets no_new_privs.
        allow_privilege_escalation: own.and_then(|own| own.allow_privilege_escalation) != Some(false),
        unmasked_proc: own.and_then(|own| own.proc_mount.as_deref()) == Some("Unmasked"),
        seccomp: match profile.map(|profile| (profile.type_.as_str(), profile.localhost_profile.as_deref())) {
            Some(("Unconfined", _)) => Seccomp::Unconfined,
            Some(("Localhost", Some(name))) => Seccomp::Localhost(from.seccomp_profiles.join(name)),
            _ => Seccomp::RuntimeDefault,
        },
        without_app_armor: disables_app_armor(from.pod, from.container),
        only_named_groups: of_pod.and_then(|of_pod| of_pod.supplemental_groups_policy.as_deref()) == Some("Strict"),
    }
}

/// As on a kubelet, the container's field overrides its annotation, which overrides the Pod's field.
fn disables_app_armor(pod: &Pod, container: &Container) -> bool {
    if let Some(profile) = container.security_context.as_ref().and_then(|context| context.app_armor_profile.as_ref()) {
        return profile.type_ == "Unconfined";
    }
    let annotation = pod.metadata.annotations.as_ref().and_then(|all| all.get(&format!("{APP_ARMOR_OF_CONTAINER}{}", container.name)));
    if let Some(profile) = annotation.filter(|profile| !profile.is_empty()) {
        return profile == "unconfined";
    }
    let profile = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
    profile.is_some_and(|profile| profile.type_ == "Unconfined")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn the_most_specific_app_armor_setting_applies() {
        let context = |profile: Option<&str>| json!({"appArmorProfile": profile.map(|profile| json!({"type": profile}))});
        for (of_container, annotation, of_pod, disabled) in [
            (Some("RuntimeDefault"), "unconfined", None, false),
            (None, "runtime/default", Some("Unconfined"), false),
            (None, "unconfined", Some("RuntimeDefault"), true),
            (None, "", Some("Unconfined"), true),
            (None, "", None, false),
        ] {
            let pod = json!({
                "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": annotation}},
                "spec": {"securityContext": context(of_pod), "containers": [{"name": "c", "securityContext": context(of_container)}]},
            });
            let pod: Pod = piecework_codec::from_value(pod).unwrap();
            assert_eq!(disables_app_armor(&pod, &pod.spec.as_ref().unwrap().containers[0]), disabled, "{pod:?}");
        }
    }
}
