//! Generates random Jobs and CronJobs with scripts for their containers. Every manifest is valid
//! and can finish.

use serde_json::{Value, json};

use super::{PlannedCronJob, PlannedJob};
use crate::{fixture::IMAGE, host::ContainerScript, random::Random};

/// Actions and exit codes for failure policy rules. Scripted containers fail with codes such as 2,
/// 4 to 10, 137 and 139.
const RULES: [(&str, i64); 6] = [
    ("Ignore", 4),
    ("Ignore", 137),
    ("FailJob", 6),
    ("FailIndex", 7),
    ("Count", 8),
    ("Count", 139),
];

/// Generates the Job with the given number for `seed`.
pub fn generate_job(seed: u64, number: u64) -> PlannedJob {
    let mut random = Random::new(seed, "job", number);
    let name = format!("job-{number}");
    let container = format!("work-{number}");
    let mut spec = json!({"template": generate_pod_template(&mut random, &container)});
    let mut annotations = json!({});
    match random.between(0, 4) {
        // One Pod.
        0 => {}
        // Fixed completions.
        1 => {
            spec["completions"] = json!(random.between(1, 6));
            spec["parallelism"] = json!(random.between(1, 4));
        }
        // A work queue.
        2 => spec["parallelism"] = json!(random.between(2, 4)),
        _ => make_indexed(&mut random, &mut spec),
    }
    if spec["backoffLimitPerIndex"].is_null() || random.chance(300) {
        // The default of 6 retries would spend most of the run in backoff.
        spec["backoffLimit"] = json!(random.pick(&[0, 1, 2, 3]));
    }
    if spec["template"]["spec"]["restartPolicy"] == "Never" && random.chance(300) {
        add_failure_policy(&mut random, &mut spec);
        // Ignored failures keep increasing the backoff, so cap it.
        annotations["piecework.dev/backoff-cap"] = json!("20s");
    } else if random.chance(300) {
        spec["podReplacementPolicy"] = json!(random.pick(&["Failed", "TerminatingOrFailed"]));
    }
    if random.chance(300) {
        annotations["piecework.dev/backoff-base"] = json!("500ms");
        annotations["piecework.dev/backoff-cap"] = json!("5s");
    }
    if random.chance(200) {
        spec["activeDeadlineSeconds"] = json!(random.between(1, 60));
    }
    if random.chance(150) {
        spec["ttlSecondsAfterFinished"] = json!(random.pick(&[0, 1, 20, 60]));
    }
    if random.chance(100) {
        spec["suspend"] = json!(true);
    }
    if random.chance(40) {
        spec["managedBy"] = json!("example.com/elsewhere");
    } else if random.chance(120) {
        spec["manualSelector"] = json!(true);
        spec["selector"] = json!({"matchLabels": {"queue": name}});
        spec["template"]["metadata"] = json!({"labels": {"queue": name}});
    }
    let script = generate_script(&mut random, &spec);
    let metadata = json!({"name": name, "annotations": annotations});
    let manifest =
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec});
    PlannedJob { name, manifest, container, script }
}

/// Generates the CronJob with the given number for `seed`.
pub fn generate_cron_job(seed: u64, number: u64) -> PlannedCronJob {
    let mut random = Random::new(seed, "cron job", number);
    let name = format!("cron-{number}");
    let container = format!("tick-{number}");
    let job = json!({
        "template": generate_pod_template(&mut random, &container),
        "backoffLimit": random.pick(&[0, 1]),
    });
    let script = generate_script(&mut random, &job);
    let mut spec = json!({
        "schedule": random.pick(&["@every 5s", "@every 20s", "* * * * *", "*/2 * * * *"]),
        "concurrencyPolicy": random.pick(&["Allow", "Forbid", "Replace"]),
        "successfulJobsHistoryLimit": random.pick(&[0, 1, 3]),
        "failedJobsHistoryLimit": random.pick(&[0, 1]),
        "jobTemplate": {"spec": job},
    });
    if random.chance(300) {
        spec["startingDeadlineSeconds"] = json!(random.pick(&[0, 10, 100]));
    }
    if random.chance(300) {
        spec["timeZone"] = json!("Europe/Berlin");
    }
    let manifest = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": name},
        "spec": spec,
    });
    PlannedCronJob { name, manifest, container, script }
}

