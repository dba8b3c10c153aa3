//! Invariants of commands (ADR 0065): the status, the records and both readers agree with each
//! other and with the ledger.

use std::collections::BTreeMap;

use piecework_jobs::results::{ItemOutcome, ItemResult};
use serde_json::Value;

use super::{
    Audit, Violation, fail_invariant,
    object::{as_i64, parse_indexes},
};
use crate::{ledger::Execution, readers::Printout};

/// What is known of a command at quiescence.
pub struct ObservedCommand {
    pub uid: String,
    /// The index and the Pod UID of each recorded success.
    pub successes: Vec<(u32, String)>,
    /// What `run` has printed.
    pub followed: Printout,
    pub keeps_order: bool,
    /// What `results` gives for each item.
    pub results: Vec<(ItemResult, Printout)>,
    /// Whether a lost response may have given an item two Pods at once. The Job then counts
    /// whichever ends first.
    pub may_have_duplicates: bool,
}

/// At most one execution of each item, by index.
type Selection<'a> = BTreeMap<u32, &'a Execution>;

impl Audit {
    pub(crate) fn check_command(&self, command: &ObservedCommand) -> Result<(), Violation> {
        let job = &self.jobs[&command.uid];
        let mut executions = self.ledger.list();
        executions.retain(|run| self.pods[&run.pod_uid].job.as_ref() == Some(&command.uid));
        let check = || -> Result<(), Violation> {
            let recorded = self.match_records(command, &executions)?;
            let printed = match_printout(command, &executions)?;
            check_results(command, &recorded, &printed)?;
            // The Pods of a Job that is deleted early can report after its reader has ended.
            let Some(status) = &job.final_status else { return Ok(()) };
            check_status(command, status, &recorded, &printed)
        };
        check().map_err(|Violation { invariant, details }| Violation {
            invariant,
            details: format!("Job {} {}: {details}", job.name, command.uid),
        })
    }

    /// Returns the executions whose successes are recorded.
    fn match_records<'a>(
        &self,
        command: &ObservedCommand,
        executions: &'a [Execution],
    ) -> Result<Selection<'a>, Violation> {
        let mut recorded = Selection::new();
        for (index, pod_uid) in &command.successes {
            let pod = &self.pods[pod_uid];
            let details = format!("item {index} of Pod {}", pod.name);
            let mut runs = executions.iter().filter(|run| run.index == *index);
            let found = runs.clone().find(|run| run.pod_uid == *pod_uid && run.has_succeeded);
            let Some(success) = found else {
                return fail_invariant("a recorded success has happened", details);
            };
            if recorded.insert(*index, success).is_some() {
                return fail_invariant("an item has one recorded success", details);
            }
            // An earlier Pod can still start the item on a node that was given up.
            let is_repeated = runs.any(|run| self.pods[&run.pod_uid].created > pod.created);
            if is_repeated && !command.may_have_duplicates {
                return fail_invariant("no item starts after its recorded success", details);
            }
        }
        Ok(recorded)
    }
}

/// Splits the stdout of `run` into whole executions.
fn match_printout<'a>(
    command: &ObservedCommand,
    executions: &'a [Execution],
) -> Result<Selection<'a>, Violation> {
    let Printout { stdout, stderr, problems } = &command.followed;
    // No simulated fault destroys a record.
    if !problems.is_empty() {
        return fail_invariant("a reader misses nothing", problems.join("; "));
    }
    let mut printed = Selection::new();
    let mut rest = stdout.as_slice();
    while !rest.is_empty() {
        let details = rest[..rest.len().min(100)].escape_ascii().to_string();
        let Some(run) = executions.iter().find(|run| rest.starts_with(&run.stdout)) else {
            return fail_invariant("a reader prints whole executions", details);
        };
        if printed.insert(run.index, run).is_some() {
            return fail_invariant("a reader prints an item once", details);
        }
        if command.keeps_order && printed.keys().any(|index| *index > run.index) {
            return fail_invariant("a reader keeps the input order", details);
        }
        let lines = stderr.split_inclusive(|byte| *byte == b'\n');
        let copies = lines.filter(|line| *line == run.stderr.as_slice()).count();
        if !run.stderr.is_empty() && copies != 1 {
            return fail_invariant("a reader prints a result's stderr once", details);
        }
        rest = &rest[run.stdout.len()..];
    }
    Ok(printed)
}

fn check_results(
    command: &ObservedCommand,
    recorded: &Selection<'_>,
    printed: &Selection<'_>,
) -> Result<(), Violation> {
    for (item, output) in &command.results {
        let details = format!("item {} is {:?}: {:?}", item.index, item.outcome, item.attempt());
        let success = recorded.get(&item.index);
        if success.is_some() != (item.outcome == ItemOutcome::Succeeded) {
            return fail_invariant("results and records agree", details);
        }
        let Some(run) = success else { continue };
        let is_exact = output.stdout == run.stdout && output.stderr == run.stderr;
        if !is_exact || !output.problems.is_empty() {
            return fail_invariant("a succeeded item has its output", details);
        }
        let shown = printed.get(&item.index).filter(|shown| shown.has_succeeded);
        if shown.is_some_and(|shown| shown.pod_uid != run.pod_uid) {
            return fail_invariant("run and results give the same execution", details);
        }
    }
    Ok(())
}

fn check_status(
    command: &ObservedCommand,
    status: &Value,
    recorded: &Selection<'_>,
    printed: &Selection<'_>,
) -> Result<(), Violation> {
    let failed = parse_indexes(&status["failedIndexes"]);
    let mut completed = parse_indexes(&status["completedIndexes"]);
    if completed.is_empty() && as_i64(&status["succeeded"]) > 0 {
        completed.insert(0);
    }
    for (item, _) in &command.results {
        let is_completed = completed.contains(&i64::from(item.index));
        if command.may_have_duplicates && !is_completed {
            continue;
        }
        let details = format!("item {} has {:?}, its Job {status}", item.index, item.attempt());
        if is_completed != recorded.contains_key(&item.index) {
            return fail_invariant("status and records agree", details);
        }
        // An item can fail without having started.
        let has_failed_output = failed.contains(&i64::from(item.index))
            && item.attempt().is_some_and(|last| last.failed && last.checksum.is_some());
        let shown = printed.get(&item.index).map(|run| &run.pod_uid);
        let chosen = item.attempt().map(|attempt| &attempt.pod_uid);
        if (is_completed || has_failed_output) && shown != chosen {
            return fail_invariant("run and results give the same execution", details);
        }
    }
    Ok(())
}
