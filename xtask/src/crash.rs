//! `cargo xtask crash` and `cargo xtask soak`: a real server with real containers, killed again and again, or kept busy for a long time
//! (testing/crash).
//!
//! In: how many rounds or minutes, from which seed. Out: what was done and found; after a failure, the directory with the server's log and
//! the evidence.
//! Never: ends processes that it did not start.

use std::{path::PathBuf, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::Args;
use piecework_crash::{Agent, Options, soak};

/// The development build of this checkout.
const PROGRAM: &str = "target/debug/piecework";
/// Samples of a soak that make one line.
const SAMPLES_PER_LINE: usize = 6;

#[derive(Args)]
pub struct CrashOptions {
    /// How often something is killed.
    #[arg(long, value_name = "N", default_value_t = 30)]
    rounds: u32,
    /// The node agent is a process of its own, and either it or the server is killed.
    #[arg(long)]
    agent_apart: bool,
    #[command(flatten)]
    story: StoryOptions,
}

#[derive(Args)]
pub struct SoakOptions {
    /// How long the server works.
    #[arg(long, value_name = "N", default_value_t = 30)]
    minutes: u32,
    #[command(flatten)]
    story: StoryOptions,
}

/// What both commands are told.
#[derive(Args)]
struct StoryOptions {
    /// Decides what is created, who is killed, and when [default: another one each time].
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// The `piecework` binary; `crash` needs one built with `--features crash-points`
    /// [default: the development build of this checkout].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Ready to begin.
struct Story {
    options: Options,
    directory: tempfile::TempDir,
}

pub fn crash(options: CrashOptions) -> Result<()> {
    if options.story.program.is_none() {
        build_with_crash_points()?;
    }
    let story = prepare(options.story)?;
    let agent = if options.agent_apart { Agent::Apart } else { Agent::InServer };
    let run = piecework_crash::run(story.options.clone(), agent, options.rounds, |summary| {
        if summary.rounds.is_multiple_of(10) {
            println!("{summary}");
        }
    });
    let summary = story.carry_out(run)?;
    println!("{summary}: all there, nothing twice, nothing left");
    Ok(())
}

fn build_with_crash_points() -> Result<()> {
    let status = Command::new(env!("CARGO"))
        .args(["build", "--locked", "--package=piecework", "--features=crash-points", "--target-dir=target"])
        .current_dir(checkout()?)
        .status()
        .context("failed to run cargo")?;
    ensure!(status.success(), "failed to build piecework with crash points: {status}");
    Ok(())
}

pub fn soak(options: SoakOptions) -> Result<()> {
    let story = prepare(options.story)?;
    let time = Duration::from_secs(u64::from(options.minutes) * 60);
    println!("{:>8} {:>12} {:>12} {:>8} {:>12}", "minute", "memory, MiB", "descriptors", "threads", "store, MiB");
    let mut samples = Vec::new();
    let options = story.options.clone();
    let run = soak::run(&options, time, |sample| {
        if samples.len() % SAMPLES_PER_LINE == 0 {
            let soak::Sample { seconds, memory, descriptors, threads, store } = sample;
            println!("{:>8.1} {memory:>12.1} {descriptors:>12} {threads:>8} {store:>12.1}", seconds / 60.0);
        }
        samples.push(*sample);
    });
    let work = story.carry_out(run)?;
    let file = checkout()?.join("target/bench/soak.json");
    std::fs::create_dir_all(file.parent().context("a file has a directory")?)?;
    std::fs::write(&file, serde_json::to_string_pretty(&samples)?)?;
    let verdict = if time < soak::SHORTEST { "too short to say whether anything grows" } else { "nothing grows" };
    println!("{work}: all there, nothing left, {verdict}\nwritten: target/bench/soak.json");
    Ok(())
}

impl Story {
    fn carry_out<T>(self, run: impl Future<Output = Result<T>>) -> Result<T> {
        println!("seed {}", self.options.seed);
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(run).map_err(|error| error.context(format!("see {}", self.directory.keep().display())))
    }
}

fn checkout() -> Result<PathBuf> {
    Ok(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?)
}

fn prepare(told: StoryOptions) -> Result<Story> {
    let checkout = checkout()?;
    let program = told.program.unwrap_or_else(|| checkout.join(PROGRAM));
    #[allow(clippy::disallowed_methods)] // Another story each time, told by the number that is printed.
    let seed = told.seed.unwrap_or_else(|| rand::random::<u32>().into());
    ensure!(program.exists(), "{} does not exist: cargo build --bin piecework", program.display());
    let directory = tempfile::Builder::new().prefix("piecework-crash-").tempdir()?;
    let image = directory.path().join("image");
    let made = Command::new(checkout.join("scripts/busybox-image")).arg(&image).output()?;
    ensure!(made.status.success(), "busybox-image: {}", String::from_utf8_lossy(&made.stderr));
    let options = Options { program, image, directory: directory.path().to_owned(), seed };
    Ok(Story { options, directory })
}
