//! `cargo xtask mutants`: breaks one rule of `crates/reconcile` at a time and looks whether a test of that crate notices.
//!
//! In: the rules of the table, each a text in a source file and what to put in its place. Out: a table; an error when a broken rule passes
//! its tests.
//! Never: leaves a broken rule behind: the file is restored before the next one, also after an interrupt of the tests.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};

struct Rule {
    name: &'static str,
    /// Below `crates/reconcile/src`.
    file: &'static str,
    text: &'static str,
    broken: &'static str,
}

const fn rule(name: &'static str, file: &'static str, text: &'static str, broken: &'static str) -> Rule {
    Rule { name, file, text, broken }
}

/// Section numbers are those of the specification that the code cites.
const RULES: [Rule; 21] = [
    rule("4.7.2 delays are 10, 20, 40 s", "job/backoff.rs", "1 << (failures - 1).min(20)", "1 << failures.min(20)"),
    rule("4.6.4 fails above the limit, not at it", "job/outcome.rs", "if failed > limit ||", "if failed >= limit ||"),
    rule("4.10 at most 500 uncounted", "job/count.rs", "UNCOUNTED_LIMIT: usize = 500", "UNCOUNTED_LIMIT: usize = 5000"),
    rule("4.10 a UID is noted once", "job/count.rs", "if held.contains(uid) {", "if held.contains(\"\") {"),
    rule("3.3 the end waits for terminating Pods", "job/sync.rs", "&& self.live.terminating == 0 &&", "&&"),
    rule("4.9.3 Ignore does not count", "job/failure_policy.rs", "return Verdict::Ignore,", "return Verdict::Count,"),
    rule("4.9.3 NotIn skips exit code 0", "job/failure_policy.rs", "\"NotIn\" => *code != 0 &&", "\"NotIn\" =>"),
    rule(
        "4.9.2 limit + 1 tries of an index",
        "job/per_index.rs",
        "Failures::of(pod).counted >= limit",
        "Failures::of(pod).counted > limit",
    ),
    rule("4.9.4 as many as the rule asks for", "job/success_policy.rs", ".common(&listed) >= wanted", ".common(&listed) > wanted"),
    rule("4.3 how a Job ends is noted before its Pods are stopped", "job/sync.rs", "!seen.active.is_empty()", "seen.active.is_empty()"),
    rule("4.11 a suspension gives no tries back", "job/creation.rs", ".or_else(|| before.get(index).copied())", ""),
    rule("8 owners in a circle do not wait for each other", "gc.rs", "dependents.iter().all(stays)", "!dependents.is_empty()"),
    rule("4.11 suspension clears startTime", "job/suspend.rs", "status.start_time = None;", ""),
    rule("4.8.2 a work queue starts none after a success", "job/manage.rs", "None if succeeded > 0 =>", "None if succeeded > 1 =>"),
    rule("4.6.5 no deadline while suspended", "job/outcome.rs", ".filter(|_| !suspend::suspended(spec))?", "?"),
    rule(
        "4.9.5 terminating Pods hold their places",
        "job/manage.rs",
        "{ situation.terminating } else",
        "{ &situation.terminating[..0] } else",
    ),
    rule(
        "4.4 no adoption of a terminating Pod",
        "job/claim.rs",
        "!deleting && !super::pods::deleting(pod) && selected()",
        "!deleting && selected()",
    ),
    rule("7.3 Forbid", "cron/mod.rs", "== Some(\"Forbid\") && active()", "== Some(\"Forbidden\") && active()"),
    rule("7.4 one run for many missed", "cron/missed.rs", "planned: times.latest(first, now).unwrap_or(second)", "planned: second"),
    rule("6 TTL", "ttl.rs", "if expiry > now {", "if expiry >= now {"),
    rule("9.7 the protection against mass failure", "node.rs", "outage: lost == seen.len()", "outage: false"),
];

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/reconcile/src")
}

pub fn main() -> Result<()> {
    if !passes()? {
        bail!("the tests of piecework-reconcile fail as they are");
    }
    let mut unnoticed = 0;
    for rule in &RULES {
        let noticed = !broken(rule)?;
        unnoticed += usize::from(!noticed);
        println!("| {} | {} | {} |", rule.name, rule.file, if noticed { "a test fails" } else { "NOBODY NOTICES" });
    }
    if unnoticed > 0 {
        bail!("{unnoticed} of {} broken rules pass all tests", RULES.len());
    }
    println!("{} broken rules, each noticed", RULES.len());
    Ok(())
}

/// Whether the tests pass without the rule.
fn broken(rule: &Rule) -> Result<bool> {
    let path = sources().join(rule.file);
    let source = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    if source.matches(rule.text).count() != 1 {
        bail!("{}: {:?} must be there exactly once", rule.file, rule.text);
    }
    fs::write(&path, source.replace(rule.text, rule.broken))?;
    let outcome = passes();
    fs::write(&path, source).with_context(|| format!("{} was not restored", path.display()))?;
    outcome
}

/// Whether the fast tests of the crate pass. A rule that does not compile any more is a mistake in the table.
fn passes() -> Result<bool> {
    let cargo = |arguments: &[&str]| -> Result<bool> {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args(arguments).env("PROPTEST_CASES", "200").stdout(Stdio::null()).stderr(Stdio::null());
        Ok(command.status().context("cargo")?.success())
    };
    // The binary has no library, so only reconcile's tests are built; but its features are, so that no dependency is built another time.
    let tests = ["test", "--locked", "--package", "piecework-reconcile", "--package", "piecework", "--lib"];
    if !cargo(&[&tests[..], &["--no-run"]].concat())? {
        bail!("piecework-reconcile does not compile");
    }
    cargo(&tests)
}
