//! The one binary: shim mode first (before any thread exists), then the command line.
//!
//! In: arguments, environment, signals. Out: exit codes and one-line errors. Never: a rule of the API or of a controller.

mod agent;
mod allocator;
mod arguments;
mod authority;
mod bench;
mod blocking_threads;
mod containers;
mod controllers_only;
mod crash_point;
mod data_directory;
mod ephemeral;
mod house;
mod idle_memory;
mod image;
mod kubeconfig;
mod memory_limit;
mod node_directory;
mod node_options;
mod page_holes;
mod plan;
mod program_text;
mod registry_options;
mod retries;
mod run;
mod server;
mod signals;
mod spare_blocks;
mod store;
mod token;
mod verbs;
mod without_root;

use std::{
    io::{IsTerminal, Write},
    process::ExitCode,
    time::Duration,
};

use clap::Parser;
use piecework_telemetry::{LogQueue, format_error_chain};
use tracing_subscriber::{layer::SubscriberExt, util::SubscriberInitExt};

use crate::{arguments::Command, crash_point::CrashPoint};

/// How long work that blocks may go on when everything else has ended.
const LAST_WORK_TIMEOUT: Duration = Duration::from_secs(10);

/// Open files that the server may have where the machine allows them, as in deploy/systemd: every connection, log and program is one or
/// more.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Shells start programs with a limit of 1,024, which they may raise. Containers have limits of their own.
fn allow_open_files() {
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(RLIMIT_NOFILE)
        && soft < hard.min(MAX_OPEN_FILES)
    {
        let _ = setrlimit(RLIMIT_NOFILE, hard.min(MAX_OPEN_FILES), hard);
    }
}

fn main() -> ExitCode {
    // The spawner forks shims, which only a process with one thread may do. So this comes before everything else.
    let arguments: Vec<std::ffi::OsString> = std::env::args_os().collect();
    if let Some(code) = piecework_runtime::shim::dispatch(&arguments) {
        return ExitCode::from(code);
    }
    allow_open_files();
    idle_memory::without_large_pages();
    allocator::one_heap_for_all_threads();
    let mut arguments = match arguments::Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // Help and version go to stdout with 0; a wrong command line is the user's to correct: 2.
            let code = if error.use_stderr() { 2 } else { 0 };
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let mut log = LogQueue::default();
    init_tracing(arguments.verbose, log.clone());
    if matches!(arguments.command, Command::Server(_) | Command::Agent(_) | Command::Run(_) | Command::Bench(_)) {
        // What is made for containers, their users must be able to read. What is private is made so by name.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    }
    // Also before any thread exists: the kernel moves a process with one thread only.
    let stay = match without_root::enter(&mut arguments.command) {
        Ok(stay) => stay,
        Err(error) => {
            eprintln!("piecework: {}", format_error_chain(&*error));
            return ExitCode::FAILURE;
        }
    };
    if matches!(arguments.command, Command::Server(_) | Command::Agent(_) | Command::Controllers(_)) {
        log.start(std::io::stderr());
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.on_thread_start(allocator::thread_begins).on_thread_stop(allocator::thread_ends);
    builder.on_thread_park(idle_memory::before_sleep).enable_all();
    let runtime = match blocking_threads::runtime(&mut builder) {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("piecework: cannot start the async runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(dispatch(arguments.command)).unwrap_or_else(|error| {
        let _ = log.write_all(format!("piecework: {}\n", format_error_chain(&*error)).as_bytes());
        ExitCode::FAILURE
    });
    // What still waits for a disk goes on at the next start.
    runtime.shutdown_timeout(LAST_WORK_TIMEOUT);
    if let Some(stay) = stay
        && let Err(error) = stay.end()
    {
        tracing::warn!(%error, "what keeps the containers' namespaces stays until the next start");
    }
    log.finish();
    code
}

async fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Server(options) => server::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Agent(options) => agent::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Token(options) => token::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Controllers(options) => controllers_only::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Run(options) => run::main(options).await,
        Command::Kubeconfig(options) => kubeconfig::main(options).map(|()| ExitCode::SUCCESS),
        Command::Store(options) => store::tools::main(options.command).await.map(|()| ExitCode::SUCCESS),
        Command::Image(options) => image::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Bench(options) => bench::main(options).await.map(|()| ExitCode::SUCCESS),
        Command::Verb(verb) => verbs::main(verb).await,
    }
}

/// Logs go to stderr; `RUST_LOG` overrides what `-v` chooses.
fn init_tracing(verbose: u8, log: LogQueue) {
    let default = match verbose {
        // kube logs each failed request, which the verbs report themselves.
        0 => "warn,piecework=info,kube_client=off",
        1 => "info",
        _ => "debug",
    };
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(default));
    let ansi = std::io::stderr().is_terminal();
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || log.clone()).with_ansi(ansi).with_target(false);
    // Standard error may be a full disk, or a pipe that nobody reads any more: to tell that there would end the program.
    let subscriber = subscriber.log_internal_errors(false).finish();
    match CrashPoint::from_environment() {
        Some(point) => subscriber.with(point).init(),
        None => subscriber.init(),
    }
}
