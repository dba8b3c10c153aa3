//! `cargo xtask sweeps`, the command line of `piecework_crash::sweeps`.

use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

use anyhow::{Context, Result, bail};
use clap::Args;
use piecework_crash::sweeps;

#[derive(Args)]
pub struct Options {
    /// The `piecework` binary, of any build.
    #[arg(long, value_name = "FILE", default_value = "target/debug/piecework")]
    program: PathBuf,
    /// Seed for the sweeps and their faults [default: random].
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Number of rounds.
    #[arg(long, value_name = "N", default_value_t = 300)]
    rounds: u32,
    /// Run only the round with this number.
    #[arg(long, value_name = "N", requires = "seed", conflicts_with = "rounds")]
    round: Option<u32>,
    /// Rounds to run at once.
    #[arg(short = 'j', long, value_name = "N", default_value = "12")]
    parallelism: NonZeroUsize,
    /// Time after which a round counts as hung.
    #[arg(long, value_name = "SECONDS", default_value_t = 240)]
    timeout: u64,
    /// Continue after a round has failed.
    #[arg(long)]
    keep_going: bool,
}

/// Runs the rounds and prints their summary.
pub fn main(options: Options) -> Result<()> {
    let program = options.program.canonicalize().with_context(|| {
        format!("failed to find {}; build it or pass --program", options.program.display())
    })?;
    #[allow(clippy::disallowed_methods)] // The seed is printed, so the run can be repeated.
    let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    println!("seed {seed}");
    let directory = tempfile::Builder::new().prefix("piecework-sweeps-").tempdir()?;
    let summary = sweeps::run(&sweeps::Options {
        program,
        directory: directory.path().to_owned(),
        seed,
        rounds: options.round.map_or(0..options.rounds, |round| round..round + 1),
        parallelism: options.parallelism.get(),
        timeout: Duration::from_secs(options.timeout),
        keep_going: options.keep_going,
    });
    println!("{summary}");
    if !summary.violations.is_empty() {
        bail!("seed {seed} failed; see {}", directory.keep().display());
    }
    println!("no false exit code 0, lost result, second success or hang");
    Ok(())
}