pub(super) fn generate_pod_template(random: &mut Random, container: &str) -> Value {
    let mut spec = json!({
        "restartPolicy": random.pick(&["Never", "Never", "OnFailure"]),
        "terminationGracePeriodSeconds": random.pick(&[0, 1, 5, 30]),
        "containers": [{"name": container, "image": IMAGE, "command": ["work"]}],
    });
    if random.chance(50) {
        spec["activeDeadlineSeconds"] = json!(random.between(1, 20));
    }
    if random.chance(500) {
        // Evict from a lost node sooner than the default of five minutes.
        let seconds = random.pick(&[0, 5, 40]);
        let build_toleration = |key: &str| {
            json!({
                "key": format!("node.kubernetes.io/{key}"),
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": seconds,
            })
        };
        spec["tolerations"] =
            json!([build_toleration("not-ready"), build_toleration("unreachable")]);
    }
    json!({ "spec": spec })
}

fn make_indexed(random: &mut Random, spec: &mut Value) {
    let completions = random.between(1, 6);
    spec["completionMode"] = json!("Indexed");
    spec["completions"] = json!(completions);
    spec["parallelism"] =
        json!(if random.chance(400) { completions } else { random.between(1, 4) });
    if random.chance(500) {
        // With a per-index limit, `OnFailure` would restart forever.
        spec["template"]["spec"]["restartPolicy"] = json!("Never");
        spec["backoffLimitPerIndex"] = json!(random.between(0, 2));
        if random.chance(300) {
            spec["maxFailedIndexes"] = json!(random.between(0, completions.min(2)));
        }
    }
    if random.chance(300) {
        let count = random.between(1, completions);
        let last = random.between(0, completions - 1);
        let index_range = if last == 0 { "0".to_owned() } else { format!("0-{last}") };
        spec["successPolicy"] = random.pick(&[
            json!({"rules": [{"succeededCount": count}]}),
            json!({"rules": [{"succeededIndexes": index_range}]}),
            json!({
                "rules": [
                    {"succeededIndexes": last.to_string()},
                    {"succeededIndexes": index_range, "succeededCount": 1}
                ],
            }),
        ]);
    }
}

fn add_failure_policy(random: &mut Random, spec: &mut Value) {
    let per_index = !spec["backoffLimitPerIndex"].is_null();
    let mut rules = Vec::new();
    if random.chance(500) {
        rules.push(json!({
            "action": random.pick(&["Ignore", "Ignore", "Count", "FailJob"]),
            "onPodConditions": [{"type": "DisruptionTarget"}],
        }));
    }
    for _ in 0..random.between(1, 3) {
        let (action, code) = random.pick(&RULES);
        if action != "FailIndex" || per_index {
            let operator = if action == "Count" && random.chance(300) { "NotIn" } else { "In" };
            rules.push(
                json!({"action": action, "onExitCodes": {"operator": operator, "values": [code]}}),
            );
        }
    }
    if !rules.is_empty() {
        spec["podFailurePolicy"] = json!({ "rules": rules });
    }
}

fn generate_script(random: &mut Random, spec: &Value) -> ContainerScript {
    let endless = spec["template"]["spec"]["restartPolicy"] == "OnFailure"
        && !spec["backoffLimitPerIndex"].is_null();
    ContainerScript {
        failures_per_thousand: random.pick(if endless {
            &[0, 200][..]
        } else {
            &[0, 0, 200, 500, 1000]
        }),
        run_times_ms: random.pick(&[
            vec![0],
            vec![0, 200, 1500],
            vec![3000],
            vec![500, 5000, 20_000],
            vec![45_000],
        ]),
        ignores_sigterm: random.chance(150),
    }
}
