//! Damaged files, full disks and crashed processes.

use super::*;

#[test]
fn damaged_database_is_replaced_with_a_lasting_notice() {
    for content in ["", "this is not a database"] {
        let (directory, archive) = open(u64::MAX);
        let reopen = || Archive::open(directory.path(), Retention::default());
        add(&archive, "old", []);
        assert_eq!(archive.damage_notice(), None);
        drop(archive);
        fs::write(directory.path().join("1/archive.db"), content).unwrap();
        add(&reopen(), "new", []);
        assert_eq!(list_uids(&reopen(), &Scope::ALL), ["new"]);
        assert!(reopen().damage_notice().is_some());
        assert!(directory.path().join("damaged/archive.db").exists());
        reopen().maintain(Timestamp::MAX).unwrap();
        assert!(!directory.path().join("damaged").exists());
    }
}

#[test]
fn a_damaged_page_loses_only_its_rows() {
    const PAGE_BYTES: usize = 4096;
    // The first text is in a row of `attempts`, and the second in one of `outputs`.
    for text in [r#""pod":"pod-50""#, "output-50 "] {
        let (directory, archive) = open(u64::MAX);
        let output = |index: u32| format!("output-{index:<500}").into_bytes();
        add(&archive, "a", (0..100).map(|index| attempt(index, false, &output(index))));
        start_upload(&archive, "b", 0, &[1; LARGE]).commit().unwrap();
        drop(archive);
        let path = directory.path().join("1/archive.db");
        let mut file = fs::read(&path).unwrap();
        let mut pages = file.chunks_mut(PAGE_BYTES);
        pages.find(|page| String::from_utf8_lossy(page).contains(text)).unwrap().fill(0);
        fs::write(path, file).unwrap();

        let archive = Archive::open(directory.path(), Retention::default());
        let query = AttemptQuery { inline_output: true, ..AttemptQuery::default() };
        let mut whole = archive.list_attempts("a", &query).unwrap().items;
        whole.retain(|entry| entry.attempt.output == OutputState::Complete);
        assert!((80..100).contains(&whole.len()), "{}", whole.len());
        assert!(whole.iter().all(|entry| entry.inline_output.is_some()));
        assert!(archive.has_damaged_copy() && archive.loss_notice(NOW).is_some());
        add(&archive, "c", [attempt(0, false, b"new")]);
        archive.purge_damaged_copy().unwrap();
        assert!(read_output(&archive, "b", 0).1 == [1; LARGE]);
    }
}

#[test]
fn all_handles_follow_a_replacement() {
    let (directory, archive) = open(u64::MAX);
    add(&archive, "old", []);
    let other = Archive::open(directory.path(), Retention::default());
    other.database.read(|_| Err::<(), _>(Error::Damaged("test".into()))).unwrap_err();
    assert_eq!(list_uids(&other, &Scope::ALL), ["old"]);
    add(&archive, "new", []);
    assert!(archive.damage_notice().is_some());
    drop(archive);
    assert_eq!(list_uids(&other, &Scope::ALL), ["new", "old"]);
}

#[test]
fn recovers_from_an_unusable_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("history");
    fs::write(&path, "").unwrap();
    let archive = Archive::open(&path, Retention::default());
    assert!(matches!(archive.get_summary("a"), Err(Error::Unavailable(_))));
    fs::remove_file(&path).unwrap();
    add(&archive, "a", []);
}

#[test]
fn full_database_rejects_a_report_atomically_and_recovers() {
    let (_directory, archive) = open(u64::MAX);
    let limit_pages = |pages: i64| {
        let sql = format!("PRAGMA max_page_count = {pages}");
        archive.database.with_writer(|db| db.query_value::<i64>(&sql, [])).unwrap();
    };
    add(&archive, "a", []);
    limit_pages(1);
    let entries = [attempt(0, false, b""), attempt(1, false, &[7; 20_000])];
    let result = archive.record_attempts("a", &entries, AttemptSource::Agent);
    assert!(matches!(result, Err(Error::Full)));
    assert_eq!(record(&archive, "a").totals.attempts, 0);
    limit_pages(10_000);
    add(&archive, "a", entries);
    assert_eq!((record(&archive, "a").totals.attempts, archive.damage_notice()), (2, None));
}

