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
fn all_handles_follow_a_replacement() {
    let (directory, archive) = open(u64::MAX);
    add(&archive, "old", []);
    let other = Archive::open(directory.path(), Retention::default());
    other.database.read(|_| Err::<(), _>(Error::Damaged("test".into()))).unwrap_err();
    assert!(list_uids(&other, &Scope::ALL).is_empty());
    add(&archive, "new", []);
    assert!(archive.damage_notice().is_some());
    drop(archive);
    assert_eq!(list_uids(&other, &Scope::ALL), ["new"]);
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
    assert!(matches!(result, Err(Error::Unavailable(_))));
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
fn invalid_rows_are_removed_alone() {
    // Retention reads the JSON in SQL, and lists decode it.
    for (json, maintain) in [("{", false), ("{", true), ("7", false), ("7", true)] {
        let (directory, archive) = open(u64::MAX);
        add(&archive, "bad", []);
        add(&archive, "good", [attempt(0, true, b"x"), attempt(1, true, b"kept")]);
        for sql in [
            "UPDATE jobs SET snapshot = ? WHERE uid = 'bad'",
            "UPDATE attempts SET attempt = ? WHERE item = 0",
        ] {
            archive.database.write(|db| db.execute(sql, [json])).unwrap();
        }
        if maintain {
            archive.maintain(NOW).unwrap();
        }
        assert_eq!(list_uids(&archive, &Scope::ALL), ["good"]);
        assert_eq!(archive.list_attempts("good", &AttemptQuery::default()).unwrap().items.len(), 1);
        assert_eq!(read_output(&archive, "good", 1).1, b"kept");
        add(&archive, "bad", []);
        let reopened = Archive::open(directory.path(), Retention::default());
        assert!(reopened.loss_notice(NOW).is_some() && reopened.damage_notice().is_none());
        reopened.maintain(Timestamp::MAX).unwrap();
        assert_eq!(reopened.loss_notice(NOW), None);
    }
}
