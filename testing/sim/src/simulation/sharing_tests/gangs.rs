//! Gangs are placed together and do not deadlock. Like MPI ranks, their Pods only exit once all of
//! them are running.

use piecework_controllers::SchedulingOrder;
use piecework_scripted_runtime::ScriptedExit;
use serde_json::json;

use super::scenario::{Layout, Scenario, build_group};
use crate::{audit::JOBS, cluster::Component, devices::DEVICES_PER_NODE, workload::PodChange};

const CONTROLLERS: Component = Component::Controllers(0);
/// The names of the competing Jobs and of their namespaces.
const RIVALS: [&str; 2] = ["left", "right"];
/// Each Job needs more than half of the node.
const SIZE: usize = DEVICES_PER_NODE - 1;
/// Covers the latency of a restart, of the bindings and of the container starts.
const SETTLE_SECONDS: u64 = 10;

/// Queues both Jobs behind a Pod that holds all devices, and lets that Pod exit.
async fn submit_rivals(scenario: &mut Scenario, are_gangs: bool) {
    scenario.submit(build_group("default", "blocker", 1).with_devices(DEVICES_PER_NODE)).await;
    scenario.wait_for_running("blocker", 1).await;
    for name in RIVALS {
        scenario.create_namespace(name, 1.0).await;
        let job = build_group(name, name, SIZE).with_devices(1);
        scenario.submit(if are_gangs { job.with_gang(SIZE) } else { job }).await;
    }
    scenario.advance(SETTLE_SECONDS).await;
    scenario.finish("blocker");
}

fn count_members(scenario: &Scenario) -> [usize; 2] {
    RIVALS.map(|name| scenario.count_running(name))
}

/// Crashes the controllers when `count` members of a gang are bound.
async fn crash_between_bindings(scenario: &mut Scenario, count: usize) {
    scenario.simulation.cluster.network.faults().remaining_bindings = Some(count);
    scenario.advance(SETTLE_SECONDS).await;
    scenario.simulation.crash(CONTROLLERS).await.unwrap();
    scenario.simulation.cluster.network.faults().remaining_bindings = None;
    assert_eq!(count_members(scenario).iter().sum::<usize>(), count);
}

/// Returns whether both Jobs run in turn, each with all its Pods and none of the other's.
async fn run_in_turn(scenario: &mut Scenario) -> bool {
    for _ in RIVALS {
        scenario.advance(SETTLE_SECONDS).await;
        match count_members(scenario) {
            [SIZE, 0] => scenario.finish(RIVALS[0]),
            [0, SIZE] => scenario.finish(RIVALS[1]),
            _ => return false,
        }
    }
    scenario.simulation.check_devices_released().await.unwrap();
    scenario.assert_no_failures();
    true
}

#[test]
fn competing_gangs_run_in_turn() {
    for (seed, order) in [(1, SchedulingOrder::Fair), (2, SchedulingOrder::Age)] {
        Layout { order, ..Layout::new(seed) }.run(async |scenario| {
            submit_rivals(scenario, true).await;
            assert!(run_in_turn(scenario).await);
        });
    }
}

#[test]
fn same_jobs_deadlock_without_gang_policy() {
    Layout::new(1).run(async |scenario| {
        submit_rivals(scenario, false).await;
        assert!(!run_in_turn(scenario).await);
        assert_eq!(count_members(scenario), [2, 2]);
    });
}

/// After the crash, the other gang's namespace has the lower share.
#[test]
fn restarted_scheduler_completes_partly_bound_gang() {
    for (seed, bindings) in (1..).zip(1..SIZE) {
        Layout::new(seed).run(async |scenario| {
            submit_rivals(scenario, true).await;
            crash_between_bindings(scenario, bindings).await;
            scenario.simulation.restart(CONTROLLERS).await.unwrap();
            assert!(run_in_turn(scenario).await);
            assert_eq!(RIVALS.map(|name| scenario.count_started(name)), [SIZE; 2]);
        });
    }
}

