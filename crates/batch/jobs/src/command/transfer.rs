//! Makes the Pods of a Job run their items through a bucket, and undoes that for a rerun.

use std::{collections::BTreeSet, time::Duration};

use k8s_openapi::api::{
    batch::v1::{Job, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule},
    core::v1::{
        Container, EnvVarSource, Pod, PodSpec, ResourceRequirements, SecretKeySelector, Volume,
        VolumeMount,
    },
};
use kube::ResourceExt;
use piecework_api::validation::MANY_COMPLETIONS_LIMIT;
use piecework_batch_api::{
    attempts::identify_pod,
    files::WORK_DIRECTORY,
    history::{Attempt, ContainerRole},
    items::{
        COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INDEXES_ANNOTATION, ItemIndexes,
        Placeholder,
        batch::{BatchSize, ITEM_TIMEOUT_ANNOTATION},
        steering::find_annotated_timeout,
    },
    transfer::{
        BUCKET_ANNOTATION, DIRECTORY, INSTALL_COMMAND, INSTALLER, INTERRUPTED_EXIT_CODE, LOADER,
        LOADER_ARGUMENTS, POD_VARIABLES, RUN_COMMAND, TRANSFER_VARIABLE, find_batch_size,
        find_bucket, format_reference, has_transfer, parse_reference, select_batch,
    },
};

use super::build::select_placeholder;
use crate::history::bucket::REFUSED_EXIT_CODE;
use crate::object::{
    access::{
        add_reference, find_variable, job_spec, job_spec_mut, main_container, main_container_mut,
        pod_spec, pod_spec_mut, remove_annotations, retain, select_field, set_annotation,
    },
    fields::{is_plain_command, uses_work_directory},
};

/// The error message for a Job that fails [`is_possible`].
pub(crate) const REQUIREMENT: &str = "on Kubernetes, a Job with a bucket needs one container, and a \
    command after -- without --keep-entrypoint";
const WORK_VOLUME: &str = "piecework-work";
/// The account `nonroot` of piecework's image, whose default user is root.
const INSTALLER_UID: i64 = 65532;

/// Returns whether piecework can start the items of `job` and record them in a bucket.
pub(crate) fn is_possible(job: &Job) -> bool {
    is_plain_command(job) && main_container(job).command.is_some()
}

/// Returns what keeps Kubernetes from running the Job's batches.
pub(crate) fn find_batch_obstacle(job: &Job) -> Option<&'static str> {
    // Every large Job gets `MANY_COMPLETIONS_LIMIT`, so that value does not come from
    // `--max-fails`.
    let limit =
        job_spec(job).max_failed_indexes.filter(|n| i64::from(*n) != MANY_COMPLETIONS_LIMIT);
    match BatchSize::from_job(job)? {
        _ if find_bucket(job).is_none() => Some("--batch without PIECEWORK_BUCKET"),
        BatchSize::Auto => Some("--batch auto (give a number of items)"),
        // Kubernetes would count failed batches.
        BatchSize::Fixed(_) => limit.map(|_| "--max-fails with --batch"),
    }
}

/// Replaces the values that differ between items with references, and returns their numbers. The
/// kubelet copies those into the command, and the runner resolves them.
pub(crate) fn insert_references(job: &mut Job) -> BTreeSet<usize> {
    let mut numbers = BTreeSet::new();
    for variable in main_container_mut(job).env.iter_mut().flatten() {
        let field = variable.value_from.as_ref().and_then(|source| source.field_ref.as_ref());
        let placeholder = field.and_then(|field| Placeholder::from_field_path(&field.field_path));
        if let Some(reference) = placeholder.and_then(format_reference) {
            numbers.extend(parse_reference(&reference).map(|(number, _)| number));
            variable.value = Some(reference);
            variable.value_from = None;
        }
    }
    numbers
}

