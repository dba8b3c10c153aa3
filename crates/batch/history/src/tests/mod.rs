//! Tests of the public interface, and their fixtures.
//!
//! Tests that use `open` or `create` also run on PostgreSQL. Those in `SQLITE_ONLY` do not.

mod backups;
mod causes;
mod faults;
mod formats;
mod leases;
mod postgres;
mod reading;
mod recording;
mod removal;
mod sharing;
mod usage;

use std::{
    fs,
    io::{Read, Write},
    path::Path,
};

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use piecework_batch_api::history::*;
use tempfile::TempDir;

use crate::*;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;
const LARGE: usize = 100_000;

/// Parts of the names of tests that depend on SQLite or on a local directory, or only repeat
/// queries thousands of times.
const SQLITE_ONLY: [&str; 17] = [
    "size_does_not_grow",
    "tests::backups::",
    "tests::formats::",
    "tests::postgres::",
    "tests::sharing::",
    "damaged_",
    "all_handles_follow_a_replacement",
    "full_database_rejects_a_report",
    "records_of_a_dead_run",
    "limits_of_a_run",
    "pods_of_local_runs",
    "only_committed_uploads_keep_their_file",
    "purge_erases_stale_copies",
    "recovers_from_an_unusable_directory",
    "adds_missing_indexes",
    "stored_with_its_inputs_or_not_at_all",
    "totals_survive_purge_salvage_and_restore",
];

fn open(max_bytes: u64) -> (TempDir, Archive) {
    let directory = tempfile::tempdir().unwrap();
    let archive = reopen(&directory, Retention { max_bytes, ..Retention::default() });
    (directory, archive)
}

/// Returns another handle to the archive of `directory`.
fn reopen(directory: &TempDir, limits: Retention) -> Archive {
    match postgres::find_selected() {
        Some(url) => postgres::connect(&url, directory).unwrap().with_limits(limits).unwrap(),
        None => Archive::open(directory.path(), limits),
    }
}

/// Like [`open`], but in memory for SQLite.
fn create() -> (Option<TempDir>, Archive) {
    if postgres::find_selected().is_none() {
        return (None, Archive::in_memory());
    }
    let (directory, archive) = open(Retention::default().max_bytes);
    (Some(directory), archive)
}

/// Edits the JSON that `select` returns, and passes it to `update`.
fn edit_json(archive: &Archive, select: &str, update: &str, edit: impl Fn(&mut serde_json::Value)) {
    let written = archive.database.write(|db| {
        let sql::Json(mut json) = db.query_value(select, [])?;
        edit(&mut json);
        db.execute(update, [sql::Json(json)])
    });
    assert_eq!(written.unwrap(), 1);
}

fn job(uid: &str, outcome: JobOutcome) -> JobSnapshot {
    let metadata = RecordMetadata {
        name: format!("name-{uid}"),
        namespace: "default".into(),
        uid: uid.into(),
        ..Default::default()
    };
    let job = Some(serde_json::json!({"status": outcome}));
    let record = JobRecord { metadata, outcome, job, ..Default::default() };
    JobSnapshot {
        record,
        origin: Origin::Namespace("ns".into()),
        revision: 1,
        ends_with_job: false,
    }
}

fn attempt(index: u32, failed: bool, output: &[u8]) -> AttemptEntry {
    let attempt = Attempt {
        index: Some(index),
        pod: format!("pod-{index}"),
        pod_uid: format!("uid-{index}"),
        container: "main".into(),
        node: "node".into(),
        failed,
        cpu_microseconds: Some(10),
        output_bytes: output.len() as u64,
        ..Default::default()
    };
    AttemptEntry { attempt, inline_output: Some(BASE64_STANDARD.encode(output)) }
}

/// Records a complete Job with these attempts.
fn add(archive: &Archive, uid: &str, attempts: impl IntoIterator<Item = AttemptEntry>) {
    archive.record_job(&job(uid, JobOutcome::Complete), NOW).unwrap();
    archive.record_attempts(uid, &Vec::from_iter(attempts), AttemptSource::Agent).unwrap();
}

struct Upload(OutputWriter, Attempt);

impl Upload {
    fn commit(self) -> crate::Result<()> {
        self.0.commit(self.1)
    }
}

/// Records that a Job was deleted.
fn delete(archive: &Archive, uid: &str) {
    let mut snapshot = job(uid, JobOutcome::Interrupted);
    snapshot.record.deleted_at = Some(NOW);
    archive.record_job(&snapshot, NOW).unwrap();
}

fn start_upload(archive: &Archive, uid: &str, index: u32, output: &[u8]) -> Upload {
    let entry = AttemptEntry { inline_output: None, ..attempt(index, false, output) };
    add(archive, uid, [entry.clone()]);
    let mut writer = archive.create_output(uid).unwrap();
    output.chunks(10_000).for_each(|chunk| writer.write_all(chunk).unwrap());
    Upload(writer, entry.attempt)
}

fn read_output(archive: &Archive, uid: &str, index: u32) -> (OutputState, Vec<u8>) {
    let id = attempt(index, false, b"").attempt.id();
    let (attempt, mut reader) = archive.open_output(uid, &id).unwrap();
    let mut output = Vec::new();
    reader.read_to_end(&mut output).unwrap();
    (attempt.output, output)
}

fn record(archive: &Archive, reference: &str) -> JobRecord {
    archive.find_record(&Scope::ALL, reference).unwrap().unwrap()
}

/// Lists records in pages of one.
fn list_uids(archive: &Archive, scope: &Scope) -> Vec<String> {
    let mut query = RecordQuery::default();
    let mut uids = Vec::new();
    query.page.limit = 1;
    loop {
        let page = archive.list_records(scope, &query, |_| true).unwrap();
        uids.extend(page.items.into_iter().map(|record| record.metadata.uid));
        query.page.continue_token = page.metadata.continue_token;
        if query.page.continue_token.is_none() {
            return uids;
        }
    }
}

/// Concatenates all files under `path`.
fn read_tree(path: &Path) -> Vec<u8> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| read_tree(&entry.unwrap().path())).collect(),
        Err(_) => fs::read(path).unwrap(),
    }
}
