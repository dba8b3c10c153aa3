//! What users, faults and administrators do, and when.
//!
//! In: the seed. Out: Jobs and CronJobs, and a timeline of actions. Never: a Job that could not end once faults have ended (see `heal` of
//! the simulation).

mod generators;

use serde_json::{Value, json};

use crate::{cluster::Component, host::Script, random::Random};

/// Time in which users and faults act, in milliseconds.
const CHAOS_MILLISECONDS: (u64, u64) = (15_000, 90_000);
/// The same where nodes are lost, which takes longer to be noticed.
const CHAOS_WITH_LOSS_MILLISECONDS: (u64, u64) = (100_000, 420_000);

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    CreateJob(usize),
    CreateCronJob(usize),
    /// With propagation policy.
    DeleteJob(usize, &'static str),
    /// A merge patch of the Job's spec.
    ChangeJob(usize, Value),
    /// What happens to a Pod of the Job, chosen by the number.
    Pod {
        job: usize,
        choice: u64,
        change: PodChange,
    },
    Crash(Component),
    /// Whatever is down comes back.
    Restart(Component),
    /// The component neither hears nor is heard.
    CutOff(Component),
    Reconnect(Component),
    /// The machine of this node.
    ResetMachine(usize),
    /// Seconds; back when negative.
    Leap(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodChange {
    /// With a grace period or the Pod's own.
    Delete(Option<u64>),
    /// Condition DisruptionTarget, then a deletion, as an eviction does.
    Disrupt,
    /// Its controller reference is taken away.
    TakeOwner,
    /// The labels by which the Job selects it are taken away.
    Relabel,
}

pub struct PlannedJob {
    pub name: String,
    pub manifest: Value,
    pub container: String,
    pub script: Script,
}

impl PlannedJob {
    /// Its containers would be started for ever if its Job did not put an end to it.
    fn endless(&self) -> bool {
        self.script.failing == 1000 && self.manifest["spec"]["template"]["spec"]["restartPolicy"] == "OnFailure"
    }

    /// Its failure policy may ignore the end of every Pod: each runs into its own deadline, and is killed. Only a deadline of the Job ends
    /// that.
    pub fn forgives_for_ever(&self) -> bool {
        let spec = &self.manifest["spec"];
        let ignores = |rule: &Value| rule["action"] == "Ignore";
        !spec["template"]["spec"]["activeDeadlineSeconds"].is_null()
            && spec["podFailurePolicy"]["rules"].as_array().is_some_and(|rules| rules.iter().any(ignores))
    }

    fn elastic(&self) -> bool {
        let spec = &self.manifest["spec"];
        spec["completionMode"] == "Indexed" && spec["completions"] == spec["parallelism"]
    }
}

pub struct PlannedCronJob {
    pub name: String,
    pub manifest: Value,
    pub container: String,
    pub script: Script,
}

pub struct Workload {
    pub jobs: Vec<PlannedJob>,
    pub cron_jobs: Vec<PlannedCronJob>,
    /// Milliseconds since the start, and what is done; in order.
    pub timeline: Vec<(u64, Action)>,
    pub chaos: u64,
}

impl Workload {
    pub fn new(seed: u64, nodes: usize, controllers: usize) -> Self {
        let mut random = Random::of(seed, "workload", 0);
        let (shortest, longest) = if nodes > 1 { CHAOS_WITH_LOSS_MILLISECONDS } else { CHAOS_MILLISECONDS };
        let chaos = random.between(shortest, longest);
        let jobs: Vec<PlannedJob> = (0..random.between(1, 4)).map(|number| generators::job(seed, number)).collect();
        let cron_jobs: Vec<PlannedCronJob> = (0..random.pick(&[0, 0, 0, 1])).map(|number| generators::cron_job(seed, number)).collect();
        let mut timeline = Vec::new();
        for (index, job) in jobs.iter().enumerate() {
            life(&mut random, index, job, chaos, &mut timeline);
        }
        for index in 0..cron_jobs.len() {
            timeline.push((random.between(0, chaos / 2), Action::CreateCronJob(index)));
        }
        trouble(seed, chaos, nodes, controllers, &mut timeline);
        timeline.sort_by_key(|(at, _)| *at);
        Workload { jobs, cron_jobs, timeline, chaos }
    }
}

/// One Job: created, changed, perhaps deleted, its Pods meddled with.
fn life(random: &mut Random, index: usize, job: &PlannedJob, chaos: u64, timeline: &mut Vec<(u64, Action)>) {
    let created = random.between(0, chaos / 2);
    timeline.push((created, Action::CreateJob(index)));
    let later = |random: &mut Random| random.between(created, chaos);
    if random.chance(250) {
        let at = later(random);
        // Orphans that always fail and restart would keep their place on the node for ever.
        let policy = random.pick(if job.endless() { &["Background", "Foreground"][..] } else { &["Background", "Foreground", "Orphan"] });
        timeline.push((at, Action::DeleteJob(index, policy)));
        if random.chance(500) {
            // The name is used again, while the old one may still be on its way out. A manual selector finds the orphans.
            timeline.push((random.between(at, chaos), Action::CreateJob(index)));
        }
    }
    let mut change = |random: &mut Random, spec: Value| timeline.push((later(random), Action::ChangeJob(index, spec)));
    for _ in 0..random.pick(&[0, 0, 1, 3]) {
        let number = random.between(0, 5);
        change(random, if job.elastic() { json!({"parallelism": number, "completions": number}) } else { json!({"parallelism": number}) });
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
        let (deadline, limit) = (random.pick(&[None, Some(1), Some(90)]), random.between(0, 4));
        change(random, json!({"activeDeadlineSeconds": deadline, "backoffLimit": limit}));
    }
    let mut meddle =
        |random: &mut Random, change: PodChange| timeline.push((later(random), Action::Pod { job: index, choice: random.next(), change }));
    for _ in 0..random.pick(&[0, 0, 1, 3]) {
        let grace = random.pick(&[None, Some(0), Some(1)]);
        meddle(random, PodChange::Delete(grace));
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2]) {
        meddle(random, PodChange::Disrupt);
    }
    // Nobody ends the containers of a Pod that is left alone; what restarts for ever would keep its place on the node.
    if random.chance(100) && !job.endless() {
        meddle(random, PodChange::TakeOwner);
    }
    if random.chance(60) && !job.endless() {
        meddle(random, PodChange::Relabel);
    }
}

/// Crashes, cut lines, machines that are reset, clocks that jump.
fn trouble(seed: u64, chaos: u64, nodes: usize, controllers: usize, timeline: &mut Vec<(u64, Action)>) {
    let mut random = Random::of(seed, "crashes", 0);
    let mut components = vec![Component::Server];
    components.extend((0..controllers).map(Component::Controllers));
    components.extend((0..nodes).map(Component::Agent));
    for component in components {
        for _ in 0..random.pick(&[0, 0, 1, 2, 4]) {
            let at = random.between(0, chaos);
            timeline.push((at, Action::Crash(component)));
            timeline.push((at + random.pick(&[10, 500, 3000, 30_000]), Action::Restart(component)));
        }
        if component != Component::Server && random.chance(150) {
            let at = random.between(0, chaos);
            timeline.push((at, Action::CutOff(component)));
            timeline.push((at + random.pick(&[100, 4000, 12_000, 60_000]), Action::Reconnect(component)));
        }
    }
    for node in 0..nodes {
        // Lost for long: by a crash, or because its line is cut; its machine goes on, or loses all containers meanwhile.
        if nodes > 1 && random.chance(400) {
            let at = random.between(0, chaos / 2);
            let back = at + random.between(40_000, 400_000);
            let node_ = Component::Agent(node);
            let (lost, returned) =
                random.pick(&[(Action::Crash(node_), Action::Restart(node_)), (Action::CutOff(node_), Action::Reconnect(node_))]);
            timeline.push((at, lost));
            timeline.push((back, returned));
            if random.chance(400) {
                timeline.push((random.between(at, back), Action::ResetMachine(node)));
            }
        }
        if random.chance(100) {
            timeline.push((random.between(0, chaos), Action::ResetMachine(node)));
        }
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2]) {
        let seconds = i64::try_from(random.between(1, 120)).unwrap_or(1);
        timeline.push((random.between(0, chaos), Action::Leap(if random.chance(250) { -seconds } else { seconds })));
    }
}
