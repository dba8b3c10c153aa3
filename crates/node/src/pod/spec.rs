//! Reads of the Pod object that the machine needs, with the API's defaults.
//!
//! In: a Pod. Out: plain values. Never: an observation of the machine.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, ContainerStatus, LifecycleHandler, Pod, PodSpec, PodStatus};
use piecework_api::defaults::TERMINATION_GRACE_PERIOD_SECONDS;
pub use piecework_api::pod::{has_ended, phase};
use piecework_api::time::whole_seconds;

/// When an ended container is run again (spec/jobs.md 9.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    Always,
    OnFailure,
    Never,
}

impl RestartPolicy {
    /// Empty means Always, as the API defaults a Pod's.
    fn parse(text: Option<&str>) -> Self {
        match text {
            Some("Never") => RestartPolicy::Never,
            Some("OnFailure") => RestartPolicy::OnFailure,
            _ => RestartPolicy::Always,
        }
    }

    /// Is a container run again that ended with this code?
    fn restarts(self, exit_code: i32) -> bool {
        match self {
            RestartPolicy::Always => true,
            RestartPolicy::OnFailure => exit_code != 0,
            RestartPolicy::Never => false,
        }
    }
}

/// What a container is for its Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Ends before the next one starts.
    Init,
    /// An init container with restartPolicy Always: starts in its turn, runs beside the app containers, ends after them.
    Sidecar,
    App,
    /// Added to the Pod while it runs, to look into it: runs once, decides nothing, and is stopped when the others have ended.
    Ephemeral,
}

/// When one container is run again: its own policy and rules, else the Pod's policy.
#[derive(Debug, Clone, Copy)]
pub struct Policy<'a> {
    policy: RestartPolicy,
    /// Exit code 0 is what the next container waits for, whatever the rules say.
    completes: bool,
    rules: &'a [ContainerRestartRule],
}

impl<'a> Policy<'a> {
    pub fn of(spec: &PodSpec, role: Role, container: &'a Container) -> Self {
        if role == Role::Ephemeral {
            return Policy { policy: RestartPolicy::Never, completes: false, rules: &[] };
        }
        let rules = container.restart_policy_rules.as_deref().unwrap_or_default();
        let policy = match (container.restart_policy.as_deref(), RestartPolicy::parse(spec.restart_policy.as_deref())) {
            (Some(own), _) if !own.is_empty() => RestartPolicy::parse(Some(own)),
            // They have to end, so Always means OnFailure for them.
            (_, RestartPolicy::Always) if role == Role::Init => RestartPolicy::OnFailure,
            (_, inherited) => inherited,
        };
        Policy { policy, completes: role == Role::Init, rules }
    }

    /// Is it run again after this exit code? Every rule action restarts it.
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

    /// Can there be a second run at all?
    pub fn ever_restarts(self) -> bool {
        self.policy != RestartPolicy::Never || !self.rules.is_empty()
    }

    /// Is it run again after the agent ended it because a probe failed? Then the code says nothing.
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

pub fn init_containers(spec: &PodSpec) -> &[Container] {
    spec.init_containers.as_deref().unwrap_or_default()
}

/// The role of an init container.
pub fn init_role(container: &Container) -> Role {
    if piecework_api::pod::is_sidecar(container) { Role::Sidecar } else { Role::Init }
}

/// Every container with its role, in the order of their starts.
pub fn roles(spec: &PodSpec) -> impl Iterator<Item = (Role, &Container)> {
    let init = init_containers(spec).iter().map(|container| (init_role(container), container));
    init.chain(spec.containers.iter().map(|container| (Role::App, container)))
}

pub fn post_start(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.post_start.as_ref()
}

pub fn pre_stop(container: &Container) -> Option<&LifecycleHandler> {
    container.lifecycle.as_ref()?.pre_stop.as_ref()
}

/// Init containers, then app containers.
pub fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    init_containers(spec).iter().chain(spec.containers.iter())
}

/// Containers that were added to the Pod while it runs, described as others are, with the one whose processes they see.
pub fn ephemeral_containers(spec: &PodSpec) -> impl Iterator<Item = (Container, Option<&str>)> {
    spec.ephemeral_containers.iter().flatten().map(|added| {
        // The API lets them have nothing else.
        let container = Container {
            name: added.name.clone(),
            image: added.image.clone(),
            image_pull_policy: added.image_pull_policy.clone(),
            command: added.command.clone(),
            args: added.args.clone(),
            working_dir: added.working_dir.clone(),
            env: added.env.clone(),
            env_from: added.env_from.clone(),
            volume_mounts: added.volume_mounts.clone(),
            security_context: added.security_context.clone(),
            stdin: added.stdin,
            stdin_once: added.stdin_once,
            tty: added.tty,
            termination_message_path: added.termination_message_path.clone(),
            termination_message_policy: added.termination_message_policy.clone(),
            ..Container::default()
        };
        (container, added.target_container_name.as_deref().filter(|target| !target.is_empty()))
    })
}

/// Whether the Pod has a container of that name, of whatever role.
pub fn has_container(pod: &Pod, name: &str) -> bool {
    let mut added = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    find_container(pod, name).is_some() || added.any(|container| container.name == name)
}

/// The statuses of all containers.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    lists.into_iter().flatten().flatten()
}

/// Of those that the Pod was made with; `ephemeral_containers` has the others.
pub fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    pod.spec.as_ref().and_then(|spec| all_containers(spec).find(|container| container.name == name))
}

/// Whether the registry is asked for the image of this container before each start.
pub fn always_pulls(spec: &PodSpec, name: &str) -> bool {
    let made_with = all_containers(spec).map(|container| (&container.name, &container.image_pull_policy));
    let added = spec.ephemeral_containers.iter().flatten().map(|container| (&container.name, &container.image_pull_policy));
    made_with.chain(added).any(|(known, policy)| known == name && policy.as_deref() == Some("Always"))
}

/// Containers for which the Pod names another image than before.
pub fn with_other_images(before: &Pod, now: &Pod) -> Vec<String> {
    let Some(spec) = now.spec.as_ref() else { return Vec::new() };
    let changed = |container: &&Container| find_container(before, &container.name).is_some_and(|known| known.image != container.image);
    all_containers(spec).filter(changed).map(|container| container.name.clone()).collect()
}

/// `name_namespace(uid)`, as messages name a Pod.
pub fn title(pod: &Pod) -> String {
    let [name, namespace, uid] =
        [&pod.metadata.name, &pod.metadata.namespace, &pod.metadata.uid].map(|text| text.as_deref().unwrap_or_default());
    format!("{name}_{namespace}({uid})")
}

/// An agent has taken it in.
pub fn has_begun(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

pub fn is_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// The Pod's own grace period, seconds.
pub fn own_grace_seconds(pod: &Pod) -> i64 {
    pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(TERMINATION_GRACE_PERIOD_SECONDS).max(0)
}

/// Time between the start of a termination and SIGKILL: what the DELETE said, else the Pod's own.
pub fn grace(pod: &Pod) -> SignedDuration {
    SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or_else(|| own_grace_seconds(pod)).max(0))
}

/// When the Pod's own `activeDeadlineSeconds`, counted from its start time, is over (spec/jobs.md 9.5).
pub fn deadline(pod: &Pod, accepted_at: Timestamp) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    start_time(pod, accepted_at).checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// `status.startTime`, or the time the agent accepted the Pod, in whole seconds as the API keeps it.
pub fn start_time(pod: &Pod, accepted_at: Timestamp) -> Timestamp {
    pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map_or_else(|| whole_seconds(accepted_at), |time| time.0)
}
