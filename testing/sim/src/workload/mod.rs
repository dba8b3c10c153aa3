//! Generates a seed's Jobs, CronJobs and timeline of user actions and faults. Every Job can finish
//! once the simulation has healed the cluster.

mod batches;
mod commands;
mod extensions;
mod generators;
mod policies;
mod services;
mod sharing;

pub use batches::FIRST_BATCH_SEED;
pub use commands::uses_commands;
pub use extensions::uses_extensions;
use serde_json::{Value, json};
pub use services::{ServiceAction, uses_services};
pub use sharing::uses_sharing;

use crate::{cluster::Component, host::ContainerScript, random::Random};

/// The range of the chaos phase's duration, in milliseconds.
const CHAOS_MILLISECONDS: (u64, u64) = (15_000, 90_000);
/// The longer range for runs with node loss, which takes time to detect.
const CHAOS_WITH_LOSS_MILLISECONDS: (u64, u64) = (100_000, 420_000);

/// A user action or a cluster-level fault. Jobs and CronJobs are identified by their index in the
/// [`Workload`].
#[derive(Debug, Clone, PartialEq)]
pub enum TimelineAction {
    CreateJob(usize),
    CreateCronJob(usize),
    /// Creates an input ConfigMap.
    CreateConfigMap(Value),
    CancelJob(usize),
    /// Deletes a Job with the given propagation policy.
    DeleteJob(usize, &'static str),
    /// A merge patch of the Job's spec.
    PatchJob(usize, Value),
    /// Changes the Job's Pod that `choice` selects.
    Pod {
        job: usize,
        choice: u64,
        change: PodChange,
    },
    Service(ServiceAction),
    Crash(Component),
    /// Starts the component if it is down.
    Restart(Component),
    /// Disconnects the component from the network.
    Partition(Component),
    Reconnect(Component),
    /// Resets the host of the given node.
    ResetHost(usize),
    /// Moves the clock by this many seconds, backward if negative.
    ClockJump(i64),
}

/// A user's change to one Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodChange {
    /// Deletes the Pod, optionally overriding its grace period.
    Delete(Option<u64>),
    /// Adds the DisruptionTarget condition and deletes the Pod, like an eviction.
    Disrupt,
    /// Removes the controller reference.
    RemoveOwner,
    /// Removes the labels that the Job selects.
    Relabel,
}

/// A generated Job and the script of its container.
pub struct PlannedJob {
    pub name: String,
    pub manifest: Value,
    /// The container name, which selects the script on each host.
    pub container: String,
    pub script: ContainerScript,
}

impl PlannedJob {
    /// Returns whether the containers would restart forever unless the Job stopped them.
    fn restarts_forever(&self) -> bool {
        self.script.failures_per_thousand == 1000
            && self.manifest["spec"]["template"]["spec"]["restartPolicy"] == "OnFailure"
    }

    /// Returns whether the failure policy may ignore every Pod, each killed by its own deadline.
    /// Only a Job deadline ends that cycle.
    pub fn may_retry_forever(&self) -> bool {
        let spec = &self.manifest["spec"];
        let ignores = |rule: &Value| rule["action"] == "Ignore";
        !spec["template"]["spec"]["activeDeadlineSeconds"].is_null()
            && spec["podFailurePolicy"]["rules"]
                .as_array()
                .is_some_and(|rules| rules.iter().any(ignores))
    }

    fn is_elastic(&self) -> bool {
        let spec = &self.manifest["spec"];
        spec["completionMode"] == "Indexed" && spec["completions"] == spec["parallelism"]
    }
}

/// A generated CronJob and the script of its container.
pub struct PlannedCronJob {
    pub name: String,
    pub manifest: Value,
    /// The container name, which selects the script on each host.
    pub container: String,
    pub script: ContainerScript,
}