/// Starts the Job's command through the piecework in `image`. `secret` names a Secret with the key
/// [`TRANSFER_VARIABLE`].
pub(crate) fn wrap(job: &mut Job, image: &str, secret: &str) {
    divide_into_batches(job);
    // The runner applies it to each item, and records the outcome.
    if let Some(seconds) = pod_spec_mut(job).active_deadline_seconds.take() {
        set_annotation(job, ITEM_TIMEOUT_ANNOTATION, seconds.to_string());
    }
    let interruption = build_interruption_rule(Some(main_container(job).name.clone()));
    let refusal = build_refusal_rule(job);
    // Only a Job whose items can safely restart has a failure policy. Others must not ignore an
    // interruption.
    if let Some(policy) = &mut job_spec_mut(job).pod_failure_policy {
        policy.rules.extend([interruption, refusal]);
    }
    let mut installer = build_installer(main_container(job), image);
    if needs_other_user(&installer, pod_spec(job)) {
        installer.security_context.get_or_insert_default().run_as_user = Some(INSTALLER_UID);
    }
    pod_spec_mut(job).init_containers.get_or_insert_default().push(installer);
    add_volume(job, INSTALLER, DIRECTORY);
    if uses_work_directory(job) {
        // The runner creates the directory itself, so that it belongs to the container's user.
        let (parent, _) = WORK_DIRECTORY.rsplit_once('/').unwrap_or_default();
        main_container_mut(job).working_dir = Some(parent.into());
        add_volume(job, WORK_VOLUME, parent);
    }
    let container = main_container_mut(job);
    container.command.get_or_insert_default().splice(..0, build_prefix());
    let key =
        SecretKeySelector { name: secret.into(), key: TRANSFER_VARIABLE.into(), optional: None };
    let source = EnvVarSource { secret_key_ref: Some(key), ..Default::default() };
    add_reference(container, TRANSFER_VARIABLE, source);
    for (name, path) in POD_VARIABLES {
        add_reference(container, name, select_field(path.into()));
    }
}

/// Makes each batch one completion.
fn divide_into_batches(job: &mut Job) {
    let size = find_batch_size(job);
    let Some(items) = ItemIndexes::from_job(job).filter(|items| size > 1 && items.len() > 1) else {
        return;
    };
    set_annotation(job, INDEXES_ANNOTATION, items.to_compact_string());
    let spec = job_spec_mut(job);
    spec.completions = Some(items.len().div_ceil(size).cast_signed());
    spec.max_failed_indexes = spec.max_failed_indexes.min(spec.completions);
}

/// Reverses [`wrap`] and [`insert_references`], if they were applied.
pub(crate) fn remove(job: &mut Job) {
    if !has_transfer(pod_spec(job)) {
        return;
    }
    if let Some(items) = ItemIndexes::from_job(job).filter(|_| find_batch_size(job) > 1) {
        let spec = job_spec_mut(job);
        spec.completions = Some(items.len().cast_signed());
        spec.max_failed_indexes = None;
    }
    if let Some(timeout) = find_annotated_timeout(&job.metadata).as_ref().map(Duration::as_secs) {
        pod_spec_mut(job).active_deadline_seconds = Some(timeout.cast_signed());
    }
    remove_annotations(job, &[BUCKET_ANNOTATION, ITEM_TIMEOUT_ANNOTATION]);
    let refusal = build_refusal_rule(job);
    // The rule of a stored Job may name no container.
    let rules = [Some(main_container(job).name.clone()), None].map(build_interruption_rule);
    if let Some(policy) = &mut job_spec_mut(job).pod_failure_policy {
        policy.rules.retain(|rule| !rules.contains(rule) && *rule != refusal);
    }
    if uses_work_directory(job) {
        main_container_mut(job).working_dir = Some(WORK_DIRECTORY.into());
    }
    let is_kept = |name: &str| name != INSTALLER && name != WORK_VOLUME;
    let pod = pod_spec_mut(job);
    retain(&mut pod.init_containers, |container| is_kept(&container.name));
    retain(&mut pod.volumes, |volume| is_kept(&volume.name));
    let container = main_container_mut(job);
    retain(&mut container.volume_mounts, |mount| is_kept(&mount.name));
    retain(&mut container.env, |variable| {
        variable.name != TRANSFER_VARIABLE
            && POD_VARIABLES.iter().all(|(name, _)| variable.name != *name)
    });
    for variable in container.env.iter_mut().flatten() {
        if let Some((_, placeholder)) = variable.value.as_deref().and_then(parse_reference) {
            variable.value = None;
            variable.value_from = Some(select_placeholder(placeholder));
        }
    }
    container.command = Some(find_command(container).to_vec());
}

/// Replaces the completion index of an attempt from a Pod of `job` with its item's index, if the
/// Job has a bucket. Returns `false` if the attempt is not that of one item.
pub(crate) fn identify_item(job: &Job, attempt: &mut Attempt) -> bool {
    if find_bucket(job).is_none() {
        return true;
    }
    let items = ItemIndexes::from_job(job).unwrap_or_default();
    attempt.index = attempt.index.and_then(|number| select_batch(&items, 1, number).next());
    find_batch_size(job) == 1 && attempt.container_role == ContainerRole::Main
}

