//! `piecework-bench`: benchmarks for the control plane and the container runtime.
//!
//! Each of the [`workloads`] is one subcommand that measures one kind of load. [`compare`] measures
//! a `piecework` binary against an older one and against other systems, and the [`suites`] are
//! longer runs. All only report measurements; there are no pass or fail thresholds.

mod busybox;
mod cli;
mod cluster;
mod compare;
mod containerd;
mod directories;
mod nodes;
mod peers;
mod report;
mod server;
mod suites;
mod usage;
mod workloads;

use std::process::ExitCode;

use clap::Parser;
use piecework::process::{self, Process};

use crate::cli::{Arguments, Command, Workload};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let Arguments { verbose, options, command } = match process::bootstrap() {
        Some(code) => return code,
        None => Arguments::parse(),
    };
    process::reset_umask();
    let mut process = Process::new(verbose);
    match command {
        Command::Compare(comparisons) => process
            .run(async { compare::run(&comparisons, &options).await.map(|()| ExitCode::SUCCESS) }),
        Command::Suite { name } => match suites::run(name, &options) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => process.report_error(&error),
        },
        Command::Workload(mut workload) => {
            if let Workload::Containers(containers) = &mut *workload
                && let Err(error) = process.enter_rootless(&mut containers.data_dir)
            {
                return process.report_error(&error);
            }
            process.run(async {
                workloads::run(&workload, &options).await.map(|()| ExitCode::SUCCESS)
            })
        }
    }
}
