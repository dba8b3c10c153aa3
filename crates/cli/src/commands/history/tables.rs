//! Formats Job records and attempts as text.

use jiff::{SignedDuration, Timestamp};
use piecework_api::{
    duration::format_human,
    history::{Attempt, JobOutcome, JobRecord, OutputState},
    items::Parameters,
};
use piecework_explain::text::{count, format_bytes, format_interval, neutralize, shorten};
use serde_json::Value;

use crate::output::align::align;

/// Longer inputs are cut in the table, but not in JSON.
const MAX_INPUT_BYTES: usize = 100;

/// The header and cell of each column.
pub type Row = Vec<(&'static str, String)>;

/// Returns a row of the table of Jobs.
pub fn format_job(record: &JobRecord, show_namespace: bool, now: Timestamp) -> Row {
    let JobRecord { metadata, totals, .. } = record;
    let is_active = record.outcome == JobOutcome::Active;
    let end = record.finished_at.or(record.deleted_at).or(is_active.then_some(now));
    let mut row = vec![
        ("NAME", metadata.name.clone()),
        ("STATUS", format!("{:?}", record.outcome)),
        ("COMPLETIONS", format_completions(record)),
        ("FAILURES", totals.failed_attempts.to_string()),
        ("DURATION", format_cell(end.map(|end| format_interval(metadata.creation_timestamp, end)))),
        ("CPU", format_total(totals.cpu_microseconds, format_cpu)),
        ("MEMORY", format_total(totals.peak_memory_bytes, format_bytes)),
        ("AGE", format_interval(metadata.creation_timestamp, now)),
        ("OWNER", format_cell(format_owner(record))),
        ("USER", format_cell(record.submitter.as_ref())),
        ("UID", metadata.uid.clone()),
    ];
    if show_namespace {
        row.insert(0, ("NAMESPACE", metadata.namespace.clone()));
    }
    row
}

/// Returns a row of the table of attempts, with the columns that apply to `job`.
pub fn format_attempt(attempt: &Attempt, job: &Value, parameters: &Parameters) -> Row {
    let mut row = vec![if job["spec"]["completionMode"] == "Indexed" {
        ("INDEX", format_cell(attempt.index))
    } else {
        ("POD", format_cell(Some(&attempt.pod)))
    }];
    if !parameters.names().is_empty() {
        let input = attempt
            .input
            .as_ref()
            .map(|input| shorten(&parameters.describe(input), MAX_INPUT_BYTES));
        row.push(("INPUT", format_cell(input)));
    }
    let pod = &job["spec"]["template"]["spec"];
    if pod["initContainers"][0].is_object() || pod["containers"][1].is_object() {
        row.push(("CONTAINER", format_cell(Some(&attempt.container))));
    }
    let duration = attempt.started_at.map(|start| attempt.finished_at.duration_since(start));
    let output = match attempt.output {
        OutputState::Complete if attempt.output_bytes == 0 => "Empty".to_owned(),
        state => format!("{state:?}"),
    };
    row.extend([
        ("NODE", format_cell(Some(&attempt.node))),
        ("STARTED", format_cell(attempt.started_at.map(format_time))),
        ("DURATION", format_cell(duration.map(format_duration))),
        ("EXIT", format_cell(attempt.exit_code)),
        ("REASON", format_cell(Some(&attempt.reason))),
        ("CPU", format_cell(attempt.cpu_microseconds.map(format_cpu))),
        ("MEMORY", format_cell(attempt.peak_memory_bytes.map(format_bytes))),
        ("OUTPUT", output),
    ]);
    row
}

/// Returns the lines above the table of attempts.
pub fn format_summary(record: &JobRecord, reruns: &[JobRecord]) -> String {
    let JobRecord { metadata, totals, dropped, .. } = record;
    let dropped = (*dropped != Default::default()).then(|| {
        let (attempts, outputs) = (count(dropped.attempts, "attempt"), dropped.outputs);
        format!("retention removed {attempts} and the output of {outputs} more")
    });
    let fields = [
        ("Name", Some(metadata.name.clone())),
        ("Namespace", Some(metadata.namespace.clone())),
        ("UID", Some(metadata.uid.clone())),
        ("Owner", format_owner(record).as_deref().map(neutralize)),
        ("Submitter", record.submitter.as_deref().map(neutralize)),
        ("Status", Some(format!("{:?}", record.outcome))),
        ("Created", Some(format_time(metadata.creation_timestamp))),
        ("Finished", record.finished_at.map(format_time)),
        ("Deleted", record.deleted_at.map(format_time)),
        ("Completions", Some(format_completions(record))),
        ("Attempts", Some(format!("{} ({} failed)", totals.attempts, totals.failed_attempts))),
        ("CPU time", Some(format_total(totals.cpu_microseconds, format_cpu))),
        ("Peak memory", Some(format_total(totals.peak_memory_bytes, format_bytes))),
        ("Output", Some(format!("{} compressed", format_bytes(totals.output_bytes)))),
        ("Dropped", dropped),
        ("Rerun of", record.rerun_of.as_deref().map(neutralize)),
    ];
    let reruns = reruns.iter().map(|rerun| {
        let (name, completions) = (&rerun.metadata.name, format_completions(rerun));
        ("Rerun", Some(format!("{name} ({:?}, {completions})", rerun.outcome)))
    });
    let lines = fields
        .into_iter()
        .chain(reruns)
        .filter_map(|(name, value)| Some(format!("{name}:\t{}\n", value?)));
    align(&lines.collect::<String>())
}

fn format_owner(record: &JobRecord) -> Option<String> {
    let cron_job = record.cron_job.as_ref().map(|name| format!("CronJob/{name}"));
    record.controller.as_ref().map(ToString::to_string).or(cron_job)
}

fn format_cell(value: Option<impl ToString>) -> String {
    let text = value.map(|value| neutralize(&value.to_string()).replace('\t', " "));
    text.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

/// A total of zero means that nothing was measured.
fn format_total(total: u64, format: fn(u64) -> String) -> String {
    format_cell((total > 0).then(|| format(total)))
}

fn format_completions(record: &JobRecord) -> String {
    format!("{}/{}", record.totals.succeeded_items, record.totals.items.unwrap_or(1))
}

fn format_time(time: Timestamp) -> String {
    format!("{time:.0}")
}

fn format_cpu(microseconds: u64) -> String {
    format_duration(SignedDuration::from_micros(microseconds.try_into().unwrap_or(i64::MAX)))
}

fn format_duration(duration: SignedDuration) -> String {
    match duration.as_secs() {
        ..1 => format!("{}ms", duration.as_millis().max(0)),
        1..60 => format!("{:.1}s", duration.as_secs_f64()),
        seconds => format_human(seconds),
    }
}
