//! Writing and reading records and attempts.

use super::*;

#[test]
fn record_never_returns_to_an_older_state() {
    let (_directory, archive) = create();
    let mut stale = job("a", JobOutcome::Active);
    archive.record_job(&stale, NOW).unwrap();
    add(&archive, "a", []);
    stale.revision = 9;
    stale.record.deleted_at = Some(NOW);
    archive.record_job(&stale, NOW).unwrap();
    let expected = JobRecord {
        recorded_at: Some(NOW),
        deleted_at: Some(NOW),
        ..job("a", JobOutcome::Complete).record
    };
    assert_eq!(record(&archive, "name-a"), expected);
}

#[test]
fn record_of_a_job_that_has_started_is_no_longer_waiting() {
    let (_directory, archive) = create();
    let mut snapshot = job("a", JobOutcome::Active);
    for is_held in [true, false] {
        snapshot.revision += 1;
        snapshot.record.is_suspended = is_held;
        snapshot.record.is_waiting = is_held;
        archive.record_job(&snapshot, NOW).unwrap();
        let stored = record(&archive, "a");
        assert_eq!([stored.is_suspended, stored.is_waiting], [is_held; 2]);
    }
}

#[test]
fn scope_hides_other_namespace_uids_and_local_records() {
    let (_directory, archive) = create();
    let namespace = |uid: &str| Origin::Namespace(uid.into());
    for (uid, origin) in
        [("a", namespace("old")), ("b", namespace("new")), ("c", Origin::Local("run".into()))]
    {
        let mut snapshot = JobSnapshot { origin, ..job(uid, JobOutcome::Complete) };
        snapshot.record.metadata.name = "same".into();
        archive.record_job(&snapshot, NOW).unwrap();
    }
    let scope = Scope { namespace: None, namespace_uids: Some(vec!["new".into()]), local: false };
    assert_eq!(list_uids(&archive, &Scope::ALL), ["c", "b", "a"]);
    assert_eq!(list_uids(&archive, &scope), ["b"]);
    assert!(
        list_uids(&archive, &Scope { namespace: Some("other".into()), ..Scope::ALL }).is_empty()
    );
    assert_eq!(archive.find_record(&scope, "a").unwrap(), None);
    assert_eq!(record(&archive, "same").metadata.uid, "c");
}

#[test]
fn report_replaces_a_placeholder_and_is_counted_once() {
    let (_directory, archive) = create();
    add(&archive, "a", []);
    let mut placeholder = [attempt(1, true, b"")];
    placeholder[0].attempt.output = OutputState::Unreported;
    for _ in 0..2 {
        archive.record_attempts("a", &placeholder, AttemptSource::PodStatus).unwrap();
        add(&archive, "a", [attempt(1, false, b"out")]);
    }
    add(&archive, "a", placeholder);
    let totals =
        JobTotals { attempts: 1, cpu_microseconds: 10, output_bytes: 3, ..Default::default() };
    assert_eq!(record(&archive, "a").totals, totals);
    assert_eq!(read_output(&archive, "a", 1), (OutputState::Complete, b"out".to_vec()));
    assert_eq!(archive.find_pod_node("a", "uid-1").unwrap().as_deref(), Some("node"));
    assert_eq!(archive.find_pod_node("a", "uid-").unwrap(), None);
}

#[test]
fn attempts_are_filtered_and_paged_by_index() {
    let (_directory, archive) = create();
    add(&archive, "a", (0..6).rev().map(|index| attempt(index, index % 2 == 1, b"x")));
    let list = |query: &AttemptQuery| {
        let page = archive.list_attempts("a", query).unwrap();
        assert!(
            page.items.iter().all(|entry| entry.inline_output.is_some() == query.inline_output)
        );
        let indexes = page.items.iter().filter_map(|entry| entry.attempt.index);
        (indexes.collect::<Vec<_>>(), page.metadata.continue_token)
    };
    let mut query = AttemptQuery { failed_only: true, inline_output: true, ..Default::default() };
    query.page.limit = 2;
    let (first, token) = list(&query);
    query.page.continue_token = token;
    assert_eq!((first, list(&query)), (vec![1, 3], (vec![5], None)));
    assert_eq!(list(&AttemptQuery { index: Some(4), ..Default::default() }).0, [4]);
    assert_eq!(list(&AttemptQuery { pod: Some("pod-2".into()), ..Default::default() }).0, [2]);
    query.page.continue_token = Some("x".into());
    assert!(matches!(archive.list_attempts("a", &query), Err(Error::Invalid(_))));
}

