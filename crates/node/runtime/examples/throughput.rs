//! Measures containers per second (busybox `true` with namespaces, cgroups and seccomp), for
//! comparison with the table in stack.md.
//!
//! Usage: `throughput SHIM COUNT CONCURRENCY host|own`
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::{path::PathBuf, sync::Arc, time::Instant};

use piecework_runtime::{
    ContainerSpec, Resources, Runtime, SandboxSpec,
    linux::{LinuxOptions, LinuxRuntime},
};

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, shim, count, concurrency, network] = &arguments[..] else {
        panic!(
            "usage: throughput SHIM COUNT CONCURRENCY host|own (with /var/tmp/runtime/busybox \
             from the tests)"
        )
    };
    let (count, concurrency): (usize, usize) =
        (count.parse().unwrap(), concurrency.parse().unwrap());
    let root = PathBuf::from(format!("/var/tmp/runtime/throughput-{}", std::process::id()));
    std::fs::create_dir_all(&root).unwrap();
    let options = LinuxOptions {
        root: root.join("runtime"),
        shim: shim.into(),
        shim_args: vec!["shim".into()],
        cni: None,
        lifetime: Default::default(),
        rlimits: Vec::new(),
    };
    let runtime = LinuxRuntime::open(options).unwrap();
    let own_network = network == "own";
    let permits = Arc::new(tokio::sync::Semaphore::new(concurrency));
    let started_at = Instant::now();
    let mut tasks = Vec::new();
    for number in 0..count {
        let runtime = runtime.clone();
        let permits = permits.clone();
        let root = root.clone();
        tasks.push(tokio::spawn(async move {
            let _permit = permits.acquire().await.unwrap();
            run_container(&runtime, &root, number, own_network).await
        }));
    }
    let mut phases = [0.0; 4];
    for task in tasks {
        for (sum, phase) in phases.iter_mut().zip(task.await.unwrap()) {
            *sum += phase;
        }
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let [create, start, wait, remove] = phases.map(|sum| sum / count as f64 * 1e3);
    println!(
        "{count} containers, {concurrency} at a time, {network} network: {:.0}/s; \
         mean ms: sandbox {create:.1}, start {start:.1}, wait {wait:.1}, remove {remove:.1}",
        count as f64 / seconds
    );
    runtime.close_empty().await.unwrap();
    std::fs::remove_dir_all(root).unwrap();
}

/// Runs one container in a new sandbox and returns the seconds spent in each phase.
async fn run_container(
    runtime: &LinuxRuntime,
    root: &std::path::Path,
    number: usize,
    own_network: bool,
) -> [f64; 4] {
    let sandbox = format!("p{number}");
    let mut clock = Instant::now();
    let mut lap = || {
        let seconds = clock.elapsed().as_secs_f64();
        clock = Instant::now();
        seconds
    };
    let spec = SandboxSpec {
        id: sandbox.clone(),
        namespace: "default".into(),
        name: sandbox.clone(),
        hostname: sandbox.clone(),
        own_network,
        ..SandboxSpec::default()
    };
    runtime.create_sandbox(&spec).await.unwrap();
    let create = lap();
    let spec = ContainerSpec {
        id: format!("{sandbox}-c-0"),
        sandbox: sandbox.clone(),
        name: "c".into(),
        attempt: 0,
        layers: vec!["/var/tmp/runtime/busybox".into()],
        image: "busybox".into(),
        args: vec!["true".into()],
        resources: Resources { memory_limit_bytes: Some(64 << 20), ..Resources::default() },
        log_path: root.join(format!("{number}.log")),
        ..ContainerSpec::default()
    };
    runtime.start_container(&spec).await.unwrap();
    let start = lap();
    assert_eq!(runtime.wait_container(&spec.id).await.unwrap().exit_code, 0);
    let wait = lap();
    runtime.remove_sandbox(&sandbox).await.unwrap();
    [create, start, wait, lap()]
}
