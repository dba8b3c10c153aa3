//! Runs three servers, three etcd members and four agents with real containers under seeded failure
//! schedules. Hosts are private network namespaces.
//!
//! Every Job must reach its expected outcome, the simulation's auditors must find no violation, and
//! the API must be linearizable. `CLUSTER_SCHEDULES` sets the number of schedules and
//! `CLUSTER_SEED` the first seed.
#![allow(clippy::unwrap_used)]

mod balancer;
mod failures;
mod load;
mod observer;
mod registers;
mod topology;

use std::sync::Arc;

use libtest_mimic::{Arguments, Trial};
use parking_lot::Mutex;
use piecework_fixture::{SharedHistory, network};
use piecework_harness::{Requirement, guard};
use tokio::{runtime::Runtime, sync::watch};
use topology::Topology;

/// The default number of schedules. `make test-cluster` runs fifty.
const SCHEDULES: u64 = 6;

fn main() {
    piecework_harness::fail_on_leaks();
    let mut arguments = Arguments::from_args();
    if Requirement::Root.is_met() && !arguments.list {
        // The namespace must be entered while the process is single-threaded.
        network::enter_own_network();
    }
    // The schedules share one cluster, so they run serially.
    arguments.test_threads = Some(1);
    let read_env_number = |name: &str, default: u64| {
        std::env::var(name).ok().map_or(default, |text| text.parse().expect("expected a number"))
    };
    let first_seed = read_env_number("CLUSTER_SEED", 1);
    let cluster = Arc::new(Mutex::new(None));
    let trials = (first_seed..first_seed + read_env_number("CLUSTER_SCHEDULES", SCHEDULES))
        .map(|seed| {
            let cluster = cluster.clone();
            let trial = Trial::test(format!("failures of seed {seed}"), move || {
                cluster.lock().get_or_insert_with(TestCluster::new).run_schedule(seed);
                Ok(())
            });
            guard(guard(trial, &[Requirement::Root]), &SharedHistory::REQUIREMENTS)
        })
        .collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    if let Some(cluster) = cluster.lock().take() {
        cluster.close();
    }
    conclusion.exit();
}

struct TestCluster {
    runtime: Runtime,
    topology: Topology,
    observer: observer::Observer,
}

impl TestCluster {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let (topology, observer) = runtime.block_on(async {
            let mut topology = Topology::new();
            // Start watching before any server writes, so that the auditors see every change.
            let observer = observer::Observer::new(topology.open_store().await).await;
            topology.start().await;
            (topology, observer)
        });
        TestCluster { runtime, topology, observer }
    }

    fn run_schedule(&mut self, seed: u64) {
        let TestCluster { runtime, topology, observer } = self;
        runtime.block_on(async {
            observer.set_name(format!("seed {seed}"));
            let jobs = load::generate_jobs(seed);
            let clients = topology.build_clients().await;
            load::create(&clients[(seed % 3) as usize], &jobs).await;
            observer.wait_for_jobs(jobs.len()).await;
            let (heartbeat, heartbeats) = watch::channel(0);
            observer.heartbeat = heartbeat;
            let registers = registers::start_clients(seed, &clients, &heartbeats).await;

            let plan = failures::generate_schedule(seed);
            println!("seed {seed}: {plan:?}");
            for step in plan {
                observer.wait_for_heartbeats(step.delay).await;
                observer.log(format!("{:?} begins", step.failure));
                topology.inject(step.failure);
                observer.wait_for_heartbeats(step.duration).await;
                observer.log(format!("{:?} ends", step.failure));
                topology.recover(step.failure);
                // Creates whose responses were lost may have succeeded.
                observer.audit.allowed_extra_pods += load::MAX_PARALLELISM;
            }
            observer.wait_until_settled().await;

            observer.heartbeat = watch::channel(0).0;
            drop(heartbeats);
            let history = registers.finish().await;
            for client in &clients {
                load::check(client, &jobs).await.unwrap_or_else(|reason| observer.fail(&reason));
            }
            history.unwrap_or_else(|reason| observer.fail(&reason));
            observer.check_counters();
            for job in &jobs {
                observer.audit.expect_deletion(&job.name);
            }
            load::delete(&clients[0], &jobs).await;
            observer.wait_until_empty().await;
        });
    }

    fn close(mut self) {
        self.topology.stop();
    }
}
