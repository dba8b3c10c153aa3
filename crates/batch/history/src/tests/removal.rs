//! Purges and retention.

use super::*;

#[test]
fn purge_erases_the_bytes_and_refuses_new_reports() {
    let (directory, archive) = open(u64::MAX);
    let contains = |text| String::from_utf8_lossy(&read_tree(directory.path())).contains(text);
    for start in (0..600).step_by(10) {
        add(&archive, "a", (start..start + 10).map(|index| attempt(index, false, b"classified")));
        add(&archive, "b", [attempt(start, false, b"public")]);
    }
    start_upload(&archive, "a", 999, &b"classified".repeat(LARGE)).commit().unwrap();
    // The rows of a shared archive are not in the directory.
    let has_rows = !archive.is_shared();
    assert_eq!(["classified", "name-a"].map(contains), [true, has_rows]);
    archive.purge(&["a".into()]).unwrap();
    assert_eq!(["classified", "name-a", "public"].map(contains), [false, false, has_rows]);
    assert!(matches!(archive.record_job(&job("a", JobOutcome::Failed), NOW), Err(Error::Gone(_))));

    archive.purge_namespace("ns").unwrap();
    assert!(!contains("public"));
    assert!(matches!(archive.record_job(&job("c", JobOutcome::Active), NOW), Err(Error::Gone(_))));
}

#[test]
fn failures_expire_last_and_dropped_records_are_named() {
    let (_directory, archive) = create();
    add(&archive, "good", []);
    add(&archive, "flaky", [attempt(0, true, b"")]);
    archive.record_job(&job("bad", JobOutcome::Failed), NOW).unwrap();
    archive.record_job(&job("active", JobOutcome::Active), NOW).unwrap();
    for uid in ["good", "flaky", "bad"] {
        delete(&archive, uid);
    }
    let after_days = |days: i64| {
        archive.maintain(Timestamp::from_second(days * 86_400).unwrap()).unwrap();
        list_uids(&archive, &Scope::ALL)
    };
    assert_eq!(after_days(30).len(), 4);
    assert_eq!(after_days(31), ["active", "bad", "flaky"]);
    assert_eq!(after_days(91), ["active"]);
    assert_eq!(archive.list_dropped(&Scope::ALL, Some("good")).unwrap().names, ["name-good"]);
    archive.purge_dropped(&Scope::ALL, Some("name-good")).unwrap();
    assert_eq!(archive.list_dropped(&Scope::ALL, None).unwrap().count, 2);
}

#[test]
fn noisy_job_loses_successful_output_first_and_files_shrink() {
    let (directory, archive) = open(1 << 20);
    add(&archive, "quiet", [attempt(0, false, b"kept")]);
    add(&archive, "noisy", (0..200).map(|index| attempt(index, index == 0, &[7; 20_000])));
    start_upload(&archive, "noisy", 200, &[7; LARGE]).commit().unwrap();
    start_upload(&archive, "noisy", 201, &vec![7; 2 << 20]).commit().unwrap();
    assert_eq!(read_output(&archive, "noisy", 201), (OutputState::Dropped, vec![]));
    let totals = record(&archive, "noisy").totals;
    archive.maintain(NOW).unwrap();
    assert!(read_tree(directory.path()).len() < 1_400_000);
    assert_eq!(read_output(&archive, "quiet", 0).1, b"kept");
    assert_eq!(read_output(&archive, "noisy", 0).0, OutputState::Complete);
    let dropped =
        (0..202).filter(|&index| read_output(&archive, "noisy", index).0 == OutputState::Dropped);
    let noisy = record(&archive, "noisy");
    assert_eq!(noisy.dropped, DroppedData { attempts: 0, outputs: dropped.count() as u64 });
    assert_eq!(noisy.totals, totals);
}

#[test]
fn attempts_last_as_long_as_their_job() {
    for (max_bytes, now) in [(50_000, NOW), (u64::MAX, Timestamp::MAX)] {
        let (_directory, archive) = open(max_bytes);
        add(&archive, "a", (0..200).map(|index| attempt(index, false, b"x")));
        archive.maintain(now).unwrap();
        assert_eq!(archive.list_attempts("a", &AttemptQuery::default()).unwrap().items.len(), 200);
        assert_eq!(record(&archive, "a").dropped.outputs, 200);
        delete(&archive, "a");
        archive.maintain(now).unwrap();
        assert!(list_uids(&archive, &Scope::ALL).is_empty());
    }
}

#[test]
fn failed_output_outlives_successful_output_unless_it_cannot_fit() {
    for (bytes, expected) in [(10_000, OutputState::Complete), (LARGE, OutputState::Dropped)] {
        let (_directory, archive) = open(90_000);
        add(&archive, "a", [attempt(0, true, &vec![7; bytes])]);
        add(&archive, "a", (1..20).map(|index| attempt(index, false, &[7; 5000])));
        archive.maintain(NOW).unwrap();
        assert_eq!(read_output(&archive, "a", 0).0, expected);
        assert!((2..19).contains(&record(&archive, "a").dropped.outputs));
    }
}

