//! Each item of a command has one outcome, however it is disturbed (ADR 0055).

use piecework_history::AttemptQuery;
use piecework_scripted_runtime::ScriptedExit;
use serde_json::{Value, json};

use super::scenario::{Layout, Scenario};
use crate::{
    audit::{JOBS, parse_indexes},
    cluster::Component,
    random::Random,
    workload::{PlannedJob, PodChange},
};

const NAME: &str = "sweep";
const ITEMS: usize = 90;

pub fn build_sweep(name: &str, batch: Option<&str>, failures_per_thousand: u64) -> PlannedJob {
    let mut job = PlannedJob::new("default", name, &[131, 473, 1709]);
    job.script.failures_per_thousand = failures_per_thousand;
    let mut annotations =
        json!({"piecework.dev/command": "true", "piecework.dev/backoff-base": "1s"});
    if let Some(size) = batch {
        annotations["piecework.dev/batch"] = json!(size);
    }
    job.manifest["metadata"]["annotations"] = annotations;
    job.manifest["spec"] = json!({
        "completionMode": "Indexed", "completions": ITEMS, "parallelism": 3,
        "backoffLimitPerIndex": 0, "podReplacementPolicy": "Failed",
        "template": {"spec": {
            "restartPolicy": "Never", "automountServiceAccountToken": false,
            "hostIPC": true, "hostNetwork": true, "hostPID": true,
            "containers": [
                {"name": name, "image": "piecework.dev/host-process", "command": ["work"]},
            ],
        }},
    });
    job
}

fn find_job(scenario: &Scenario) -> &Value {
    scenario.simulation.audit.list(JOBS).next().unwrap()
}

/// Returns the completed and the failed items.
fn read_status(scenario: &Scenario) -> [Vec<i64>; 2] {
    let status = &find_job(scenario)["status"];
    ["completedIndexes", "failedIndexes"].map(|list| Vec::from_iter(parse_indexes(&status[list])))
}

/// Returns an item's index for each time that its program has succeeded, in order.
fn read_ledger(scenario: &Scenario) -> Vec<i64> {
    let executions = scenario.simulation.cluster.ledger.list();
    let successes = executions.iter().filter(|run| run.has_succeeded);
    let mut ledger = Vec::from_iter(successes.map(|run| i64::from(run.index)));
    ledger.sort_unstable();
    ledger
}

/// Returns the indexes of the successful and of the failed attempts.
fn read_history(scenario: &Scenario) -> [Vec<i64>; 2] {
    let cluster = &scenario.simulation.cluster;
    let archive = cluster.archive.as_ref().expect("SCENARIO_SEED must be a multiple of 7");
    let uid = find_job(scenario)["metadata"]["uid"].as_str().unwrap();
    let mut recorded = [Vec::new(), Vec::new()];
    for entry in archive.list_attempts(uid, &AttemptQuery::default()).unwrap().items {
        let attempt = entry.attempt;
        if attempt.failed || attempt.has_succeeded() {
            recorded[usize::from(attempt.failed)].push(i64::from(attempt.index.unwrap()));
        }
    }
    recorded
}

fn subtract(items: &[i64], others: &[i64]) -> Vec<i64> {
    items.iter().copied().filter(|index| !others.contains(index)).collect()
}

fn merge(items: &[i64], others: &[i64]) -> Vec<i64> {
    let mut all = [items, others].concat();
    all.sort_unstable();
    all
}

async fn fill_disk(scenario: &mut Scenario) {
    assert!(scenario.wait_until(|now| now.count_running(NAME) > 0).await);
    for host in scenario.simulation.cluster.hosts() {
        for id in host.scripted.running() {
            assert!(host.scripted.finish(&id, ScriptedExit::OutputLost));
        }
    }
}

/// Deletes the node while it is down, and waits until its Pods are gone.
async fn lose_node(scenario: &mut Scenario) {
    scenario.simulation.crash(Component::Agent(0)).await.unwrap();
    scenario.advance(1).await;
    scenario.simulation.cluster.reset_host(0);
    scenario.simulation.users.delete_node("node-1").await.unwrap();
    let is_unbound = |pod: &&Value| pod["spec"]["nodeName"].is_null();
    assert!(scenario.wait_until(|now| now.list_pods(NAME).iter().all(is_unbound)).await);
    scenario.advance(2).await;
}

