//! Generates commands, whose items are done once they are recorded (ADR 0065).

use serde_json::json;

use super::{PlannedJob, PodChange, TimelineAction, Workload, batches, plan_job_actions};
use crate::random::Random;

/// Above the numbers of all other generated Jobs.
const FIRST_JOB_NUMBER: u64 = 920;

/// Returns whether the seed has commands and a Job history. Changing the rule would invalidate
/// `seeds.txt`.
pub fn uses_commands(seed: u64) -> bool {
    matches!(seed % 20, 1 | 6 | 9 | 10 | 18)
}

impl Workload {
    /// Adds a command with batches and one without, if the seed [`uses_commands`].
    pub fn with_commands(mut self, seed: u64) -> Self {
        if !uses_commands(seed) {
            return self;
        }
        let mut random = Random::new(seed, "commands", 0);
        let mut actions = Vec::new();
        for (number, has_batches) in (FIRST_JOB_NUMBER..).zip([true, false]) {
            let job = convert(batches::generate_job(seed, number), has_batches, &mut random);
            plan_job_actions(&mut random, self.jobs.len(), &job, self.chaos_ms, &mut actions);
            self.jobs.push(job);
        }
        self.timeline.extend(actions.into_iter().filter(|(_, action)| !detaches_pods(action)));
        self.timeline.sort_by_key(|(time, _)| *time);
        self
    }
}

/// A detached Pod keeps reporting to its Job's history, while the Job runs its items again.
fn detaches_pods(action: &TimelineAction) -> bool {
    matches!(
        action,
        TimelineAction::DeleteJob(_, "Orphan")
            | TimelineAction::Pod { change: PodChange::RemoveOwner | PodChange::Relabel, .. }
    )
}

/// Turns a manifest with batches into a Job like those that `piecework run` builds from options.
fn convert(mut job: PlannedJob, has_batches: bool, random: &mut Random) -> PlannedJob {
    let mut annotations = json!({
        "piecework.dev/command": "true",
        "piecework.dev/fail-stopped-pods": "true",
        "piecework.dev/backoff-base": "500ms",
        "piecework.dev/backoff-cap": "5s",
    });
    let mut pod = job.manifest["spec"]["template"]["spec"].take();
    if let Some(fields) = pod.as_object_mut() {
        // The simulated runner has no timeout.
        fields.remove("activeDeadlineSeconds");
    }
    let mut spec = json!({"podReplacementPolicy": "Failed", "template": {"spec": pod}});
    if has_batches {
        annotations["piecework.dev/batch"] = json!(random.pick(&["2", "4", "auto"]));
    }
    if annotations["piecework.dev/batch"] == "auto" {
        // Its items then share their Pods.
        spec["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "node-1"});
    }
    if has_batches || random.chance(700) {
        spec["completionMode"] = json!("Indexed");
        spec["completions"] = json!(random.between(4, if has_batches { 8 } else { 5 }));
        spec["parallelism"] = json!(random.between(1, 3));
        spec["backoffLimitPerIndex"] = json!(random.between(0, 1));
    } else {
        spec["completions"] = json!(1);
        // Without retries, the output of all attempts would be printed live.
        spec["backoffLimit"] = json!(1);
    }
    job.manifest["spec"] = spec;
    job.manifest["metadata"]["annotations"] = annotations;
    job.manifest["metadata"]["labels"] = json!({"app.kubernetes.io/managed-by": "piecework"});
    job.script.run_times_ms = random.pick(&[vec![0, 200, 3000], vec![500, 10_000]]);
    job.script.ignores_sigterm = false;
    job
}
