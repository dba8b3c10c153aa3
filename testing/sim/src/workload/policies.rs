//! Generates Jobs with deadlines, TTLs by outcome, OOM retries, webhooks and notices.

use serde_json::json;

use super::{PlannedJob, Workload, generators, plan_job_actions};
use crate::{host::MEMORY_HUNGRY_PREFIX, random::Random, webhooks::ALLOWED_PREFIX};

/// The last digits of the seeds that get such a Job. Other seeds are unaffected.
const SEED_ENDINGS: [u64; 2] = [0, 8];
/// Distinct from the numbers of all other generated Jobs.
const JOB_NUMBER: u64 = 900;

impl Workload {
    /// Adds a Job with policies to one seed in five.
    pub fn with_policies(mut self, seed: u64) -> Self {
        if SEED_ENDINGS.contains(&(seed % 10)) {
            let mut random = Random::new(seed, "policies", 0);
            let job = generate_job(seed, &mut random);
            plan_job_actions(&mut random, self.jobs.len(), &job, self.chaos_ms, &mut self.timeline);
            self.jobs.push(job);
            self.timeline.sort_by_key(|(time, _)| *time);
        }
        self
    }
}

fn generate_job(seed: u64, random: &mut Random) -> PlannedJob {
    let mut job = generators::generate_job(seed, JOB_NUMBER);
    let mut annotations = job.manifest["metadata"]["annotations"].take();
    let has_failure_policy = job.manifest["spec"]["podFailurePolicy"].is_object();
    let pod = &mut job.manifest["spec"]["template"]["spec"];
    if pod["restartPolicy"] == "Never" && random.chance(700) {
        job.container = format!("{MEMORY_HUNGRY_PREFIX}{JOB_NUMBER}");
        pod["containers"][0]["name"] = json!(job.container);
        pod["containers"][0]["resources"] = json!({"limits": {"memory": "8Mi"}});
        annotations["piecework.dev/oom-memory-cap"] = json!(random.pick(&["12Mi", "40Mi"]));
        // A failure policy may ignore every OOM kill, so some Pods must succeed.
        job.script.failures_per_thousand = if has_failure_policy { 500 } else { 800 };
    }
    if random.chance(400) {
        annotations["piecework.dev/start-deadline"] = json!(random.pick(&["2s", "30s"]));
        // Only the deadline ends these Jobs.
        match random.between(0, 3) {
            0 => pod["nodeSelector"] = json!({"missing": "label"}),
            1 => pod["serviceAccountName"] = json!("missing"),
            _ => {}
        }
    }
    for (name, values) in [
        ("run-deadline", ["2s", "30s"]),
        ("ttl-after-success", ["0s", "15s"]),
        ("ttl-after-failure", ["0s", "25s"]),
    ] {
        if random.chance(400) {
            annotations[format!("piecework.dev/{name}")] = json!(random.pick(&values));
        }
    }
    if random.chance(700) {
        let prefix = if random.chance(850) { ALLOWED_PREFIX } else { "https://other.example/" };
        let failures = random.between(0, 3);
        annotations["piecework.dev/webhook-url"] = json!(format!("{prefix}{failures}"));
    }
    if Random::new(seed, "notice", 0).chance(800) {
        let notice = json!({
            "command": "mail", "directory": "/", "node": "node-1", "uid": 0, "gid": 0, "umask": 0,
        });
        annotations["piecework.dev/on-failure"] = json!(notice.to_string());
    }
    job.manifest["metadata"]["annotations"] = annotations;
    job
}
