//! Checks that every container run in the evidence files is in the Job history exactly once, with
//! its exit code and output. By then, all Jobs and Pods have been deleted.

use std::{collections::BTreeSet, fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use kube::Client;
use piecework_batch_api::history::{Attempt, JobOutcome, JobRecord, OutputState, Page};
use tokio::time::Instant;

use crate::{
    audit,
    batches::{self, ItemEvidence},
    user::User,
    wait::STALL_TIMEOUT,
    workload,
};

const RECORDS: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords";
/// The history cannot be watched, so the agent's spool is polled.
const SPOOL_POLL_PERIOD: Duration = Duration::from_millis(50);

/// Audits the history once the agent with the data directory `node_data` has emptied its spool.
/// Returns the number of attempts.
///
/// # Errors
///
/// Returns the first missing, duplicated or incorrect attempt.
pub async fn check(client: &Client, node_data: &Path, user: &User) -> Result<usize> {
    let deadline = Instant::now() + STALL_TIMEOUT;
    while fs::read_dir(node_data.join("node/spool")).is_ok_and(|files| files.count() > 0) {
        ensure!(Instant::now() < deadline, "the agent did not deliver its spooled reports");
        tokio::time::sleep(SPOOL_POLL_PERIOD).await;
    }
    let mut total = 0;
    for entry in fs::read_dir(&user.evidence)? {
        let directory = entry?.path();
        total += check_job(client, &directory, user)
            .await
            .with_context(|| format!("history of {}", directory.display()))?;
    }
    Ok(total)
}

async fn check_job(client: &Client, directory: &Path, user: &User) -> Result<usize> {
    let pods = audit::read_evidence(directory)?;
    let items = batches::read_evidence(directory)?;
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    // The directories of CronJobs have no Pod evidence.
    let Some((_, job)) = name.split_once('-').filter(|_| !pods.is_empty() || !items.is_empty())
    else {
        return Ok(0);
    };
    let record: JobRecord = serde_json::from_str(&get(client, job).await?)?;
    let page: Page<Attempt> =
        serde_json::from_str(&get(client, &format!("{job}/attempts")).await?)?;
    // Only the attempts of a batch share a container.
    let find_item = |run: &Attempt| run.index.filter(|_| !items.is_empty());
    let ids: BTreeSet<_> =
        page.items.iter().map(|run| (&run.pod_uid, run.restart, find_item(run))).collect();
    ensure!(
        ids.len() == page.items.len() && ids.len() as u64 == record.totals.attempts,
        "attempts are duplicated or miscounted: {:?}, {page:?}",
        record.totals
    );
    ensure!(record.outcome != JobOutcome::Active, "the deleted Job is still active");
    if !items.is_empty() {
        check_items(client, job, &page.items, items, user).await?;
    }
    if name.starts_with("Command-") {
        check_outcomes(&record, &page.items)?;
    }
    let full_log = workload::expected_log(find_line_count(&record).context("no manifest")?);
    // A node may not report on a Pod that no longer belongs to the Job.
    for (uid, evidence) in pods.iter().filter(|(uid, _)| !user.released_pods.contains(*uid)) {
        let mut attempts: Vec<_> = page.items.iter().filter(|run| run.pod_uid == *uid).collect();
        attempts.sort_by_key(|attempt| attempt.restart);
        // A lost container may have died before it recorded its start.
        let is_lost = user.lost_pods.contains(uid);
        ensure!(
            attempts.len() == evidence.starts.max(1)
                || (is_lost && attempts.len() > evidence.starts),
            "Pod {uid} has {evidence:?}, but the attempts {attempts:?}"
        );
        for (number, attempt) in attempts.into_iter().enumerate() {
            ensure!(attempt.output == OutputState::Complete, "incomplete output: {attempt:?}");
            let log =
                get(client, &format!("{job}/log?attempt={}&format=text", attempt.id())).await?;
            let is_correct = match evidence.exit_codes.get(number).filter(|_| !is_lost) {
                Some(code) => attempt.exit_code == Some(*code) && log == full_log,
                None => full_log.starts_with(&log),
            };
            ensure!(is_correct, "{attempt:?} with {} bytes contradicts {evidence:?}", log.len());
        }
    }
    Ok(page.items.len())
}

/// Checks that each item of a command succeeded at most once, and that the status agrees.
fn check_outcomes(record: &JobRecord, attempts: &[Attempt]) -> Result<()> {
    let status = &record.job.as_ref().context("no manifest")?["status"];
    let successes = attempts.iter().filter(|run| run.has_succeeded()).filter_map(|run| run.index);
    let failures = attempts.iter().filter(|run| run.failed).count();
    ensure!(
        successes.eq([0, 1, 2, 4]) && status["succeeded"] == 4 && status["failed"] == failures,
        "the attempts {attempts:?} contradict the status {status}"
    );
    Ok(())
}

/// Compares the attempts of a Job with batches with the evidence, except in lost Pods.
async fn check_items(
    client: &Client,
    job: &str,
    attempts: &[Attempt],
    mut evidence: ItemEvidence,
    user: &User,
) -> Result<()> {
    evidence.retain(|(pod, _), _| !user.lost_pods.contains(pod));
    for attempt in attempts.iter().filter(|run| !user.lost_pods.contains(&run.pod_uid)) {
        let index = attempt.index.context("an attempt has no index")?;
        let code = evidence.remove(&(attempt.pod_uid.clone(), index));
        let log = get(client, &format!("{job}/log?attempt={}&format=text", attempt.id())).await?;
        ensure!(
            code == Some(attempt.exit_code) && log == format!("item {index}\n"),
            "{attempt:?} with the output {log:?} contradicts the exit code {code:?}"
        );
    }
    ensure!(evidence.is_empty(), "attempts are missing: {evidence:?}");
    Ok(())
}

/// Returns the number of lines that each container of the recorded Job prints.
fn find_line_count(record: &JobRecord) -> Option<usize> {
    let variables = record.job.as_ref()?.pointer("/spec/template/spec/containers/0/env")?;
    let lines = variables.as_array()?.iter().find(|variable| variable["name"] == "LINES")?;
    lines["value"].as_str()?.parse().ok()
}

async fn get(client: &Client, path: &str) -> Result<String> {
    let request = http::Request::get(format!("{RECORDS}/{path}")).body(Vec::new())?;
    client.request_text(request).await.with_context(|| format!("GET {path}"))
}
