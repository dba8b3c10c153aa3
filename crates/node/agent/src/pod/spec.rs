//! Accessors for the Pod fields that the state machine needs, with API defaults applied.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    Container, ContainerRestartRule, ContainerStatus, LifecycleHandler, Pod, PodSpec, PodStatus,
};
pub use piecework_api::pod::{has_terminated, phase};
use piecework_api::{defaults::TERMINATION_GRACE_PERIOD_SECONDS, time::truncate_to_seconds};
use piecework_batch_api::{
    attempts::{self, find_main_container, needs_record},
    extensions::TIMEOUT_EXCLUDES_STARTUP_ANNOTATION,
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION, stores_files},
    host_process::is_host_process,
    team::{ACCOUNT_ANNOTATION, AccountId},
};

/// A `restartPolicy` value (spec/jobs.md 9.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

impl RestartPolicy {
    /// Parses a policy, defaulting to Always as the API does.
    fn parse(text: Option<&str>) -> Self {
        match text {
            Some("Never") => RestartPolicy::Never,
            Some("OnFailure") => RestartPolicy::OnFailure,
            _ => RestartPolicy::Always,
        }
    }

    /// Returns `true` if a container restarts after this exit code.
    fn restarts(self, exit_code: i32) -> bool {
        match self {
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure => exit_code != 0,
            RestartPolicy::Never => false,
        }
    }
}

/// A container's role in its Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Runs to completion before the next container starts.
    Init,
    /// An init container with `restartPolicy: Always`. It starts in init order, runs alongside the
    /// app containers and stops after them.
    Sidecar,
    App,
    /// A debug container added to a running Pod. It runs once, does not affect the outcome, and is
    /// stopped when the others finish.
    Ephemeral,
}

/// A container's effective restart policy and rules.
#[derive(Debug, Clone, Copy)]
pub struct EffectiveRestartPolicy<'a> {
    policy: RestartPolicy,
    /// Exit code 0 is final regardless of the rules, as for init containers.
    completes: bool,
    rules: &'a [ContainerRestartRule],
}

impl<'a> EffectiveRestartPolicy<'a> {
    /// Resolves the container's policy, falling back to the Pod's.
    pub fn new(spec: &PodSpec, role: Role, container: &'a Container) -> Self {
        if role == Role::Ephemeral {
            return EffectiveRestartPolicy {
                policy: RestartPolicy::Never,
                completes: false,
                rules: &[],
            };
        }
        let rules = container.restart_policy_rules.as_deref().unwrap_or_default();
        let policy = match (
            container.restart_policy.as_deref(),
            RestartPolicy::parse(spec.restart_policy.as_deref()),
        ) {
            (Some(explicit), _) if !explicit.is_empty() => RestartPolicy::parse(Some(explicit)),
            // Init containers must finish, so Always means OnFailure.
            (_, RestartPolicy::Always) if role == Role::Init => RestartPolicy::OnFailure,
            (_, inherited) => inherited,
        };
        EffectiveRestartPolicy { policy, completes: role == Role::Init, rules }
    }

    /// Returns `true` if the container restarts after this exit code. Every rule action implies a
    /// restart.
    pub fn restarts(self, exit_code: i32) -> bool {
        if self.completes && exit_code == 0 {
            return false;
        }
        self.rules.iter().any(|rule| matches(rule, exit_code)) || self.policy.restarts(exit_code)
    }

    /// Whether this exit code restarts all containers of the Pod. The first matching rule decides.
    pub fn restarts_all(self, exit_code: i32) -> bool {
        let rule = self.rules.iter().find(|rule| matches(rule, exit_code));
        self.restarts(exit_code) && rule.is_some_and(|rule| rule.action == "RestartAllContainers")
    }

    /// Returns `true` if any exit code can cause a restart.
    pub fn ever_restarts(self) -> bool {
        self.policy != RestartPolicy::Never || !self.rules.is_empty()
    }

    /// Returns `true` if the container restarts after being killed for a failed probe, where even
    /// exit code 0 is not a success.
    pub fn restarts_killed(self, exit_code: i32) -> bool {
        self.policy != RestartPolicy::Never || self.restarts(exit_code)
    }
}

