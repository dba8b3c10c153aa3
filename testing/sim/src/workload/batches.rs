//! Generates Jobs whose Pods run batches of items (ADR 0050).

use serde_json::json;

use super::{PlannedJob, generators};
use crate::random::Random;

/// This seed and all later ones have Jobs with batches.
pub const FIRST_BATCH_SEED: u64 = 10_000_000_000;

/// Generates the Job with the given number for `seed`. Its script applies to each item.
pub fn generate_job(seed: u64, number: u64) -> PlannedJob {
    let mut random = Random::new(seed, "batches", number);
    let mut job = generators::generate_job(seed, number);
    job.manifest["metadata"]["annotations"] = json!({
        "piecework.dev/batch": random.pick(&["2", "4", "10", "auto", "auto", "auto"]),
        "piecework.dev/backoff-base": "500ms",
        "piecework.dev/backoff-cap": "5s",
    });
    let spec = &mut job.manifest["spec"];
    if let Some(fields) = spec.as_object_mut() {
        for name in ["backoffLimit", "managedBy", "manualSelector", "podFailurePolicy", "selector"]
        {
            fields.remove(name);
        }
    }
    spec["completionMode"] = json!("Indexed");
    spec["completions"] = json!(random.between(6, 14));
    spec["parallelism"] = json!(random.between(1, 3));
    spec["podReplacementPolicy"] = json!(random.pick(&["Failed", "TerminatingOrFailed"]));
    if spec["backoffLimitPerIndex"].is_null() && random.chance(400) {
        spec["backoffLimit"] = json!(random.pick(&[2, 12]));
    } else {
        spec["backoffLimitPerIndex"] = json!(random.between(0, 2));
    }
    let pod = &mut spec["template"]["spec"];
    pod["restartPolicy"] = json!("Never");
    pod["automountServiceAccountToken"] = json!(false);
    // For a container, the agent would copy the whole test executable after each restart.
    pod["containers"][0]["image"] = json!("piecework.dev/host-process");
    for field in ["hostIPC", "hostNetwork", "hostPID"] {
        pod[field] = json!(true);
    }
    job.script.failures_per_thousand = random.pick(&[0, 200, 200, 500]);
    job.script.run_times_ms = random.pick(&[vec![0, 200], vec![0, 200, 3000], vec![500, 10_000]]);
    job
}
