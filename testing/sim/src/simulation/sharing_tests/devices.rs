//! Devices are exclusive and are released, also across agent crashes.

use piecework_runtime::Runtime;

use super::scenario::{Layout, build_group, build_stream};
use crate::{cluster::Component, devices::DEVICES_PER_NODE, random::Random, workload::PodChange};

const AGENT: Component = Component::Agent(0);

#[test]
fn allocations_survive_agent_crashes() {
    Layout::new(1).run(async |scenario| {
        scenario.submit(build_stream("default", "one", 3).with_devices(1)).await;
        scenario.submit(build_stream("default", "two", 2).with_devices(2)).await;
        let mut random = Random::new(1, "agent crashes", 0);
        for _ in 0..8 {
            scenario.advance(random.between(1, 12)).await;
            scenario.simulation.crash(AGENT).await.unwrap();
            scenario.advance(random.between(0, 12)).await;
            scenario.simulation.restart(AGENT).await.unwrap();
        }
        scenario.assert_no_failures();
        for name in ["one", "two"] {
            assert!(scenario.count_started(name) > 1, "{name} made no progress");
            scenario.simulation.audit.expect_deletion(name);
            scenario.simulation.users.delete_job(name, "Background").await.unwrap();
        }
        scenario.simulation.check_devices_released().await.unwrap();
    });
}

/// The scheduler considers the devices free while the deleted Pod's container is still running.
#[test]
fn force_deleted_pod_keeps_its_devices_until_it_exits() {
    for (seed, is_agent_down) in [(1, false), (2, true)] {
        Layout::new(seed).run(async |scenario| {
            let mut holder = build_group("default", "holder", 1).with_devices(DEVICES_PER_NODE);
            holder.script.ignores_sigterm = true;
            scenario.submit(holder).await;
            scenario.wait_for_running("holder", 1).await;
            scenario.submit(build_group("default", "next", 1).with_devices(1)).await;
            if is_agent_down {
                scenario.simulation.crash(AGENT).await.unwrap();
            }
            let deletion = PodChange::Delete(Some(0));
            scenario.simulation.users.change_pod("holder", 0, deletion).await.unwrap();
            scenario.advance(10).await;
            scenario.simulation.restart(AGENT).await.unwrap();
            scenario.wait_for_running("next", 1).await;
            scenario.finish("next");
            scenario.simulation.check_devices_released().await.unwrap();
        });
    }
}

#[test]
fn double_allocation_is_detected() {
    Layout::new(1).run(async |scenario| {
        scenario.submit(build_group("default", "pair", 2).with_devices(1)).await;
        scenario.wait_for_running("pair", 2).await;
        let host = scenario.simulation.cluster.hosts().next().unwrap();
        let running = host.list_running();
        let mut duplicate = running[0].clone();
        duplicate.id = "duplicate".into();
        duplicate.sandbox = running[1].sandbox.clone();
        host.start_container(&duplicate).await.unwrap();
        assert!(scenario.simulation.check_device_conflicts().is_err());
    });
}
