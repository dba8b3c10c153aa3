//! A harness for tests that depend on the host: privileges, programs or kernel features.
//!
//! Rust's built-in harness decides at compile time which tests are ignored, so a test that returns
//! early on an unsuitable host counts as passed. Here a test declares its [`Requirement`]s, and is
//! reported as ignored when one is missing. When the `CI` environment variable is set, missing
//! privileges and programs fail the test instead.
//!
//! Set `harness = false` for the test target in `Cargo.toml`, then:
//!
//! ```no_run
//! use piecework_harness::{host_test, main};
//!
//! #[host_test(Root, Program("nft"))]
//! fn lists_the_ruleset() {
//!     let status = std::process::Command::new("nft").args(["list", "ruleset"]).status();
//!     assert!(status.unwrap().success());
//! }
//! ```
//!
//! A test whose parameter is a [`Variant`] becomes one test for each variant. [`smoke_test`]
//! declares a test in [`Tier::Smoke`]. Suites that build their list of tests at run time use
//! [`build_trial`] or [`build_variants`], and pass the tests to [`run_with`].
//!
//! A test binary also fails if its tests leave a process running. cargo-nextest runs the binary
//! once for each test, so it blames the right one.

mod leaks;
mod port;
mod postgres;
mod requirement;
mod tier;

use std::{env, panic, sync::LazyLock, thread};

#[doc(hidden)]
pub use inventory;
pub use leaks::fail_on_leaks;
use libtest_mimic::{Arguments, Trial};
pub use piecework_harness_macros::{host_test, smoke_test};
pub use port::reserve_port;
pub use postgres::Postgres;
pub use requirement::Requirement;
pub use tier::{Tier, Variant, build_variants};

/// Builds the tests of one function with [`host_test`] or [`smoke_test`].
#[doc(hidden)]
pub struct Registration(pub fn() -> Vec<Trial>);

inventory::collect!(Registration);

/// Returns a test that fails if `body` panics, and is [guarded](guard) by `requirements`.
pub fn build_trial(
    name: impl Into<String>,
    requirements: &[Requirement],
    body: impl FnOnce() + Send + 'static,
) -> Trial {
    let name = name.into();
    let trial = Trial::test(name.clone(), move || {
        // Tests change their thread's namespaces and credentials, so threads are not reused.
        let outcome = thread::Builder::new().name(name).spawn(body)?.join();
        outcome.map_err(|payload| panic::resume_unwind(payload))
    });
    guard(trial, requirements)
}

/// Runs the [`host_test`]s that the command line selects, then exits the process.
pub fn main() {
    run_with(Vec::new(), &[]);
}

/// Like [`main`], with additional tests that were built at run time, and with
/// `requirements` that apply to every test.
pub fn run_with(trials: Vec<Trial>, requirements: &[Requirement]) {
    let mut arguments = Arguments::from_args();
    arguments.test_threads =
        arguments.test_threads.or_else(|| env::var("RUST_TEST_THREADS").ok()?.parse().ok());
    run(&arguments, trials, requirements);
}

/// Like [`main`], but one test at a time, for tests that measure the whole process.
pub fn run_serially() {
    run(&Arguments { test_threads: Some(1), ..Arguments::from_args() }, Vec::new(), &[]);
}

fn run(arguments: &Arguments, mut trials: Vec<Trial>, requirements: &[Requirement]) {
    fail_on_leaks();
    trials.extend(inventory::iter::<Registration>().flat_map(|registration| registration.0()));
    trials.sort_by(|left, right| left.name().cmp(right.name()));
    let trials = trials
        .into_iter()
        .map(|trial| if trial.has_ignored_flag() { trial } else { guard(trial, requirements) });
    libtest_mimic::run(arguments, trials.collect()).exit();
}

/// Returns `trial` unchanged if the host meets all `requirements`.
///
/// Otherwise returns an ignored test and prints the reason, or a failing test if `CI` is set and
/// a privilege or program is missing.
pub fn guard(trial: Trial, requirements: &[Requirement]) -> Trial {
    if is_excluded(trial.name()) {
        return trial;
    }
    let missing: Vec<_> = requirements.iter().filter(|requirement| !requirement.is_met()).collect();
    if missing.is_empty() {
        return trial;
    }
    let reason = format!(
        "requires {}",
        missing.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
    );
    let in_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    if in_ci && missing.iter().any(|requirement| requirement.is_mandatory_in_ci()) {
        return Trial::test(trial.name(), move || {
            Err(format!("{reason}; CI must run `make test-ci` as root").into())
        });
    }
    // scripts/test collects these lines.
    eprintln!("skipping {}: {reason}", trial.name());
    trial.with_ignored_flag(true)
}

/// Returns whether the command line selects a single other test. cargo-nextest does that for every
/// test, which must not pay for checking the requirements of all the rest.
fn is_excluded(name: &str) -> bool {
    static SELECTED: LazyLock<Option<String>> = LazyLock::new(|| {
        let arguments = Arguments::from_args();
        arguments.filter.filter(|_| arguments.exact)
    });
    SELECTED.as_ref().is_some_and(|selected| selected != name)
}
