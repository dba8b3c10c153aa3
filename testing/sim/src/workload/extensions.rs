//! Adds items, dependencies and cancellation to the Jobs of some seeds.

use serde_json::{Value, json};

use super::{PlannedJob, TimelineAction};
use crate::random::Random;

const LINES_PER_CHUNK: usize = 3;

/// Returns whether the seed has a Job history and these extensions. Changing the rule would
/// invalidate `seeds.txt`.
pub fn uses_extensions(seed: u64) -> bool {
    seed % 7 == 4
}

/// Annotates `jobs`, and plans their input ConfigMaps and cancellations.
pub fn extend_jobs(
    seed: u64,
    jobs: &mut [PlannedJob],
    chaos_ms: u64,
    timeline: &mut Vec<(u64, TimelineAction)>,
) {
    let mut random = Random::new(seed, "extensions", 0);
    // An externally managed Job never finishes.
    let managed = jobs.iter().filter(|job| job.manifest["spec"]["managedBy"].is_null());
    let names: Vec<String> = managed.map(|job| job.name.clone()).collect();
    for (index, job) in jobs.iter_mut().enumerate() {
        // Dependencies on later Jobs can form cycles.
        for name in names.iter().filter(|name| **name != job.name) {
            if random.chance(if *name < job.name { 600 } else { 100 }) {
                let outcome = random.pick(&["success", "success", "failure", "any", "any"]);
                let list = annotation_mut(&mut job.manifest, &format!("after-{outcome}"));
                *list = json!(list.as_str().map_or(name.clone(), |list| format!("{list},{name}")));
            }
        }
        if job.manifest["spec"]["completionMode"] == "Indexed" {
            add_items(&mut random, job, timeline);
        }
        if random.chance(400) {
            job.manifest["spec"]["ttlSecondsAfterFinished"] = json!(0);
        }
        if random.chance(250) {
            timeline.push((random.between(0, chaos_ms), TimelineAction::CancelJob(index)));
        }
    }
}

/// Gives item `n` the input `line n`. A few chunks are never created.
fn add_items(random: &mut Random, job: &mut PlannedJob, timeline: &mut Vec<(u64, TimelineAction)>) {
    let completions = job.manifest["spec"]["completions"].as_u64().unwrap_or(0);
    if completions == 0 {
        return;
    }
    let step = random.between(1, 3);
    if step > 1 {
        let indexes: Vec<String> = (0..completions).map(|n| (n * step + 1).to_string()).collect();
        *annotation_mut(&mut job.manifest, "indexes") = json!(indexes.join(","));
    }
    let lines: Vec<String> = (0..completions * step).map(|n| format!("line {n}\n")).collect();
    let mut counts = Vec::new();
    for (number, chunk) in lines.chunks(LINES_PER_CHUNK).enumerate() {
        counts.push(chunk.len().to_string());
        let manifest = json!({
            "metadata": {
                "name": format!("{}-{number}", job.name),
                "labels": {"piecework.dev/inputs": job.name},
            },
            "immutable": true,
            "data": {"lines": chunk.concat()},
        });
        if random.chance(950) {
            timeline.push((0, TimelineAction::CreateConfigMap(manifest)));
        }
    }
    let inputs = format!("{}:{}", job.name, counts.join(","));
    *annotation_mut(&mut job.manifest, "inputs") = json!(inputs);
}

fn annotation_mut<'a>(manifest: &'a mut Value, name: &str) -> &'a mut Value {
    &mut manifest["metadata"]["annotations"][format!("piecework.dev/{name}")]
}