#[test]
fn failure_groups_omit_indexes_that_later_succeeded() {
    let (_directory, archive) = create();
    let output = connection::compress(b"2026-01-01T00:00:00.000000000Z stderr F bad\n").unwrap();
    let runs = [(0, 0, 1), (0, 1, 0), (1, 0, 2), (1, 1, 2), (2, 0, 2), (3, 0, 1)];
    let attempts = runs.map(|(index, restart, code)| {
        let mut entry = attempt(index, code != 0, &output);
        entry.attempt.restart = restart;
        entry.attempt.exit_code = Some(code);
        entry
    });
    add(&archive, "a", attempts);
    let groups = archive.list_failures("a", &PageRequest::default()).unwrap().items;
    let counts = groups.iter().map(|group| (group.attempts, group.items, group.indexes.clone()));
    assert_eq!(Vec::from_iter(counts), [(3, 2, vec![1, 2]), (1, 1, vec![3])]);
    assert_eq!(groups[0].last_lines, ["bad"]);
}

#[test]
fn concurrent_handles_keep_exact_totals() {
    let directory = tempfile::tempdir().unwrap();
    let open = || reopen(&directory, Retention::default());
    std::thread::scope(|scope| {
        for start in [0, 25, 50, 75] {
            scope.spawn(move || {
                let archive = open();
                (start..start + 50)
                    .for_each(|index| add(&archive, "a", [attempt(index, false, b"x")]));
                archive.sync().unwrap();
            });
        }
    });
    assert_eq!(record(&open(), "a").totals.attempts, 125);
}

#[test]
fn read_in_progress_does_not_block_writes() {
    let (_directory, archive) = open(u64::MAX);
    add(&archive, "a", []);
    let write = |_: &JobRecord| archive.record_job(&job("b", JobOutcome::Active), NOW).is_ok();
    let page = archive.list_records(&Scope::ALL, &RecordQuery::default(), write).unwrap();
    assert_eq!(page.items.len(), 1);
}

#[test]
fn attempts_of_an_index_are_listed_by_start() {
    let (_directory, archive) = create();
    let time = |second: i64| Timestamp::from_second(second).unwrap();
    let runs = [("unstarted", None, 4), ("short", Some(2), 3), ("long", Some(1), 9)];
    let attempts = runs.map(|(container, start, end)| {
        let mut entry = attempt(0, false, b"");
        entry.attempt.container = container.into();
        entry.attempt.started_at = start.map(time);
        entry.attempt.finished_at = time(end);
        entry
    });
    add(&archive, "a", attempts);
    let mut query = AttemptQuery::default();
    query.page.limit = 1;
    for expected in ["long", "short", "unstarted"] {
        let page = archive.list_attempts("a", &query).unwrap();
        assert_eq!(page.items[0].attempt.container, expected);
        query.page.continue_token = page.metadata.continue_token;
    }
}

#[test]
fn an_interrupted_command_counts_each_recorded_success_once() {
    let (_directory, archive) = create();
    let origin = Origin::Local("run".into());
    let mut snapshot = JobSnapshot { origin, ..job("a", JobOutcome::Active) };
    snapshot.record.succeeds_once = true;
    snapshot.record.job = Some(serde_json::json!({
        "metadata": {"annotations": {"piecework.dev/indexes": "10-14"}},
        "spec": {"completionMode": "Indexed", "completions": 5, "template": {}},
    }));
    let report = |index, failed| {
        let mut entry = attempt(index, failed, b"");
        entry.attempt.exit_code = Some(i32::from(failed));
        archive.record_attempts("a", &[entry], AttemptSource::Agent).unwrap();
    };
    let expect = |count: u64, indexes: &str| {
        let record = record(&archive, "a");
        assert_eq!(record.totals.succeeded_items, count);
        let status = serde_json::json!({"succeeded": count, "completedIndexes": indexes});
        assert_eq!(record.job.unwrap()["status"], status);
    };
    archive.record_job(&snapshot, NOW).unwrap();
    report(10, false);
    report(11, true);
    archive.interrupt_run("run", NOW).unwrap();
    expect(1, "0");
    report(13, false);
    report(13, false);
    expect(2, "0,3");
    // Recovery records the Job again, with its outdated status.
    snapshot.revision = 2;
    snapshot.record.outcome = JobOutcome::Interrupted;
    archive.record_job(&snapshot, NOW).unwrap();
    expect(2, "0,3");
}

#[test]
fn a_record_is_stored_with_its_inputs_or_not_at_all() {
    let (_directory, archive) = create();
    let execute = |sql: &str| archive.database.with_writer(|db| db.execute(sql, [])).unwrap();
    let snapshot = job("a", JobOutcome::Complete);
    let write = || archive.record_job_with_inputs(&snapshot, [(0, "lines".to_owned())], NOW);
    execute("CREATE TRIGGER refuse BEFORE INSERT ON inputs BEGIN SELECT RAISE(ABORT, 'no'); END");
    write().unwrap_err();
    assert!(list_uids(&archive, &Scope::ALL).is_empty());
    execute("DROP TRIGGER IF EXISTS refuse");
    write().unwrap();
    assert_eq!(archive.read_input("a", 0).unwrap().unwrap(), b"lines");
}