fn matches(rule: &ContainerRestartRule, exit_code: i32) -> bool {
    let Some(codes) = &rule.exit_codes else { return false };
    let listed = codes.values.iter().flatten().any(|value| *value == exit_code);
    match codes.operator.as_str() {
        "In" => listed,
        "NotIn" => !listed,
        _ => false,
    }
}

/// Returns the init containers, including sidecars.
pub fn init_containers(spec: &PodSpec) -> &[Container] {
    spec.init_containers.as_deref().unwrap_or_default()
}

/// The role of an init container.
pub fn init_role(container: &Container) -> Role {
    if piecework_api::pod::is_sidecar(container) { Role::Sidecar } else { Role::Init }
}

/// Returns every container with its role, in start order.
pub fn containers_with_roles(spec: &PodSpec) -> impl Iterator<Item = (Role, &Container)> {
    let init = init_containers(spec).iter().map(|container| (init_role(container), container));
    init.chain(spec.containers.iter().map(|container| (Role::App, container)))
}

/// Returns the container's `postStart` hook, if any.
pub fn post_start(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.post_start.as_ref()
}

/// Returns the container's `preStop` hook, if any.
pub fn pre_stop(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.pre_stop.as_ref()
}

/// Init containers, then app containers.
pub fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    init_containers(spec).iter().chain(spec.containers.iter())
}

/// Returns the ephemeral containers as regular `Container`s, each with its `targetContainerName`.
pub fn ephemeral_containers(spec: &PodSpec) -> impl Iterator<Item = (Container, Option<&str>)> {
    spec.ephemeral_containers.iter().flatten().map(|ephemeral| {
        // The API forbids the remaining fields on ephemeral containers.
        let container = Container {
            name: ephemeral.name.clone(),
            image: ephemeral.image.clone(),
            image_pull_policy: ephemeral.image_pull_policy.clone(),
            command: ephemeral.command.clone(),
            args: ephemeral.args.clone(),
            working_dir: ephemeral.working_dir.clone(),
            env: ephemeral.env.clone(),
            env_from: ephemeral.env_from.clone(),
            volume_mounts: ephemeral.volume_mounts.clone(),
            security_context: ephemeral.security_context.clone(),
            stdin: ephemeral.stdin,
            stdin_once: ephemeral.stdin_once,
            tty: ephemeral.tty,
            termination_message_path: ephemeral.termination_message_path.clone(),
            termination_message_policy: ephemeral.termination_message_policy.clone(),
            ..Container::default()
        };
        (container, ephemeral.target_container_name.as_deref().filter(|target| !target.is_empty()))
    })
}

/// Returns `true` if the Pod has an init, app or ephemeral container with this name.
pub fn has_container(pod: &Pod, name: &str) -> bool {
    let mut ephemeral = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    find_container(pod, name).is_some() || ephemeral.any(|container| container.name == name)
}

/// The statuses of all containers.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.init_container_statuses,
        &status.container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten()
}

/// Finds an init or app container. See [`ephemeral_containers`] for the rest.
pub fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    pod.spec.as_ref().and_then(|spec| all_containers(spec).find(|container| container.name == name))
}

/// Returns `true` if the container's `imagePullPolicy` is Always.
pub fn always_pulls(spec: &PodSpec, name: &str) -> bool {
    let regular =
        all_containers(spec).map(|container| (&container.name, &container.image_pull_policy));
    let ephemeral = spec
        .ephemeral_containers
        .iter()
        .flatten()
        .map(|container| (&container.name, &container.image_pull_policy));
    regular
        .chain(ephemeral)
        .any(|(other, policy)| other == name && policy.as_deref() == Some("Always"))
}

/// Returns the names of containers whose image differs between two versions of a Pod.
pub fn find_changed_images(before: &Pod, after: &Pod) -> Vec<String> {
    let Some(spec) = after.spec.as_ref() else { return Vec::new() };
    let changed = |container: &&Container| {
        find_container(before, &container.name).is_some_and(|other| other.image != container.image)
    };
    all_containers(spec).filter(changed).map(|container| container.name.clone()).collect()
}

