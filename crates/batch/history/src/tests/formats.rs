//! Opens the archives in `testing/formats`, which earlier builds wrote.

use std::path::PathBuf;

use piecework_logs::TextReader;

use super::*;

fn locate_sample(version: i64) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("../../../testing/formats/history-v{version}"))
}

fn copy_tree(source: &Path, target: &Path) {
    if source.is_file() {
        fs::copy(source, target).unwrap();
        return;
    }
    fs::create_dir_all(target).unwrap();
    for entry in fs::read_dir(source).unwrap().map(|entry| entry.unwrap()) {
        copy_tree(&entry.path(), &target.join(entry.file_name()));
    }
}

#[test]
fn current_version_has_a_sample() {
    let database = connection::Connection::open_in_memory().unwrap();
    let version = database.query_value("PRAGMA user_version", []).unwrap();
    assert!(locate_sample(version).exists(), "add version {version} to testing/formats");
}

#[test]
fn reads_and_extends_version_1() {
    let directory = tempfile::tempdir().unwrap();
    copy_tree(&locate_sample(1), directory.path());
    let archive = Archive::open(directory.path(), Retention::default());

    assert_eq!(record(&archive, "waiting").outcome, JobOutcome::Active);
    let sample = record(&archive, "sample");
    assert_eq!((sample.outcome, sample.totals.attempts), (JobOutcome::Failed, 3));
    assert_eq!(sample.job.unwrap()["status"]["failedIndexes"], "2");
    let uid = &sample.metadata.uid;
    let inputs = String::from_utf8(archive.read_input(uid, 0).unwrap().unwrap()).unwrap();
    assert!(inputs.contains(r"small\nlarge\nfail\n"), "{inputs}");

    let entries = archive.list_attempts(uid, &AttemptQuery::default()).unwrap().items;
    let mut exits = Vec::new();
    let mut outputs = Vec::new();
    for AttemptEntry { attempt, .. } in &entries {
        exits.push((attempt.input.as_deref().unwrap(), attempt.exit_code.unwrap()));
        let mut frames = Vec::new();
        let mut text = Vec::new();
        archive.open_output(uid, &attempt.id()).unwrap().1.read_to_end(&mut frames).unwrap();
        TextReader::new(&frames[..]).unwrap().read_to_end(&mut text).unwrap();
        outputs.push(text);
    }
    assert_eq!(exits, [("small", 0), ("large", 0), ("fail", 3)]);
    assert_eq!(outputs[0], b"hello\n");
    assert_eq!(outputs[1].len(), 70_000);
    assert_eq!(outputs[2], b"broken\n");

    add(&archive, "new", [attempt(0, false, b"output")]);
    assert_eq!(list_uids(&archive, &Scope::ALL).len(), 3);
    assert_eq!(archive.damage_notice(), None);
    let version = archive.database.read(|db| db.query_value::<i64>("PRAGMA user_version", []));
    assert_eq!(version.unwrap(), connection::SCHEMA_VERSION);
}

#[test]
fn reads_the_multiline_records_of_each_version() {
    for version in [2, 3] {
        let directory = tempfile::tempdir().unwrap();
        copy_tree(&locate_sample(version), directory.path());
        let archive = Archive::open(directory.path(), Retention::default());
        let uid = record(&archive, "sample").metadata.uid;
        let entries = archive.list_attempts(&uid, &AttemptQuery::default()).unwrap().items;
        let (_, frames) = archive.open_output(&uid, &entries[0].attempt.id()).unwrap();
        assert_eq!(std::io::read_to_string(TextReader::new(frames).unwrap()).unwrap(), "1\n2\n3\n");
    }
}

#[test]
fn lost_records_are_rebuilt_from_their_manifests() {
    let directory = tempfile::tempdir().unwrap();
    copy_tree(&locate_sample(1), directory.path());
    let reopen = || Archive::open(directory.path(), Retention::default());
    let summarize = |archive: Archive| {
        let JobRecord { metadata, outcome, mut totals, .. } = record(&archive, "sample");
        // The sample is older than this total.
        totals.started_at = None;
        (archive.get_summary(&metadata.uid).unwrap().origin, metadata, outcome, totals)
    };
    let before = summarize(reopen());
    let sql = "SELECT rootpage FROM sqlite_schema WHERE name = 'jobs'";
    let page = reopen().database.read(|db| db.query_value::<i64>(sql, [])).unwrap();
    let path = directory.path().join("1/archive.db");
    let mut file = fs::read(&path).unwrap();
    file.chunks_mut(4096).nth(page as usize - 1).unwrap().fill(0);
    fs::write(path, file).unwrap();
    assert_eq!(summarize(reopen()), before);
    assert!(reopen().has_damaged_copy());
}
