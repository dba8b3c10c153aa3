//! `cargo xtask crash` and `cargo xtask soak`, the command-line drivers of testing/crash.
//!
//! After a failure, the directory with the logs and evidence files is kept.

use std::{path::PathBuf, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::Args;
use piecework_crash::{AgentMode, Options, soak};

/// The development build of this checkout.
const PROGRAM: &str = "target/debug/piecework";
/// Every n-th soak sample is printed.
const SAMPLES_PER_LINE: usize = 6;

#[derive(Args)]
pub struct CrashOptions {
    /// Number of crash rounds.
    #[arg(long, value_name = "N", default_value_t = 30)]
    rounds: u32,
    /// Run the node agent as a separate process and kill it independently of the server.
    #[arg(long = "agent-apart")]
    separate_agent: bool,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Args)]
pub struct SoakOptions {
    /// Duration of the soak test.
    #[arg(long, value_name = "N", default_value_t = 30)]
    minutes: u32,
    #[command(flatten)]
    common: CommonOptions,
}

/// Options shared by both commands.
#[derive(Args)]
struct CommonOptions {
    /// Seed for the workload and the choice and timing of kills [default: random].
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// The `piecework` binary; `crash` needs one built with `--features crash-points`
    /// [default: the development build of this checkout].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// A prepared run and its temporary directory.
struct PreparedRun {
    options: Options,
    directory: tempfile::TempDir,
}

/// Runs `cargo xtask crash`.
///
/// # Errors
///
/// Fails if the binary or image cannot be built, or an invariant is violated.
pub fn run_crash(options: CrashOptions) -> Result<()> {
    if options.common.program.is_none() {
        build_with_crash_points()?;
    }
    let prepared = prepare(options.common)?;
    let agent = if options.separate_agent { AgentMode::Separate } else { AgentMode::InServer };
    let run = piecework_crash::run(prepared.options.clone(), agent, options.rounds, |summary| {
        if summary.rounds.is_multiple_of(10) {
            println!("{summary}");
        }
    });
    let summary = prepared.execute(run)?;
    println!("{summary}: no lost writes, duplicate runs or leaks");
    Ok(())
}

fn build_with_crash_points() -> Result<()> {
    let status = Command::new(env!("CARGO"))
        .args([
            "build",
            "--locked",
            "--package=piecework",
            "--features=crash-points",
            "--target-dir=target",
        ])
        .current_dir(find_workspace_root()?)
        .status()
        .context("failed to run cargo")?;
    ensure!(status.success(), "failed to build piecework with crash points: {status}");
    Ok(())
}

/// Runs `cargo xtask soak` and writes the samples to `target/bench/soak.json`.
///
/// # Errors
///
/// Fails if setup fails, an invariant is violated, resource usage grows or the samples cannot be
/// written.
pub fn run_soak(options: SoakOptions) -> Result<()> {
    let prepared = prepare(options.common)?;
    let duration = Duration::from_secs(u64::from(options.minutes) * 60);
    println!(
        "{:>8} {:>12} {:>12} {:>8} {:>12}",
        "minute", "memory, MiB", "descriptors", "threads", "store, MiB"
    );
    let mut samples = Vec::new();
    let options = prepared.options.clone();
    let run = soak::run(&options, duration, |sample| {
        if samples.len() % SAMPLES_PER_LINE == 0 {
            let soak::Sample { seconds, memory, descriptors, threads, store } = sample;
            println!(
                "{:>8.1} {memory:>12.1} {descriptors:>12} {threads:>8} {store:>12.1}",
                seconds / 60.0
            );
        }
        samples.push(*sample);
    });
    let stats = prepared.execute(run)?;
    let file = find_workspace_root()?.join("target/bench/soak.json");
    std::fs::create_dir_all(file.parent().context("the output path has no parent directory")?)?;
    std::fs::write(&file, serde_json::to_string_pretty(&samples)?)?;
    let verdict = if duration < soak::MIN_DURATION {
        "too short to check resource growth"
    } else {
        "no resource growth"
    };
    println!("{stats}: no lost writes or leaks, {verdict}\nwrote target/bench/soak.json");
    Ok(())
}

impl PreparedRun {
    fn execute<T>(self, run: impl Future<Output = Result<T>>) -> Result<T> {
        println!("seed {}", self.options.seed);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime
            .block_on(run)
            .map_err(|error| error.context(format!("see {}", self.directory.keep().display())))
    }
}

fn find_workspace_root() -> Result<PathBuf> {
    Ok(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?)
}

fn prepare(common: CommonOptions) -> Result<PreparedRun> {
    let checkout = find_workspace_root()?;
    let program = common.program.unwrap_or_else(|| checkout.join(PROGRAM));
    #[allow(clippy::disallowed_methods)] // The seed is printed, so the run can be repeated.
    let seed = common.seed.unwrap_or_else(|| rand::random::<u32>().into());
    ensure!(program.exists(), "{} does not exist: cargo build --bin piecework", program.display());
    let directory = tempfile::Builder::new().prefix("piecework-crash-").tempdir()?;
    let image = directory.path().join("image");
    let output =
        Command::new(checkout.join("scripts/images/busybox-image")).arg(&image).output()?;
    ensure!(output.status.success(), "busybox-image: {}", String::from_utf8_lossy(&output.stderr));
    let options = Options { program, image, directory: directory.path().to_owned(), seed };
    Ok(PreparedRun { options, directory })
}
