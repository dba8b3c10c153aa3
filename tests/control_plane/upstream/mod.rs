//! Differential and interoperability tests against the upstream binaries that `scripts/kubernetes`
//! installs. Every accepted difference is listed with its reason.

mod agent;
mod bucket_files;
mod client_tools;
mod control_plane;
mod creates;
mod credentials;
mod cron_job_controller;
mod custom_resources;
mod difference;
mod injection;
mod job_controller;
mod kubeadm;
mod kubelet;
mod portable_jobs;
mod responses;
mod same_command;
mod shared_bucket;
mod target_check;
mod updates;
mod variants;
mod watch;
mod workload_controllers;

use std::path::Path;

use libtest_mimic::Trial;
use piecework_fixture::{Bucket, etcd::Etcd, has_kubernetes, kubernetes::Kubernetes};
use piecework_harness::{Requirement, guard};

pub fn list_trials() -> Vec<Trial> {
    let trials = [
        trial("create responses match upstream", Kubernetes::start, creates::compare),
        trial("update responses match upstream", Kubernetes::without_controllers, updates::compare),
        trial(
            "lists and errors match upstream",
            Kubernetes::without_controllers,
            responses::compare,
        ),
        trial(
            "an edited schedule counts from the edit",
            Kubernetes::without_controllers,
            cron_job_controller::edit_while_stopped,
        ),
        trial(
            "Job outcomes match with either server and either controller",
            Kubernetes::start,
            job_controller::compare,
        ),
        trial("a check finds what blocks a Job there", Kubernetes::start, target_check::check),
        trial("workload rollouts match upstream", Kubernetes::start, workload_controllers::compare),
    ];
    let mut trials = Vec::from(trials);
    trials.push(guard(agent::trial(), &[Requirement::Root]));
    trials.push(guard(credentials::trial(), &[Requirement::Root, Requirement::Program("openssl")]));
    trials.push(kubelet_trial("commands run with nothing installed", portable_jobs::check));
    trials.push(kubelet_trial("commands run with injected containers", injection::check_commands));
    let with_bucket = [
        kubelet_trial("results in a bucket outlast their Pods and Job", bucket_files::check),
        kubelet_trial("a bucket that refuses the keys stops the Job", credentials::check_bucket),
        kubelet_trial("injected containers decide nothing", injection::check_items),
        kubelet_trial("a bucket works with injected containers", injection::check_bucket),
        guard(same_command::trial(), kubelet::REQUIREMENTS),
    ];
    trials.extend(with_bucket.map(|trial| guard(trial, &[Bucket::REQUIREMENT])));
    if std::env::var_os("BENCH_KUBELET").is_some() {
        trials.push(kubelet_trial("benchmark of batches", bucket_files::measure_batches));
    }
    trials.extend(client_tools::trials());
    trials.extend(control_plane::trials());
    trials.extend(custom_resources::trials());
    trials.extend(shared_bucket::list_trials());
    let requirements = [
        Requirement::Tool("Kubernetes and Helm (scripts/kubernetes)", has_kubernetes),
        Requirement::Program("etcd"),
    ];
    trials.into_iter().map(|trial| guard(trial, &requirements)).collect()
}

fn trial(
    name: &str,
    start: fn(Etcd) -> Kubernetes,
    check: impl AsyncFnOnce(&Kubernetes) + Send + 'static,
) -> Trial {
    Trial::test(format!("control_plane::upstream::{name}"), move || {
        let upstream = start(Etcd::start(1, None));
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(check(&upstream));
        Ok(())
    })
}

fn kubelet_trial(name: &str, check: fn(&kubelet::Cluster)) -> Trial {
    let trial = Trial::test(format!("control_plane::upstream::kubelet::{name}"), move || {
        // Namespaces belong to a thread, and the harness reuses its threads.
        let thread = std::thread::spawn(move || check(&kubelet::Cluster::start()));
        thread.join().map_err(|_| "see the panic above".into())
    });
    guard(trial, kubelet::REQUIREMENTS)
}

async fn build_client(kubeconfig: &Path) -> kube::Client {
    let kubeconfig = kube::config::Kubeconfig::read_from(kubeconfig).unwrap();
    kube::Client::try_from(
        kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.unwrap(),
    )
    .unwrap()
}