/// Like [`identify_item`], but annotates a Pod. A Pod that runs a batch of items gets no index.
pub(crate) fn annotate_item(job: &Job, pod: &mut Pod) {
    let mut attempt = identify_pod(pod);
    if !identify_item(job, &mut attempt) {
        pod.annotations_mut().remove(COMPLETION_INDEX_ANNOTATION);
    } else if let Some(index) = attempt.index.filter(|_| find_bucket(job).is_some()) {
        pod.annotations_mut().insert(INDEX_ANNOTATION.into(), index.to_string());
    }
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

/// Returns whether `container` must not run as root, and leaves the choice of a user to its image.
fn needs_other_user(container: &Container, pod: &PodSpec) -> bool {
    let own = container.security_context.clone().unwrap_or_default();
    let shared = pod.security_context.clone().unwrap_or_default();
    own.run_as_non_root.or(shared.run_as_non_root) == Some(true)
        && own.run_as_user.or(shared.run_as_user).is_none()
}

/// Returns the rule by which an item that was stopped uses no retry, whoever deleted its Pod.
/// Without a name it would also match a sidecar, which is stopped after every item.
fn build_interruption_rule(container_name: Option<String>) -> PodFailurePolicyRule {
    let codes = PodFailurePolicyOnExitCodesRequirement {
        container_name,
        operator: "In".into(),
        values: vec![INTERRUPTED_EXIT_CODE.into()],
    };
    PodFailurePolicyRule {
        action: "Ignore".into(),
        on_exit_codes: Some(codes),
        on_pod_conditions: None,
    }
}

/// Returns the rule that stops the Job once the bucket refuses a Pod, as it would all others.
fn build_refusal_rule(job: &Job) -> PodFailurePolicyRule {
    let codes = PodFailurePolicyOnExitCodesRequirement {
        container_name: Some(main_container(job).name.clone()),
        operator: "In".into(),
        values: vec![REFUSED_EXIT_CODE.into()],
    };
    PodFailurePolicyRule {
        action: "FailJob".into(),
        on_exit_codes: Some(codes),
        on_pod_conditions: None,
    }
}

fn add_volume(job: &mut Job, name: &str, path: &str) {
    let volume =
        Volume { name: name.into(), empty_dir: Some(Default::default()), ..Volume::default() };
    pod_spec_mut(job).volumes.get_or_insert_default().push(volume);
    main_container_mut(job).volume_mounts.get_or_insert_default().push(build_mount(name, path));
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
    use crate::object::{fields::encode, requests::decode};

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
            "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": Placeholder::INPUT.field_path()}}}],
        });
        let spec = json!({
            "completionMode": "Indexed",
            "completions": 5,
            "podFailurePolicy": {"rules": []},
            "template": {"spec": {"activeDeadlineSeconds": 60, "containers": [container]}},
        });
        let annotations = json!({
            "piecework.dev/batch": "2",
            "piecework.dev/collect": r#"["out"]"#,
            INDEXES_ANNOTATION: "1-5",
        });
        let original: Job =
            decode(&json!({"metadata": {"annotations": annotations}, "spec": spec})).unwrap();
        let mut job = original.clone();
        assert_eq!(insert_references(&mut job), [1].into());
        wrap(&mut job, "piecework", "keys");
        assert_eq!(job_spec(&job).completions, Some(3));
        assert_eq!(pod_spec(&job).active_deadline_seconds, None);
        assert_eq!(find_secret(&job), Some("keys"));
        let pod = Value::from(encode(pod_spec(&job)).unwrap());
        let installer = &pod_spec(&job).init_containers.as_ref().unwrap()[0];
        assert_eq!(installer.security_context.as_ref().unwrap().run_as_user, Some(INSTALLER_UID));
        let violations = find_violations(Level::Restricted, &Value::Null, &pod);
        assert_eq!(format_violations(&violations), None);
        let mut stored = job.clone();
        let rule = &mut job_spec_mut(&mut stored).pod_failure_policy.as_mut().unwrap().rules[0];
        assert_eq!(rule.on_exit_codes.as_mut().unwrap().container_name.take().unwrap(), "main");
        for mut job in [job, stored] {
            remove(&mut job);
            assert_eq!(job, original);
        }
    }
}
