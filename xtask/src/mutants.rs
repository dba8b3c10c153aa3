//! `cargo xtask mutants`: breaks one rule of `crates/reconcile` at a time, and checks that a test
//! of that crate fails.
//!
//! Mutations are applied to a copy in `target/mutants`, so the checkout is never modified, even
//! when the command is killed.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, Result, ensure};

/// A rule of the specification, and the source replacement that breaks it.
struct MutationRule {
    name: &'static str,
    /// Relative to `crates/reconcile/src`.
    file: &'static str,
    pattern: &'static str,
    replacement: &'static str,
}

const fn rule(
    name: &'static str,
    file: &'static str,
    pattern: &'static str,
    replacement: &'static str,
) -> MutationRule {
    MutationRule { name, file, pattern, replacement }
}

/// Section numbers are those of the specification that the code cites.
const RULES: [MutationRule; 32] = [
    rule(
        "4.7.2 delays are 10, 20, 40 s",
        "job/backoff.rs",
        "1 << (failures - 1).min(20)",
        "1 << failures.min(20)",
    ),
    rule(
        "4.6.4 fails above the limit, not at it",
        "job/outcome.rs",
        "if failed > limit ||",
        "if failed >= limit ||",
    ),
    rule(
        "4.10 at most 500 uncounted",
        "job/count.rs",
        "UNCOUNTED_LIMIT: usize = 500",
        "UNCOUNTED_LIMIT: usize = 5000",
    ),
    rule(
        "4.10 a UID is recorded once",
        "job/count.rs",
        "if uncounted_uids.contains(uid) {",
        "if uncounted_uids.contains(\"\") {",
    ),
    rule(
        "3.3 the terminal condition waits for terminating Pods",
        "job/sync/recording.rs",
        "&& self.live.terminating == 0",
        "",
    ),
    rule(
        "4.9.3 Ignore does not count",
        "job/failure_policy.rs",
        "return FailureAction::Ignore,",
        "return FailureAction::Count,",
    ),
    rule(
        "4.9.3 NotIn skips exit code 0",
        "job/failure_policy.rs",
        "\"NotIn\" => *code != 0 &&",
        "\"NotIn\" =>",
    ),
    rule(
        "4.9.2 limit + 1 attempts per index",
        "job/per_index.rs",
        "Failures::from_pod(pod).counted >= limit",
        "Failures::from_pod(pod).counted > limit",
    ),
    rule(
        "4.9.4 reaching succeededCount is enough",
        "job/success_policy.rs",
        ".intersection(&listed).len() >= required",
        ".intersection(&listed).len() > required",
    ),
    rule(
        "4.3 a Job's outcome is recorded before its Pods are stopped",
        "job/sync/mod.rs",
        "!snapshot.active.is_empty()",
        "snapshot.active.is_empty()",
    ),
    rule(
        "4.11 suspension does not reset failure counts",
        "job/creation.rs",
        ".or_else(|| previous_failures.get(index).copied())",
        "",
    ),
    rule(
        "8 owners in a cycle do not wait for each other",
        "gc.rs",
        "dependents.iter().all(is_not_waiting)",
        "!dependents.is_empty()",
    ),
    rule("4.11 suspension clears startTime", "job/suspend.rs", "status.start_time = None;", ""),
    rule(
        "4.8.2 a work queue starts no Pods after a success",
        "job/scaling.rs",
        "None if succeeded > 0 =>",
        "None if succeeded > 1 =>",
    ),
    rule(
        "4.6.5 no deadline while suspended",
        "job/outcome.rs",
        ".filter(|_| !suspend::is_suspended(spec))?",
        "?",
    ),
    rule(
        "4.9.5 terminating Pods count toward parallelism",
        "job/scaling.rs",
        "{ input.terminating } else",
        "{ &input.terminating[..0] } else",
    ),
    rule(
        "4.4 no adoption of a terminating Pod",
        "job/claim.rs",
        "!deleting && !super::pods::is_deleting(pod) && selected()",
        "!deleting && selected()",
    ),
    rule(
        "7.3 Forbid",
        "cron/mod.rs",
        "== Some(\"Forbid\") && active()",
        "== Some(\"Forbidden\") && active()",
    ),
    rule(
        "7.4 one run for many missed",
        "cron/missed.rs",
        "planned: times.latest(first, now).unwrap_or(second)",
        "planned: second",
    ),
    rule(
        "7.4 no run before an edit",
        "cron/mod.rs",
        "last.max(edit::changed_at(cron_job))",
        "last.or(edit::changed_at(cron_job))",
    ),
    rule(
        "7.2 hourly schedules ignore clock changes",
        "cron/schedule.rs",
        " if fields.has_fixed_hours()",
        "",
    ),
    rule(
        "4.7.1 only ignored disruptions skip the back-off",
        "job/failure_policy.rs",
        "disrupted && evaluate",
        "disrupted || evaluate",
    ),
    rule(
        "4.7.4 disruptions do not lengthen the delay",
        "job/per_index.rs",
        "saturating_sub(self.disr",
        "saturating_add(self.disr",
    ),
    rule("6 a Job is visible for two seconds", "ttl.rs", "from_secs(3)", "from_secs(2)"),
    rule("6 TTL", "ttl.rs", "if expiry > now {", "if expiry >= now {"),
    rule(
        "9.7 no evictions during a full outage",
        "node/mod.rs",
        "full_outage: unhealthy == observed.len()",
        "full_outage: false",
    ),
    rule(
        "ADR 0050 a failed attempt of an item counts once",
        "job/batch/ledger.rs",
        "counted >= failures",
        "counted > failures",
    ),
    rule(
        "ADR 0050 limit + 1 attempts per item",
        "job/batch/ledger.rs",
        "failures > limit",
        "failures >= limit",
    ),
    rule(
        "ADR 0050 a deletion fails no item",
        "job/batch/pod.rs",
        "batch.has_ended && !was_deleted(pod)",
        "batch.has_ended",
    ),
    rule(
        "ADR 0050 a failed item waits for its back-off",
        "job/batch/creation.rs",
        "retry.after.is_none()",
        "true",
    ),
    rule(
        "ADR 0050 a deleted batch keeps its finalizer",
        "job/sync/batches.rs",
        "self.plan_deletions(&surplus, false)",
        "self.plan_deletions(&surplus, true)",
    ),
    rule(
        "ADR 0050 a running batch keeps its finalizer",
        "job/sync/batches.rs",
        "batch.has_ended || self.deleting",
        "true",
    ),
];

