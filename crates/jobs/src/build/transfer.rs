//! Makes the Pods of a Job move their own files, and undoes that for a rerun.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{
        Container, EnvVarSource, ResourceRequirements, SecretKeySelector, Volume, VolumeMount,
    },
};
use piecework_api::{
    files::WORK_DIRECTORY,
    transfer::{
        DIRECTORY, INSTALL_COMMAND, INSTALLER, LOADER, LOADER_ARGUMENTS, RUN_COMMAND,
        TRANSFER_VARIABLE, has_transfer,
    },
};

use crate::access::{
    add_reference, find_variable, main_container, main_container_mut, pod_spec, pod_spec_mut,
};

const WORK_VOLUME: &str = "piecework-work";

/// Starts the Job's command through the piecework in `image`. `secret` names a Secret with the key
/// [`TRANSFER_VARIABLE`].
pub(crate) fn wrap(job: &mut Job, image: &str, secret: &str) {
    let installer = build_installer(main_container(job), image);
    let pod = pod_spec_mut(job);
    pod.init_containers.get_or_insert_default().push(installer);
    pod.volumes.get_or_insert_default().extend([INSTALLER, WORK_VOLUME].map(|name| Volume {
        name: name.into(),
        empty_dir: Some(Default::default()),
        ..Volume::default()
    }));
    let container = main_container_mut(job);
    container.command.get_or_insert_default().splice(..0, build_prefix());
    // The runner creates the directory itself, so that it belongs to the container's user.
    let (parent, _) = WORK_DIRECTORY.rsplit_once('/').unwrap_or_default();
    container.working_dir = Some(parent.into());
    container
        .volume_mounts
        .get_or_insert_default()
        .extend([build_mount(INSTALLER, DIRECTORY), build_mount(WORK_VOLUME, parent)]);
    let key =
        SecretKeySelector { name: secret.into(), key: TRANSFER_VARIABLE.into(), optional: None };
    let source = EnvVarSource { secret_key_ref: Some(key), ..Default::default() };
    add_reference(container, TRANSFER_VARIABLE, source);
}

/// Reverses [`wrap`], if it was applied.
pub(crate) fn remove(job: &mut Job) {
    fn retain<T>(list: &mut Option<Vec<T>>, is_kept: impl Fn(&T) -> bool) {
        list.iter_mut().for_each(|items| items.retain(&is_kept));
        list.take_if(|items| items.is_empty());
    }
    if !has_transfer(pod_spec(job)) {
        return;
    }
    let is_kept = |name: &str| name != INSTALLER && name != WORK_VOLUME;
    let pod = pod_spec_mut(job);
    retain(&mut pod.init_containers, |container| is_kept(&container.name));
    retain(&mut pod.volumes, |volume| is_kept(&volume.name));
    let container = main_container_mut(job);
    retain(&mut container.volume_mounts, |mount| is_kept(&mount.name));
    retain(&mut container.env, |variable| variable.name != TRANSFER_VARIABLE);
    container.command = Some(find_command(container).to_vec());
    container.working_dir = Some(WORK_DIRECTORY.into());
}

/// Returns a container's command as it was before [`wrap`].
pub(crate) fn find_command(container: &Container) -> &[String] {
    let command = container.command.as_deref().unwrap_or_default();
    command.strip_prefix(build_prefix().as_slice()).unwrap_or(command)
}

/// Returns the name of the Secret that was passed to [`wrap`].
pub(crate) fn find_secret(job: &Job) -> Option<&str> {
    let source = find_variable(main_container(job), TRANSFER_VARIABLE)?.value_from.as_ref()?;
    Some(&source.secret_key_ref.as_ref()?.name)
}

fn build_prefix() -> Vec<String> {
    [LOADER].into_iter().chain(LOADER_ARGUMENTS).chain([RUN_COMMAND]).map(String::from).collect()
}

/// Returns a container that passes the same Pod Security level and quotas as `main`.
fn build_installer(main: &Container, image: &str) -> Container {
    let ResourceRequirements { mut requests, mut limits, .. } =
        main.resources.clone().unwrap_or_default();
    for amounts in requests.iter_mut().chain(&mut limits) {
        amounts.retain(|name, _| !name.contains('/'));
    }
    Container {
        name: INSTALLER.into(),
        image: Some(image.into()),
        image_pull_policy: Some("IfNotPresent".into()),
        args: Some(vec![INSTALL_COMMAND.into()]),
        resources: Some(ResourceRequirements { requests, limits, ..Default::default() }),
        security_context: main.security_context.clone(),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(vec![build_mount(INSTALLER, DIRECTORY)]),
        ..Container::default()
    }
}

fn build_mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount { name: name.into(), mount_path: path.into(), ..VolumeMount::default() }
}

#[cfg(test)]
mod tests {
    use piecework_api::admission::pod_security::{Level, find_violations, format_violations};
    use piecework_json::Value;
    use serde_json::json;

    use super::*;
    use crate::{batch::decode, fields::encode};

    #[test]
    fn wrapping_is_reversible_and_allowed_in_a_restricted_namespace() {
        let context = json!({
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
            "runAsNonRoot": true,
            "seccompProfile": {"type": "RuntimeDefault"},
        });
        let container = json!({
            "name": "main",
            "command": ["./sim"],
            "workingDir": WORK_DIRECTORY,
            "securityContext": context,
        });
        let spec = json!({"template": {"spec": {"containers": [container]}}});
        let original: Job = decode(&json!({"spec": spec})).unwrap();
        let mut job = original.clone();
        wrap(&mut job, "piecework", "keys");
        assert_eq!(find_secret(&job), Some("keys"));
        let pod = Value::from(encode(pod_spec(&job)).unwrap());
        let violations = find_violations(Level::Restricted, &Value::Null, &pod);
        assert_eq!(format_violations(&violations), None);
        remove(&mut job);
        assert_eq!(job, original);
    }
}
