//! Tests the runtime with real containers. Some tests run this binary again, as an agent to kill or
//! as a program inside a container.
#![allow(clippy::unwrap_used)]

mod attach;
mod cni;
mod confinement;
mod containerd;
mod devices;
mod escapes;
mod exec;
mod fd_exhaustion;
mod leaks;
mod lifecycle;
mod network;
mod pod_options;
mod recovery;
mod support;

use std::env;

fn main() {
    if let Some(root) = env::var_os(leaks::AGENT_ROOT_VAR) {
        return leaks::run_agent(root.into());
    }
    if let Some(root) = env::var_os(recovery::AGENT_ROOT_VAR) {
        return recovery::run_agent(root.into());
    }
    match env::args().nth(1).as_deref() {
        Some("--print-euid") => println!("EUID {}", nix::unistd::geteuid()),
        Some("--attempt-escapes") => escapes::attempt_escapes(),
        // Some tests count or exhaust this process's descriptors. cargo-nextest still runs them in
        // parallel, each in its own process.
        _ => piecework_harness::run_serially(),
    }
}
