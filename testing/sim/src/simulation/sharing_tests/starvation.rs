//! Large Pods and gangs start despite an endless stream of small Pods.

use piecework_controllers::SchedulingOrder;

use super::scenario::{Layout, Scenario, build_group, build_stream};
use crate::{devices::DEVICES_PER_NODE, workload::PlannedJob};

fn build_large_pod(namespace: &str, devices: usize) -> PlannedJob {
    build_group(namespace, "large", 1).with_devices(devices)
}

fn build_gang(namespace: &str, size: usize) -> PlannedJob {
    build_group(namespace, "large", size).with_devices(1).with_gang(size)
}

/// Fills the `free` devices with a stream in `default`, and returns whether `job` still starts.
async fn starts_against_stream(scenario: &mut Scenario, free: usize, job: PlannedJob) -> bool {
    scenario.submit(build_stream("default", "small", free + 2).with_devices(1)).await;
    scenario.wait_for_running("small", free).await;
    let pods = job.manifest["spec"]["parallelism"].as_u64().unwrap() as usize;
    scenario.submit(job).await;
    let has_started = scenario.wait_until(|scenario| pods == scenario.count_running("large")).await;
    // The reservation must not outlast the Job.
    scenario.finish("large");
    scenario.wait_for_running("small", free).await;
    scenario.assert_no_failures();
    has_started
}

fn starts_on_full_cluster(layout: Layout, job: PlannedJob) -> bool {
    layout.run(async |scenario| {
        scenario.create_namespace("other", 1.0).await;
        starts_against_stream(scenario, layout.nodes * DEVICES_PER_NODE, job).await
    })
}

#[test]
fn large_pod_is_not_starved() {
    for (seed, namespace) in [(1, "other"), (2, "default")] {
        let layout = Layout::new(seed);
        assert!(starts_on_full_cluster(layout, build_large_pod(namespace, DEVICES_PER_NODE)));
    }
}

#[test]
fn gang_is_not_starved() {
    for (seed, nodes, namespace) in [(1, 1, "default"), (2, 2, "other")] {
        let layout = Layout { nodes, ..Layout::new(seed) };
        assert!(starts_on_full_cluster(layout, build_gang(namespace, nodes * DEVICES_PER_NODE)));
    }
}

/// While the node drains, the stream's share falls below that of the waiting namespace.
#[test]
fn namespace_with_running_pod_is_not_starved() {
    let free = DEVICES_PER_NODE - 1;
    for (seed, job) in [(1, build_large_pod("other", free)), (2, build_gang("other", free))] {
        Layout::new(seed).run(async |scenario| {
            scenario.create_namespace("other", 1.0).await;
            scenario.submit(build_group("other", "resident", 1).with_devices(1)).await;
            scenario.wait_for_running("resident", 1).await;
            assert!(starts_against_stream(scenario, free, job).await);
        });
    }
}

#[test]
fn age_order_starves_large_pod() {
    let layout = Layout { order: SchedulingOrder::Age, ..Layout::new(1) };
    assert!(!starts_on_full_cluster(layout, build_large_pod("other", DEVICES_PER_NODE)));
}

#[test]
fn nothing_is_reserved_for_jobs_that_can_never_fit() {
    Layout::new(1).run(async |scenario| {
        let excess = DEVICES_PER_NODE + 1;
        scenario.submit(build_group("default", "huge", 1).with_devices(excess)).await;
        scenario.submit(build_gang("default", excess)).await;
        scenario.advance(60).await;
        scenario.submit(build_group("default", "small", DEVICES_PER_NODE).with_devices(1)).await;
        scenario.wait_for_running("small", DEVICES_PER_NODE).await;
        assert_eq!(scenario.count_started("large"), 0);
    });
}
