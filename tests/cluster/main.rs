//! Three servers, three etcd members and four agents with real containers, each on a machine of its own, under a schedule of failures that
//! follows from a seed.
//!
//! In: how many schedules (`CLUSTER_SCHEDULES`, else those of every test run), the first seed (`CLUSTER_SEED`). Out: every Job reached the
//! outcome that its script says, the auditors of the simulation found every Pod counted once, and what clients saw of the API is
//! linearizable.
//! Never: an interface outside of the namespaces that this process makes; a wait for a time instead of the cluster's own signs of life.
#![allow(clippy::unwrap_used)]

mod balancer;
#[path = "../fixture/etcd_certificates.rs"]
mod etcd_certificates;
#[path = "../fixture/etcd.rs"]
#[allow(dead_code)]
mod etcd_fixture;
mod failures;
#[path = "../fixture/mod.rs"]
mod fixture;
mod load;
#[path = "../fixture/network.rs"]
#[allow(dead_code)]
mod network;
mod observer;
mod registers;
mod topology;

use std::sync::{Arc, Mutex, PoisonError};

use libtest_mimic::{Arguments, Trial};
use piecework_harness::{Requirement, guard};
use tokio::{runtime::Runtime, sync::watch};
use topology::Sites;

/// Schedules of every test run; `make test-cluster` runs fifty.
const SCHEDULES: u64 = 6;

fn main() {
    let mut arguments = Arguments::from_args();
    if Requirement::Root.is_met() && !arguments.list {
        // May have to download a package. Then, before there is a second thread:
        fixture::busybox_layout();
        network::enter_own_network();
    }
    // One cluster for all: its schedules follow each other.
    arguments.test_threads = Some(1);
    let number = |name: &str, usual: u64| std::env::var(name).ok().map_or(usual, |text| text.parse().expect("a number"));
    let first = number("CLUSTER_SEED", 1);
    let stage = Arc::new(Mutex::new(None));
    let trials = (first..first + number("CLUSTER_SCHEDULES", SCHEDULES))
        .map(|seed| {
            let stage = stage.clone();
            let trial = Trial::test(format!("failures of seed {seed}"), move || {
                stage.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(Stage::new).play(seed);
                Ok(())
            });
            guard(trial, &[Requirement::Root, Requirement::Program("etcd")])
        })
        .collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    if let Some(stage) = stage.lock().unwrap_or_else(PoisonError::into_inner).take() {
        stage.close();
    }
    conclusion.exit();
}

struct Stage {
    runtime: Runtime,
    sites: Sites,
    observer: observer::Observer,
}

impl Stage {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (sites, observer) = runtime.block_on(async {
            let mut sites = Sites::new();
            // Before the first server writes anything, so that the auditors know all.
            let observer = observer::Observer::new(sites.store().await).await;
            sites.start().await;
            (sites, observer)
        });
        Stage { runtime, sites, observer }
    }

    fn play(&mut self, seed: u64) {
        let Stage { runtime, sites, observer } = self;
        runtime.block_on(async {
            observer.name(format!("seed {seed}"));
            let jobs = load::jobs(seed);
            let clients = sites.clients().await;
            load::create(&clients[(seed % 3) as usize], &jobs).await;
            let (beat, beats) = watch::channel(0);
            observer.beat = beat;
            let registers = registers::exercise(seed, &clients, &beats).await;

            let plan = failures::plan(seed);
            println!("seed {seed}: {plan:?}");
            for step in plan {
                observer.beats(step.after).await;
                observer.note(format!("{:?} begins", step.failure));
                sites.begin(step.failure);
                observer.beats(step.lasts).await;
                observer.note(format!("{:?} ends", step.failure));
                sites.end(step.failure);
                // Creations whose answers somebody did not get may have happened.
                observer.audit.surplus += load::MOST_PARALLEL;
            }
            observer.settled().await;

            observer.beat = watch::channel(0).0;
            drop(beats);
            let history = registers.finish().await;
            for client in &clients {
                load::check(client, &jobs).await.unwrap_or_else(|why| observer.fail(&why));
            }
            history.unwrap_or_else(|why| observer.fail(&why));
            observer.books_are_right();
            for job in &jobs {
                observer.audit.deletion_asked(&job.name);
            }
            load::delete(&clients[0], &jobs).await;
            observer.empty().await;
        });
    }

    fn close(mut self) {
        self.sites.stop();
    }
}