#[test]
fn only_committed_uploads_keep_their_file() {
    let (directory, archive) = open(u64::MAX);
    let outputs = directory.path().join("1/outputs");
    drop(start_upload(&archive, "a", 0, &[1; LARGE]));
    assert_eq!(read_output(&archive, "a", 0).0, OutputState::Unreported);
    let upload = start_upload(&archive, "a", 0, &[2; LARGE]);
    fs::write(outputs.join("orphan.zst"), "x").unwrap();
    archive.maintain(NOW).unwrap();
    upload.commit().unwrap();
    archive.maintain(NOW).unwrap();
    start_upload(&archive, "a", 0, &[3; LARGE]).commit().unwrap();
    assert!(read_output(&archive, "a", 0).1 == [2; LARGE] && read_tree(&outputs) == [2; LARGE]);

    fs::write(fs::read_dir(outputs).unwrap().next().unwrap().unwrap().path(), "").unwrap();
    assert_eq!(read_output(&archive, "a", 0).0, OutputState::Lost);
}

#[test]
fn records_of_a_dead_run_become_interrupted() {
    let (directory, archive) = open(u64::MAX);
    let run = Archive::open(directory.path(), Retention::default());
    let snapshot =
        JobSnapshot { origin: Origin::Local("../run".into()), ..job("a", JobOutcome::Active) };
    run.record_job(&snapshot, NOW).unwrap();
    archive.interrupt_abandoned_runs(NOW).unwrap();
    assert_eq!(record(&archive, "a").outcome, JobOutcome::Active);
    drop(run);
    archive.interrupt_abandoned_runs(NOW).unwrap();
    assert_eq!(record(&archive, "a").outcome, JobOutcome::Interrupted);
}

#[test]
fn undecodable_rows_are_skipped_reported_and_kept() {
    for json in ["{", "7", r#"{"output": "Offloaded", "record": {"outcome": "Cancelled"}}"#] {
        let (_directory, archive) = open(u64::MAX);
        let count = |table: &str| -> i64 {
            let sql = format!("SELECT count(*) FROM {table}");
            archive.database.read(|db| db.query_value(&sql, [])).unwrap()
        };
        add(&archive, "bad", [attempt(2, false, b"x")]);
        add(&archive, "good", [attempt(0, true, b"x"), attempt(1, true, b"kept")]);
        for sql in [
            "UPDATE jobs SET snapshot = ? WHERE uid = 'bad'",
            "UPDATE attempts SET attempt = ? WHERE item = 0",
        ] {
            archive.database.write(|db| db.execute(sql, [json])).unwrap();
        }
        assert_eq!(list_uids(&archive, &Scope::ALL), ["good"]);
        assert!(archive.skip_notice(&Scope::ALL, None).unwrap().contains("name-bad"));
        assert_eq!(archive.skip_notice(&Scope::ALL, Some("good")), None);
        assert_eq!(archive.list_attempts("good", &AttemptQuery::default()).unwrap().items.len(), 1);
        assert!(archive.skip_notice(&Scope::ALL, Some("good")).is_some());
        archive.list_failures("good", &PageRequest::default()).unwrap();
        archive.get_statistics("good").unwrap();

        add(&archive, "good", [attempt(0, true, b"again")]);
        delete(&archive, "good");
        archive.record_job(&job("bad", JobOutcome::Failed), NOW).unwrap_err();
        archive.maintain(Timestamp::MAX).unwrap();
        assert_eq!(["jobs", "attempts", "outputs"].map(count), [2, 3, 3]);
        archive.purge_undecodable(&Scope::ALL).unwrap();
        assert_eq!(["jobs", "attempts", "outputs"].map(count), [1, 2, 2]);
    }
}

#[test]
fn updates_keep_the_fields_of_a_newer_version() {
    let (_directory, archive) = create();
    archive.record_job(&job("a", JobOutcome::Active), NOW).unwrap();
    let select = "SELECT snapshot FROM jobs";
    edit_json(&archive, select, "UPDATE jobs SET snapshot = ?", |json| {
        json["record"]["totals"]["joules"] = 7.into();
    });
    add(&archive, "a", [attempt(0, false, b"")]);
    let stored: String = archive.database.read(|db| db.query_value(select, [])).unwrap();
    assert!(stored.contains(r#""joules":7"#), "{stored}");
}