#[test]
fn the_first_snapshot_decides_whether_a_record_ends_with_its_job() {
    let (_directory, archive) = create();
    archive.record_job(&job("earlier", JobOutcome::Active), NOW).unwrap();
    for uid in ["earlier", "deleted", "existing"] {
        let snapshot = JobSnapshot { ends_with_job: true, ..job(uid, JobOutcome::Complete) };
        archive.record_job(&snapshot, NOW).unwrap();
    }
    delete(&archive, "earlier");
    delete(&archive, "deleted");
    archive.maintain(NOW).unwrap();
    assert_eq!(list_uids(&archive, &Scope::ALL), ["existing", "earlier"]);
    assert_eq!(archive.list_dropped(&Scope::ALL, None).unwrap().count, 0);
}

#[test]
fn purge_erases_stale_copies_in_pages_that_stay_in_use() {
    let (directory, archive) = open(u64::MAX);
    // This leaves a copy of every deleted row, which otherwise depends on the page layout.
    let sql = "PRAGMA secure_delete = OFF";
    archive.database.with_writer(|db| db.query_value::<i64>(sql, [])).unwrap();
    add(&archive, "a", [attempt(0, false, b"classified")]);
    add(&archive, "b", [attempt(0, false, b"public")]);
    archive.purge(&["a".into()]).unwrap();
    let contains = |text| String::from_utf8_lossy(&read_tree(directory.path())).contains(text);
    assert_eq!(["classified", "name-a", "public"].map(contains), [false, false, true]);
}

#[test]
fn limits_of_a_run_govern_only_its_records_and_outlast_it() {
    const DAY: u64 = 86_400;
    let directory = tempfile::tempdir().unwrap();
    Retention { max_bytes: 1 << 20, ..Retention::default() }.save(directory.path()).unwrap();
    let plain = Archive::open_for_run(directory.path(), RetentionOverrides::default());
    for (uid, max_age_seconds, max_bytes, bytes) in [
        ("plain", None, None, LARGE),
        ("long", Some(365 * DAY), None, LARGE),
        ("large", None, Some(8 << 20), 2 << 20),
        ("small", None, Some(50_000), LARGE),
        ("short", Some(2), None, 1),
    ] {
        let limits = RetentionOverrides { max_age_seconds, max_bytes, ..Default::default() };
        let run = Archive::open_for_run(directory.path(), limits);
        let origin = Origin::Local(uid.into());
        run.record_job(&JobSnapshot { origin, ..job(uid, JobOutcome::Complete) }, NOW).unwrap();
        run.record_attempts(uid, &[attempt(0, false, &vec![7; bytes])], AttemptSource::Agent)
            .unwrap();
        run.maintain(Timestamp::from_second(3).unwrap()).unwrap();
    }
    let uids = ["small", "large", "long", "plain"];
    assert_eq!(list_uids(&plain, &Scope::ALL), uids);
    assert_eq!(uids.map(|uid| record(&plain, uid).dropped.outputs), [1, 0, 0, 0]);
    plain.maintain(Timestamp::from_second(31 * DAY as i64).unwrap()).unwrap();
    assert_eq!(list_uids(&plain, &Scope::ALL), ["long"]);
}

fn to_time(day: i64) -> Timestamp {
    Timestamp::from_second(day * 86_400).unwrap()
}

/// Builds a Job of the sweep "0" that was deleted on `day`, or else is active.
fn build_run(number: u32, items: u64, day: Option<i64>) -> JobSnapshot {
    let outcome = if day.is_some() { JobOutcome::Complete } else { JobOutcome::Active };
    let mut snapshot = job(&number.to_string(), outcome);
    let record = &mut snapshot.record;
    record.metadata.name = format!("a-rerun-{number}");
    record.rerun_of = (number > 0).then(|| "0".to_owned());
    record.totals.items = Some(items);
    record.deleted_at = day.map(to_time);
    snapshot
}

#[test]
fn a_sweep_expires_with_its_newest_job_apart_from_earlier_empty_reruns() {
    let (_directory, archive) = create();
    let write = |number, items, day| {
        archive.record_job(&build_run(number, items, day), NOW).unwrap();
    };
    let list_on = |day| {
        archive.maintain(to_time(day)).unwrap();
        list_uids(&archive, &Scope::ALL)
    };
    write(0, 5, Some(0));
    write(1, 0, Some(1));
    write(2, 0, Some(20));
    assert_eq!(list_on(31), ["2", "1", "0"]);
    assert_eq!(list_on(32), ["2", "0"]);
    write(3, 1, None);
    assert_eq!(list_on(100), ["3", "0"]);
    write(3, 1, Some(100));
    assert_eq!(list_on(130), ["3", "0"]);
    assert!(list_on(131).is_empty());
}

#[test]
fn records_that_end_with_their_jobs_stay_until_the_whole_sweep_is_deleted() {
    let (_directory, archive) = create();
    for (number, day, kept) in [(1, None, 1), (0, Some(0), 2), (1, Some(0), 0)] {
        let snapshot = JobSnapshot { ends_with_job: true, ..build_run(number, 1, day) };
        archive.record_job(&snapshot, NOW).unwrap();
        archive.maintain(NOW).unwrap();
        assert_eq!(list_uids(&archive, &Scope::ALL).len(), kept);
    }
}