/// The objects and actions generated from one seed.
pub struct Workload {
    /// The namespaces besides `default`, with their share weights.
    pub namespaces: Vec<(&'static str, f64)>,
    pub jobs: Vec<PlannedJob>,
    pub cron_jobs: Vec<PlannedCronJob>,
    /// Actions sorted by their time in milliseconds since the start.
    pub timeline: Vec<(u64, TimelineAction)>,
    /// The duration of the phase in which faults are injected.
    pub chaos_ms: u64,
}

impl Workload {
    /// Generates the workload of `seed` for the given numbers of nodes and controller instances.
    pub fn new(seed: u64, nodes: usize, controllers: usize) -> Self {
        let mut random = Random::new(seed, "workload", 0);
        let (shortest, longest) =
            if nodes > 1 { CHAOS_WITH_LOSS_MILLISECONDS } else { CHAOS_MILLISECONDS };
        let chaos_ms = random.between(shortest, longest);
        let generate_job =
            if seed >= FIRST_BATCH_SEED { batches::generate_job } else { generators::generate_job };
        let mut jobs: Vec<PlannedJob> =
            (0..random.between(1, 4)).map(|number| generate_job(seed, number)).collect();
        let cron_jobs: Vec<PlannedCronJob> = (0..random.pick(&[0, 0, 0, 1]))
            .map(|number| generators::generate_cron_job(seed, number))
            .collect();
        let mut timeline = Vec::new();
        if uses_extensions(seed) {
            extensions::extend_jobs(seed, &mut jobs, chaos_ms, &mut timeline);
        }
        for (index, job) in jobs.iter().enumerate() {
            plan_job_actions(&mut random, index, job, chaos_ms, &mut timeline);
        }
        for index in 0..cron_jobs.len() {
            timeline.push((random.between(0, chaos_ms / 2), TimelineAction::CreateCronJob(index)));
        }
        plan_faults(seed, chaos_ms, nodes, controllers, &mut timeline);
        timeline.sort_by_key(|(time, _)| *time);
        Workload { namespaces: Vec::new(), jobs, cron_jobs, timeline, chaos_ms }
    }
}

/// Plans the creation, updates and possible deletion of one Job, and changes to its Pods.
fn plan_job_actions(
    random: &mut Random,
    index: usize,
    job: &PlannedJob,
    chaos_ms: u64,
    timeline: &mut Vec<(u64, TimelineAction)>,
) {
    let created = random.between(0, chaos_ms / 2);
    timeline.push((created, TimelineAction::CreateJob(index)));
    let pick_later_time = |random: &mut Random| random.between(created, chaos_ms);
    if random.chance(250) {
        let time = pick_later_time(random);
        // Orphans that restart forever would never free their node capacity.
        let policy = random.pick(if job.restarts_forever() {
            &["Background", "Foreground"][..]
        } else {
            &["Background", "Foreground", "Orphan"]
        });
        timeline.push((time, TimelineAction::DeleteJob(index, policy)));
        if random.chance(500) {
            // Reuse the name while the old Job may still be terminating. A manual selector adopts
            // the orphans.
            timeline.push((random.between(time, chaos_ms), TimelineAction::CreateJob(index)));
        }
    }
    let mut change = |random: &mut Random, spec: Value| {
        timeline.push((pick_later_time(random), TimelineAction::PatchJob(index, spec)))
    };
    for _ in 0..random.pick(&[0, 0, 1, 3]) {
        let number = random.between(0, 5);
        change(
            random,
            if job.is_elastic() {
                json!({"parallelism": number, "completions": number})
            } else {
                json!({"parallelism": number})
            },
        );
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2, 4]) {
        let suspend = random.chance(600);
        change(random, json!({ "suspend": suspend }));
    }
    if random.chance(100) {
        let seconds = random.pick(&[None, Some(0), Some(3), Some(40)]);
        change(random, json!({ "ttlSecondsAfterFinished": seconds }));
    }
    if random.chance(50) {
        let deadline = random.pick(&[None, Some(1), Some(90)]);
        let limit = random.between(0, 4);
        change(random, json!({"activeDeadlineSeconds": deadline, "backoffLimit": limit}));
    }
    let mut change_pod = |random: &mut Random, change: PodChange| {
        timeline.push((
            pick_later_time(random),
            TimelineAction::Pod { job: index, choice: random.next(), change },
        ))
    };
    for _ in 0..random.pick(&[0, 0, 1, 3]) {
        let grace = random.pick(&[None, Some(0), Some(1)]);
        change_pod(random, PodChange::Delete(grace));
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2]) {
        change_pod(random, PodChange::Disrupt);
    }
    // Nothing stops a detached Pod, so one that restarts forever would never free its node
    // capacity.
    if random.chance(100) && !job.restarts_forever() {
        change_pod(random, PodChange::RemoveOwner);
    }
    if random.chance(60) && !job.restarts_forever() {
        change_pod(random, PodChange::Relabel);
    }
}

/// Plans crashes, partitions, host resets and clock jumps.
fn plan_faults(
    seed: u64,
    chaos_ms: u64,
    nodes: usize,
    controllers: usize,
    timeline: &mut Vec<(u64, TimelineAction)>,
) {
    let mut random = Random::new(seed, "crashes", 0);
    let mut components = vec![Component::Server];
    components.extend((0..controllers).map(Component::Controllers));
    components.extend((0..nodes).map(Component::Agent));
    for component in components {
        for _ in 0..random.pick(&[0, 0, 1, 2, 4]) {
            let time = random.between(0, chaos_ms);
            timeline.push((time, TimelineAction::Crash(component)));
            timeline.push((
                time + random.pick(&[10, 500, 3000, 30_000]),
                TimelineAction::Restart(component),
            ));
        }
        if component != Component::Server && random.chance(150) {
            let time = random.between(0, chaos_ms);
            timeline.push((time, TimelineAction::Partition(component)));
            timeline.push((
                time + random.pick(&[100, 4000, 12_000, 60_000]),
                TimelineAction::Reconnect(component),
            ));
        }
    }
    for node in 0..nodes {
        // A long node outage, caused by a crash or a partition. The host may also be reset during
        // it.
        if nodes > 1 && random.chance(400) {
            let time = random.between(0, chaos_ms / 2);
            let recovery_time = time + random.between(40_000, 400_000);
            let agent = Component::Agent(node);
            let (failure, recovery) = random.pick(&[
                (TimelineAction::Crash(agent), TimelineAction::Restart(agent)),
                (TimelineAction::Partition(agent), TimelineAction::Reconnect(agent)),
            ]);
            timeline.push((time, failure));
            timeline.push((recovery_time, recovery));
            if random.chance(400) {
                timeline
                    .push((random.between(time, recovery_time), TimelineAction::ResetHost(node)));
            }
        }
        if random.chance(100) {
            timeline.push((random.between(0, chaos_ms), TimelineAction::ResetHost(node)));
        }
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2]) {
        let seconds = i64::try_from(random.between(1, 120)).unwrap_or(1);
        timeline.push((
            random.between(0, chaos_ms),
            TimelineAction::ClockJump(if random.chance(250) { -seconds } else { seconds }),
        ));
    }
}