const SOURCES: &str = "crates/reconcile/src";

impl MutationRule {
    /// Returns `source` with this rule broken.
    fn mutate(&self, source: &str) -> Result<String> {
        ensure!(
            source.matches(self.pattern).count() == 1,
            "{}: expected exactly one {:?}; update the rule",
            self.file,
            self.pattern
        );
        Ok(source.replace(self.pattern, self.replacement))
    }
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs `cargo xtask mutants`.
///
/// # Errors
///
/// Fails if the checkout cannot be copied, the unmodified tests fail, or a mutation does not apply,
/// does not build or passes all tests.
pub fn main() -> Result<()> {
    let copy = CheckoutCopy::create(&workspace_root().join("target/mutants"))?;
    ensure!(copy.run_tests()?, "the tests of piecework-reconcile fail without any mutation");
    let mut survivors = 0;
    for rule in &RULES {
        let survived = copy.with_mutation(rule, || copy.run_tests()).context(rule.name)?;
        survivors += usize::from(survived);
        println!(
            "| {} | {} | {} |",
            rule.name,
            rule.file,
            if survived { "SURVIVED" } else { "caught" }
        );
    }
    ensure!(survivors == 0, "{survivors} of {} mutants pass all tests", RULES.len());
    println!("all {} mutants were caught", RULES.len());
    Ok(())
}

/// A copy of the checkout, including uncommitted changes.
struct CheckoutCopy {
    root: PathBuf,
    /// Cargo's target directory. It is kept between runs, so dependencies are built only once.
    target: PathBuf,
    _lock: File,
}

impl CheckoutCopy {
    /// Copies all files that git does not ignore to `directory/source`, replacing an earlier copy.
    fn create(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let lock = File::create(directory.join("lock"))?;
        lock.try_lock().with_context(|| format!("another run is using {}", directory.display()))?;
        let root = directory.join("source");
        if root.exists() {
            fs::remove_dir_all(&root)
                .with_context(|| format!("failed to remove {}", root.display()))?;
        }
        // Lists the files without a match of a contradiction, which is all of them. Unlike
        // `ls-files`, this also works in an unpacked source archive.
        let arguments = "grep --no-index --exclude-standard -zL -e x --and --not -e x".split(' ');
        let listing = Command::new("git")
            .args(arguments)
            .current_dir(workspace_root())
            .output()
            .context("failed to run git")?;
        ensure!(
            listing.status.success(),
            "git grep failed: {}",
            String::from_utf8_lossy(&listing.stderr)
        );
        for name in str::from_utf8(&listing.stdout)?.split_terminator('\0') {
            let (from, to) = (workspace_root().join(name), root.join(name));
            fs::create_dir_all(to.parent().unwrap_or(&root))?;
            fs::copy(from, to).with_context(|| format!("failed to copy {name}"))?;
        }
        Ok(Self { root, target: directory.join("target"), _lock: lock })
    }

    /// Calls `action` while `rule` is broken in the copy.
    fn with_mutation<T>(
        &self,
        rule: &MutationRule,
        action: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let path = self.root.join(SOURCES).join(rule.file);
        let source = fs::read_to_string(&path)
            .with_context(|| format!("failed to read {}", path.display()))?;
        fs::write(&path, rule.mutate(&source)?)?;
        let outcome = action();
        fs::write(&path, source)?;
        outcome
    }

    /// Returns whether the crate's unit tests pass. A build failure is an error, not a caught
    /// mutant.
    fn run_tests(&self) -> Result<bool> {
        let build = self.run_cargo_test(&["--no-run"])?;
        ensure!(
            build.status.success(),
            "failed to build piecework-reconcile:\n{}",
            String::from_utf8_lossy(&build.stderr)
        );
        Ok(self.run_cargo_test(&[])?.status.success())
    }

    fn run_cargo_test(&self, options: &[&str]) -> Result<Output> {
        Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
            .args(["test", "--locked", "--package", "piecework-reconcile", "--lib"])
            .args(options)
            .current_dir(&self.root)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("PROPTEST_CASES", "200")
            .output()
            .context("failed to run cargo")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_changes_the_copy_and_not_the_checkout() {
        let directory = tempfile::tempdir().unwrap();
        let copy = CheckoutCopy::create(directory.path()).unwrap();
        for rule in &RULES {
            let read =
                |root: &Path| fs::read_to_string(root.join(SOURCES).join(rule.file)).unwrap();
            let original = read(&workspace_root());
            let (in_checkout, in_copy) = copy
                .with_mutation(rule, || Ok((read(&workspace_root()), read(&copy.root))))
                .unwrap();
            assert!(in_checkout == original && in_copy != original, "{}", rule.name);
            assert!(read(&copy.root) == original, "{} was not reverted", rule.name);
        }
    }
}