#[test]
fn restarted_scheduler_releases_gang_that_cannot_be_completed() {
    Layout::new(3).run(async |scenario| {
        submit_rivals(scenario, true).await;
        crash_between_bindings(scenario, 1).await;
        // A Pod that bypasses the scheduler takes devices that the gang needs.
        let intruder = build_group("default", "intruder", 1).with_devices(2);
        let host = scenario.simulation.cluster.hosts().next().unwrap();
        host.set_script(&intruder.container, intruder.script);
        let mut pod = intruder.manifest["spec"]["template"].clone();
        pod["metadata"] = json!({"name": "intruder"});
        pod["spec"]["nodeName"] = json!(host.node);
        scenario.simulation.users.create_pod(&pod).await.unwrap();
        scenario.wait_for_running("intruder", 1).await;

        scenario.simulation.restart(CONTROLLERS).await.unwrap();
        assert!(scenario.wait_until(|scenario| count_members(scenario) == [0, 0]).await);
        scenario.advance(SETTLE_SECONDS).await;
        scenario.finish("intruder");
        assert!(run_in_turn(scenario).await);
    });
}

/// Makes one running member exit.
fn end_member(scenario: &Scenario, name: &str, exit: ScriptedExit) {
    let host = scenario.simulation.cluster.hosts().next().unwrap();
    let member = host.list_running().into_iter().find(|spec| spec.name == name).unwrap();
    assert!(host.scripted.finish(&member.id, exit));
}

#[test]
fn gang_that_loses_a_place_during_its_backoff_is_released() {
    Layout::new(1).run(async |scenario| {
        let mut gang = build_group("default", "gang", SIZE).with_devices(1).with_gang(SIZE);
        gang.manifest["spec"]["backoffLimit"] = json!(1);
        scenario.submit(gang).await;
        scenario.wait_for_running("gang", SIZE).await;
        scenario.submit(build_group("default", "other", 1).with_devices(2)).await;
        end_member(scenario, "gang", ScriptedExit::Code(1));
        scenario.wait_for_running("other", 1).await;
        scenario.wait_for_running("gang", 0).await;
        scenario.finish("other");
        scenario.wait_for_running("gang", SIZE).await;
    });
}

#[test]
fn gang_restarts_as_a_whole_and_counts_each_failure_once() {
    for (seed, mode) in (1..).zip(["Indexed", "NonIndexed", "Indexed", "NonIndexed"]) {
        Layout::new(seed).run(async |scenario| {
            let mut gang = build_group("default", "gang", SIZE).with_devices(1).with_gang(SIZE);
            let spec = &mut gang.manifest["spec"];
            spec["scheduling"]["disruptionMode"] = json!({"all": {}});
            spec["completionMode"] = json!(mode);
            spec["backoffLimit"] = json!(1);
            scenario.submit(gang).await;
            scenario.wait_for_running("gang", SIZE).await;

            // Disrupting one member frees the devices of all.
            scenario.submit(build_group("default", "big", 1).with_devices(DEVICES_PER_NODE)).await;
            scenario.advance(SETTLE_SECONDS).await;
            scenario.simulation.users.change_pod("gang", 0, PodChange::Disrupt).await.unwrap();
            scenario.wait_for_running("big", 1).await;
            scenario.finish("big");
            scenario.wait_for_running("gang", SIZE).await;
            scenario.assert_no_failures();

            end_member(scenario, "gang", ScriptedExit::Code(0));
            scenario.advance(SETTLE_SECONDS).await;
            end_member(scenario, "gang", ScriptedExit::Code(1));
            end_member(scenario, "gang", ScriptedExit::Code(1));
            scenario.advance(seed - 1).await;
            scenario.simulation.crash(CONTROLLERS).await.unwrap();
            scenario.simulation.restart(CONTROLLERS).await.unwrap();
            scenario.wait_for_running("gang", SIZE).await;
            scenario.finish("gang");
            let is_counted = |now: &Scenario| {
                let mut statuses = now.simulation.audit.list(JOBS).map(|job| &job["status"]);
                statuses.any(|status| status["succeeded"] == SIZE && status["failed"] == 1)
            };
            assert!(scenario.wait_until(is_counted).await);
            assert_eq!(scenario.count_started("gang"), 3 * SIZE);
        });
    }
}
