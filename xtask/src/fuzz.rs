//! `cargo xtask fuzz`: runs fuzz targets on mutated inputs for a given time.
//!
//! Prints each target's throughput, peak memory and slowest input. A failing input is saved in
//! `target/fuzz`, and the command that reproduces it is printed.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, Result, bail};
use clap::Args;
use piecework_fuzzing::{FuzzTarget, campaign, find_target, mutation, targets};

/// An input that takes more CPU time than this fails. At these input sizes it indicates quadratic
/// behaviour.
const SLOW_MILLISECONDS: u128 = 2000;
/// A target is stopped after this many failures.
const MAX_FAILURES: usize = 10;

#[derive(Args)]
pub struct Options {
    /// Fuzz target to run; can be repeated [default: all].
    #[arg(long = "target", value_name = "NAME", value_parser = parse_target)]
    targets: Vec<FuzzTarget>,
    /// Time to spend on each target.
    #[arg(long, value_name = "N", default_value_t = 10)]
    seconds: u64,
    /// Seed of the first input.
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    first: u64,
    /// Run only the input with this seed, with full output.
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Run only the input in this file.
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
}

fn parse_target(name: &str) -> Result<FuzzTarget, String> {
    find_target(name).ok_or_else(|| {
        let names: Vec<&str> = targets().iter().map(|target| target.name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

/// Runs `cargo xtask fuzz`.
///
/// # Errors
///
/// Fails if any input fails its target, or an input file cannot be read or saved.
pub fn main(mut options: Options) -> Result<()> {
    if options.targets.is_empty() {
        options.targets = targets();
    }
    if options.seed.is_some() || options.input.is_some() {
        return run_single_input(&options);
    }
    // Panics are caught and reported by `run`.
    std::panic::set_hook(Box::new(|_| {}));
    let mut failures = 0;
    println!(
        "{:<24} {:>12} {:>10} {:>12} {:>16}",
        "target", "inputs", "inputs/s", "worst bytes", "slowest"
    );
    for target in &options.targets {
        failures += run(target, options.first, options.seconds)?;
    }
    if failures > 0 {
        bail!("{failures} inputs failed");
    }
    Ok(())
}

/// Runs one input with full output.
fn run_single_input(options: &Options) -> Result<()> {
    for target in &options.targets {
        let input = match (&options.input, options.seed) {
            (Some(file), _) => {
                fs::read(file).with_context(|| format!("reading {}", file.display()))?
            }
            (None, seed) => {
                mutation::Mutator::new(*target).generate_input(seed.unwrap_or_default())
            }
        };
        println!(
            "{}: {} bytes: {}",
            target.name,
            input.len(),
            String::from_utf8_lossy(&input[..input.len().min(2000)])
        );
        let (peak, milliseconds) = check_timed(target, &input);
        println!("{} bytes of memory, {milliseconds} ms", peak.map_err(anyhow::Error::msg)?);
    }
    Ok(())
}

/// Returns the outcome and the CPU time in milliseconds. Wall time would depend on the host's load.
fn check_timed(target: &FuzzTarget, input: &[u8]) -> (Result<usize, String>, u128) {
    let before = read_cpu_nanoseconds();
    let outcome = campaign::check(target, input);
    (outcome, read_cpu_nanoseconds().saturating_sub(before) / 1_000_000)
}

/// Returns this thread's CPU time (see schedstat in proc(5)).
fn read_cpu_nanoseconds() -> u128 {
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split_whitespace().next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Fuzzes one target and returns the number of failures.
fn run(target: &FuzzTarget, first: u64, seconds: u64) -> Result<usize> {
    let mutator = mutation::Mutator::new(*target);
    #[allow(clippy::disallowed_methods)] // The time budget is in real time.
    let start = Instant::now();
    let (mut failures, mut peak_bytes, mut slowest, mut number) = (0, 0, (0, first), first);
    while start.elapsed().as_secs() < seconds && failures < MAX_FAILURES {
        let input = mutator.generate_input(number);
        let (outcome, milliseconds) = check_timed(target, &input);
        let failure = match outcome {
            Err(failure) => Some(failure),
            Ok(_) if milliseconds > SLOW_MILLISECONDS => Some(format!(
                "{}: {} bytes of input took {milliseconds} ms",
                target.name,
                input.len()
            )),
            Ok(peak) => {
                peak_bytes = peak_bytes.max(peak);
                slowest = slowest.max((milliseconds, number));
                None
            }
        };
        if let Some(failure) = failure {
            failures += 1;
            let brief: String = failure.chars().take(2000).collect();
            println!("{brief}\n  cargo xtask fuzz --target {} --seed {number}", target.name);
            save_input(target, number, &input)?;
        }
        number += 1;
    }
    let inputs = number - first;
    let rate = inputs as f64 / start.elapsed().as_secs_f64();
    println!(
        "{:<24} {inputs:>12} {rate:>10.0} {peak_bytes:>12} {:>6} ms {:>6}",
        target.name,
        slowest.0,
        format!("#{}", slowest.1)
    );
    Ok(failures)
}

fn save_input(target: &FuzzTarget, number: u64, input: &[u8]) -> Result<()> {
    let directory = Path::new("target/fuzz");
    fs::create_dir_all(directory)?;
    let path = directory.join(format!("{}-{number}", target.name));
    fs::write(&path, input).with_context(|| format!("writing {}", path.display()))
}