/// Formats the Pod as `name_namespace(uid)` for messages.
pub fn display_name(pod: &Pod) -> String {
    let [name, namespace, uid] = [&pod.metadata.name, &pod.metadata.namespace, &pod.metadata.uid]
        .map(|text| text.as_deref().unwrap_or_default());
    format!("{name}_{namespace}({uid})")
}

/// Returns `true` if an agent has set `status.startTime`.
pub fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

/// Returns `true` if the Pod has a deletion timestamp.
pub fn is_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns `terminationGracePeriodSeconds` or its default.
pub fn termination_grace_seconds(pod: &Pod) -> i64 {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.termination_grace_period_seconds)
        .unwrap_or(TERMINATION_GRACE_PERIOD_SECONDS)
        .max(0)
}

/// Returns the grace period from the DELETE request, falling back to the Pod's own.
pub fn grace_period(pod: &Pod) -> SignedDuration {
    SignedDuration::from_secs(
        pod.metadata
            .deletion_grace_period_seconds
            .unwrap_or_else(|| termination_grace_seconds(pod))
            .max(0),
    )
}

/// Returns whether an annotation of the Pod is `true`.
pub fn has_flag(pod: &Pod, annotation: &str) -> bool {
    find_annotation(pod, annotation) == Some("true")
}

/// Returns whether the Pod belongs to a team member. The agent's cache drops this for finished
/// Pods.
pub fn belongs_to_member(pod: &Pod) -> bool {
    find_annotation(pod, ACCOUNT_ANNOTATION).is_some()
}

/// Returns the value of one of the Pod's annotations.
pub fn find_annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    Some(pod.metadata.annotations.as_ref()?.get(name)?)
}

/// Returns whether the container follows the rules of a shell (ADR 0054).
pub fn is_command(pod: &Pod, container: &Container) -> bool {
    is_host_process(container)
        || (attempts::is_command(&pod.metadata)
            && find_main_container(pod).is_some_and(|main| main.name == container.name))
}

/// Returns the UID of the team member to whom the Pod belongs.
pub fn find_member(pod: &Pod) -> Option<u32> {
    Some(find_annotation(pod, ACCOUNT_ANNOTATION)?.parse::<AccountId>().ok()?.uid)
}

/// Returns whether the items of the container `name` have working directories of their own.
pub fn has_work_directory(pod: &Pod, name: &str) -> bool {
    find_main_container(pod).is_some_and(|main| main.name == name)
        && [UPLOAD_ANNOTATION, COLLECT_ANNOTATION]
            .iter()
            .any(|key| find_annotation(pod, key).is_some())
}

/// Returns whether files are collected from the container `name`.
pub fn collects_files(pod: &Pod, name: &str) -> bool {
    stores_files(|key| find_annotation(pod, key)) && has_work_directory(pod, name)
}

/// Returns `activeDeadlineSeconds` if the runner applies it, to exclude waits and transfers.
pub fn find_runner_timeout(pod: &Pod) -> Option<i64> {
    let spec = pod.spec.as_ref()?;
    let applies = has_flag(pod, TIMEOUT_EXCLUDES_STARTUP_ANNOTATION)
        && (is_timed_by_runner(pod) || has_work_directory(pod, &find_main_container(pod)?.name));
    spec.active_deadline_seconds.filter(|_| applies)
}

/// Returns whether the Pod has nothing to time but a command, whose result can wait for any time.
pub fn is_timed_by_runner(pod: &Pod) -> bool {
    needs_record(pod) && pod.spec.iter().flat_map(containers_with_roles).count() == 1
}

/// `status.startTime`, or the time the agent accepted the Pod, in whole seconds as the API keeps
/// it.
pub fn start_time(pod: &Pod, accepted_at: Timestamp) -> Timestamp {
    pod.status
        .as_ref()
        .and_then(|status| status.start_time.as_ref())
        .map_or_else(|| truncate_to_seconds(accepted_at), |time| time.0)
}