/// While the agent is down, items exit before it learns that their Pods are deleted.
async fn disturb(scenario: &mut Scenario, round: u64, random: &mut Random) {
    if round >= 4 {
        scenario.simulation.crash(Component::Agent(0)).await.unwrap();
    }
    let users = &scenario.simulation.users;
    match round % 4 {
        0 => users.patch_job(NAME, &json!({"suspend": true})).await.unwrap(),
        1 => users.patch_job(NAME, &json!({"parallelism": 1})).await.unwrap(),
        2 => {
            for _ in 0..10 {
                // The chosen Pod can disappear meanwhile.
                let _ = users.change_pod(NAME, random.between(0, 99), PodChange::Disrupt).await;
            }
        }
        _ => scenario.simulation.cluster.reset_host(0),
    }
    scenario.advance(1).await;
    scenario.simulation.restart(Component::Agent(0)).await.unwrap();
    let spec = json!({"suspend": false, "parallelism": 3});
    scenario.simulation.users.patch_job(NAME, &spec).await.unwrap();
}

#[test]
fn status_and_history_match_what_the_items_did() {
    // These seeds have a history.
    for (seed, batch, failures) in
        [(4, None, 0), (11, None, 300), (18, Some("5"), 0), (25, Some("5"), 300)]
    {
        Layout::new(seed).run(async |scenario| {
            scenario.submit(build_sweep(NAME, batch, failures)).await;
            fill_disk(scenario).await;
            assert!(scenario.wait_until(|now| now.count_running(NAME) > 0).await);
            lose_node(scenario).await;
            // Only what the lost node had not reported may be repeated.
            let status = read_status(scenario);
            let history = read_history(scenario);
            let unreported = subtract(&read_ledger(scenario), &history[0]);
            let uncounted_failures = subtract(&history[1], &status[1]);
            scenario.simulation.restart(Component::Agent(0)).await.unwrap();

            let mut random = Random::new(seed, "disturbances", 0);
            for round in 0..8 {
                scenario.advance(2).await;
                disturb(scenario, round, &mut random).await;
            }
            assert!(scenario.wait_until(|now| read_status(now).concat().len() == ITEMS).await);
            let [completed, failed] = read_status(scenario);
            assert_eq!(failed.is_empty(), failures == 0, "{failed:?}");

            let expected = merge(&completed, &unreported);
            assert_eq!(read_ledger(scenario), expected, "a success was repeated or not counted");

            let expected = [completed, merge(&failed, &uncounted_failures)];
            assert_eq!(read_history(scenario), expected, "the history contradicts the status");
        });
    }
}

#[test]
fn recorded_item_does_not_run_again_if_its_node_is_lost_before_the_status() {
    for batch in [None, Some("2")] {
        Layout::new(4).run(async |scenario| {
            let mut job = build_sweep(NAME, batch, 0);
            job.manifest["spec"]["completions"] = json!(3);
            job.manifest["spec"]["parallelism"] = json!(1);
            job.script.run_times_ms = vec![7000];
            scenario.simulation.cluster.network.faults().cuts_after_report = true;
            scenario.submit(job).await;
            assert!(scenario.wait_until(|now| read_history(now)[0] == [0]).await);
            scenario.advance(1).await;
            assert_eq!(scenario.list_pods(NAME)[0]["status"]["phase"], "Running");
            assert_eq!(scenario.simulation.audit.count_item_results(), (0, 0));

            lose_node(scenario).await;
            scenario.simulation.restart(Component::Agent(0)).await.unwrap();
            assert!(scenario.wait_until(|now| read_status(now)[0] == [0, 1, 2]).await);
            assert_eq!(read_history(scenario), read_status(scenario));
            let cluster = &scenario.simulation.cluster;
            assert_eq!(cluster.ledger.list().iter().filter(|run| run.index == 0).count(), 1);
            assert!(!cluster.network.has_unconfirmed_pods(), "random seeds would excuse a repeat");
        });
    }
}
