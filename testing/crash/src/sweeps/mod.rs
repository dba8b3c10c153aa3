//! Runs sweeps through the command line under faults, and compares their results with a ledger.
//!
//! Rounds share nothing. Each derives a `plan` from the seed and its number, and has its own
//! network namespace with a `cluster` of one or two `machine`s. Its items write to a `ledger` that
//! no fault affects. `round` injects the faults and judges what each `client` has delivered.

mod client;
mod cluster;
mod ledger;
mod machine;
mod plan;
mod proxy;
mod round;

use std::{
    collections::BTreeMap, fmt, fs, ops::Range, panic, path::PathBuf, sync::mpsc, thread,
    time::Duration,
};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use tokio::time::Instant;

use plan::Plan;

/// Options of a series of rounds.
#[derive(Debug, Clone)]
pub struct Options {
    /// The absolute path of the `piecework` binary.
    pub program: PathBuf,
    /// An empty directory, in which each failed round leaves its logs and disk images.
    pub directory: PathBuf,
    pub seed: u64,
    /// The numbers of the rounds to run.
    pub rounds: Range<u32>,
    /// How many rounds run at once.
    pub parallelism: usize,
    /// A round that takes longer than this hangs.
    pub timeout: Duration,
    /// Whether to start more rounds after one has failed.
    pub keep_going: bool,
}

/// A way in which a round fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// A command exited with 0, but its output or files differ from the ledger.
    FalseSuccess,
    /// `results` failed although the results were within the configured size.
    LostResult,
    /// The history has two successes of one item.
    SecondSuccess,
    /// An item started after the history had shown its success.
    RepeatedAfterSuccess,
    /// A command did not outlast the faults, or failed with the wrong exit code.
    CommandFailed,
    Hang,
    /// The round could not continue, for example because a server did not start.
    Aborted,
}

/// The first occurrence of each kind of violation in a round.
#[derive(Debug, Default)]
struct Findings(BTreeMap<Violation, String>);

impl Findings {
    fn add(&mut self, violation: Violation, message: String) {
        self.0.entry(violation).or_insert(message);
    }

    fn check(&mut self, violation: Violation, result: Result<()>) {
        if let Err(error) = result {
            self.add(violation, format!("{error:#}"));
        }
    }
}

/// The outcome of a series of rounds.
#[derive(Debug, Default)]
pub struct Summary {
    pub rounds: u32,
    /// The numbers of the rounds in which each violation occurred.
    pub violations: BTreeMap<Violation, Vec<u32>>,
    /// How many faults of each kind the rounds had in their plans.
    pub faults: BTreeMap<&'static str, u32>,
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} rounds", self.rounds)?;
        for (name, count) in &self.faults {
            write!(formatter, ", {name}: {count}")?;
        }
        for (violation, rounds) in &self.violations {
            write!(formatter, "\n{violation:?}: {} in rounds {rounds:?}", rounds.len())?;
        }
        Ok(())
    }
}

/// Runs the rounds, and prints the outcome of each. Needs root.
pub fn run(options: &Options) -> Summary {
    let mut summary = Summary::default();
    let mut pending = options.rounds.clone();
    let (sender, finished) = mpsc::channel();
    let mut running = 0;
    thread::scope(|scope| {
        loop {
            while running < options.parallelism
                && (options.keep_going || summary.violations.is_empty())
                && let Some(number) = pending.next()
            {
                let plan = Plan::generate(options.seed, number);
                for name in plan.name_faults() {
                    *summary.faults.entry(name).or_default() += 1;
                }
                let sender = &sender;
                scope.spawn(move || {
                    let outcome = panic::catch_unwind(|| run_round(options, number, &plan));
                    sender.send((number, outcome)).ok();
                });
                running += 1;
            }
            if running == 0 {
                break;
            }
            let (number, outcome) = finished.recv().expect("the sender outlives the loop");
            let findings = outcome.unwrap_or_else(|payload| panic::resume_unwind(payload));
            running -= 1;
            summary.rounds += 1;
            for violation in findings.0.into_keys() {
                summary.violations.entry(violation).or_default().push(number);
            }
        }
    });
    summary
}

/// Moves the calling thread to a new network namespace, and runs a round there.
fn run_round(options: &Options, number: u32, plan: &Plan) -> Findings {
    let started = Instant::now();
    let directory = options.directory.join(format!("round-{number}"));
    let mut findings = Findings::default();
    let mut execute = || {
        unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(round::run(options, plan, &directory, &mut findings))
    };
    let result = execute();
    findings.check(Violation::Aborted, result);

    let title = format!("round {number} ({:.0?})", started.elapsed());
    if findings.0.is_empty() {
        println!("{title} passed: {plan}");
        fs::remove_dir_all(&directory).ok();
    } else {
        let mut report = format!("{title} FAILED: {plan}\n");
        for (violation, message) in &findings.0 {
            report += &format!("  {violation:?}: {message}\n");
        }
        let seed = options.seed;
        println!(
            "{report}  see {}; repeat with --seed {seed} --round {number}",
            directory.display()
        );
    }
    findings
}
