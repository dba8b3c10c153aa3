//! A backlog does not delay newcomers, and busy namespaces get capacity by weight.

use piecework_controllers::SchedulingOrder;
use serde_json::json;

use super::scenario::{Layout, RUN_TIMES_MS, UNTIL_FINISHED_MS, build_stream};
use crate::{devices::DEVICES_PER_NODE, workload::PlannedJob};

const BACKLOG_PODS: usize = 16;
/// A newcomer must get one of this many freed slots.
const FREED_SLOTS: usize = 10;
/// The permitted deviation of a share, relative to the share that the weights imply.
const SHARE_TOLERANCE: f64 = 0.1;

#[derive(Clone, Copy)]
enum Backlog {
    ManyJobs,
    OneSweep,
}

/// Returns whether a Job in `namespace` gets one of the next [`FREED_SLOTS`] behind a backlog in
/// `default`.
fn overtakes_backlog(layout: Layout, backlog: Backlog, namespace: &str) -> bool {
    layout.run(async |scenario| {
        match backlog {
            Backlog::OneSweep => {
                scenario.submit(build_stream("default", "backlog", BACKLOG_PODS)).await;
            }
            Backlog::ManyJobs => {
                for number in 0..BACKLOG_PODS {
                    let mut job = PlannedJob::new("default", "backlog", &RUN_TIMES_MS);
                    job.manifest["metadata"]["name"] = json!(format!("backlog-{number}"));
                    scenario.submit(job).await;
                }
            }
        }
        scenario.advance(10).await;
        assert_eq!(scenario.list_pods("backlog").len(), BACKLOG_PODS);
        let slots = layout.max_pods as usize;
        assert_eq!(scenario.count_running("backlog"), slots);
        scenario.create_namespace("new", 1.0).await;
        scenario.submit(PlannedJob::new(namespace, "newcomer", &UNTIL_FINISHED_MS)).await;
        let is_overdue = |started: usize| started >= slots + FREED_SLOTS;
        let is_decided = scenario.wait_until(|scenario| {
            scenario.count_started("newcomer") > 0 || is_overdue(scenario.count_started("backlog"))
        });
        assert!(is_decided.await, "the queue has stalled");
        !is_overdue(scenario.count_started("backlog"))
    })
}

#[test]
fn new_namespace_overtakes_backlog() {
    for (seed, max_pods) in [(1, 1), (2, 4)] {
        let layout = Layout { max_pods, ..Layout::new(seed) };
        assert!(overtakes_backlog(layout, Backlog::ManyJobs, "new"));
    }
}

#[test]
fn small_job_overtakes_sweep_in_its_namespace() {
    let layout = Layout { max_pods: 1, ..Layout::new(3) };
    assert!(overtakes_backlog(layout, Backlog::OneSweep, "default"));
}

#[test]
fn age_order_keeps_newcomer_behind_backlog() {
    let layout = Layout { max_pods: 4, order: SchedulingOrder::Age, ..Layout::new(2) };
    assert!(!overtakes_backlog(layout, Backlog::ManyJobs, "new"));
}

/// Saturates the cluster from one namespace per weight, and returns the largest relative deviation
/// of a namespace's running time from its share. Pods request one device if those are the limit.
fn measure_share_error(layout: Layout, weights: &[f64], uses_devices: bool) -> f64 {
    const WARM_UP_SECONDS: u64 = 25;
    const SAMPLES: usize = 50;
    let slots =
        layout.nodes * if uses_devices { DEVICES_PER_NODE } else { layout.max_pods as usize };
    let names: Vec<String> = (0..weights.len()).map(|index| format!("team-{index}")).collect();
    layout.run(async |scenario| {
        for (name, weight) in names.iter().zip(weights) {
            scenario.create_namespace(name, *weight).await;
            let job = build_stream(name, name, slots + 2);
            scenario.submit(if uses_devices { job.with_devices(1) } else { job }).await;
            // The first namespace may use all idle capacity.
            scenario.wait_for_running(&names[0], slots).await;
        }
        scenario.advance(WARM_UP_SECONDS).await;
        let mut usage = vec![0.0; names.len()];
        for _ in 0..SAMPLES {
            scenario.advance(1).await;
            for (seconds, name) in usage.iter_mut().zip(&names) {
                *seconds += scenario.count_running(name) as f64;
            }
        }
        scenario.assert_no_failures();
        println!("weights {weights:?}, Pod seconds {usage:?}");
        let total: f64 = usage.iter().sum();
        assert!(total > 0.85 * (slots * SAMPLES) as f64, "capacity was left idle");
        let per_weight = total / weights.iter().sum::<f64>();
        let ratios = usage.iter().zip(weights).map(|(used, weight)| used / (weight * per_weight));
        ratios.map(|ratio| (ratio - 1.0).abs()).fold(0.0, f64::max)
    })
}

#[test]
fn pod_slots_are_shared_by_weight() {
    let layout = Layout { nodes: 2, max_pods: 3, ..Layout::new(1) };
    assert!(measure_share_error(layout, &[1.0, 2.0, 3.0], false) <= SHARE_TOLERANCE);
}

#[test]
fn devices_are_shared_by_weight() {
    assert!(measure_share_error(Layout::new(2), &[0.5, 1.5], true) <= SHARE_TOLERANCE);
}

#[test]
fn age_order_ignores_weights() {
    let layout = Layout { order: SchedulingOrder::Age, ..Layout::new(2) };
    assert!(measure_share_error(layout, &[0.5, 1.5], true) > SHARE_TOLERANCE);
}
