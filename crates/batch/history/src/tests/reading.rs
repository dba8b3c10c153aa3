//! Newest-first lists and statistics.

use piecework_batch_api::items::{ItemIndexes, ItemRules};

use super::*;

fn run_for(index: u32, seconds: i64) -> AttemptEntry {
    let mut entry = attempt(index, index % 2 == 1, b"output");
    entry.attempt.started_at = Some(NOW);
    entry.attempt.finished_at = Timestamp::from_second(seconds).unwrap();
    entry.attempt.exit_code = Some(0);
    entry
}

/// Lists indexes in pages of one.
fn list_newest(archive: &Archive, mut query: AttemptQuery) -> Vec<u32> {
    query.newest_first = true;
    query.page.limit = 1;
    let mut indexes = Vec::new();
    loop {
        let page = archive.list_attempts("a", &query).unwrap();
        indexes.extend(page.items.iter().filter_map(|entry| entry.attempt.index));
        query.page.continue_token = page.metadata.continue_token;
        if query.page.continue_token.is_none() {
            return indexes;
        }
    }
}

#[test]
fn pages_newest_first() {
    let (_directory, archive) = create();
    add(&archive, "a", [run_for(0, 5), run_for(1, 9), run_for(2, 5), run_for(3, 1)]);
    add(&archive, "b", [run_for(2, 7)]);
    let list = |query| list_newest(&archive, query);
    assert_eq!(list(AttemptQuery::default()), [1, 2, 0, 3]);
    assert_eq!(list(AttemptQuery { failed_only: true, ..Default::default() }), [1, 3]);
    assert_eq!(list(AttemptQuery { index: Some(0), ..Default::default() }), [0]);
    assert_eq!(list(AttemptQuery { pod: Some("pod-2".into()), ..Default::default() }), [2]);
    assert!(list(AttemptQuery { container: Some("x".into()), ..Default::default() }).is_empty());
}

#[test]
fn adds_missing_indexes_to_an_existing_archive() {
    let (directory, archive) = open(1 << 30);
    add(&archive, "a", [run_for(0, 1), run_for(1, 2)]);
    archive.database.write(|db| db.execute("DROP INDEX attempts_by_end", [])).unwrap();
    let archive = Archive::open(directory.path(), Retention::default());
    assert_eq!(list_newest(&archive, AttemptQuery::default()), [1, 0]);
    let sql = "SELECT 1 FROM sqlite_schema WHERE name = 'attempts_by_end'";
    assert!(archive.database.read(|db| db.exists(sql, [])).unwrap());
}

#[test]
fn runs_of_a_schedule_are_found_without_a_scan() {
    let (_directory, archive) = create();
    for (uid, cron_job) in [("a", Some("backup")), ("b", None), ("c", Some("report"))] {
        let mut snapshot = job(uid, JobOutcome::Complete);
        snapshot.record.cron_job = cron_job.map(String::from);
        archive.database.write(|db| crate::records::upsert(db, &snapshot, NOW)).unwrap();
    }
    let query = RecordQuery { cron_job: Some("backup".into()), ..RecordQuery::default() };
    let runs = archive.list_records(&Scope::ALL, &query, |_| true).unwrap().items;
    assert_eq!(Vec::from_iter(runs.iter().map(|run| &run.metadata.uid)), ["a"]);
    if archive.is_shared() {
        return;
    }
    let sql =
        format!("EXPLAIN QUERY PLAN {}", crate::records::format_list_sql(&Scope::ALL, &query));
    let plan = archive
        .database
        .read(|db| db.query_all(&sql, &[&0 as &dyn crate::sql::Param; 9][..], |row| row.get(3)));
    let plan: Vec<String> = plan.unwrap();
    assert!(plan[0].starts_with("SEARCH jobs USING INDEX scheduled_runs"), "{plan:?}");
}

#[test]
fn statistics_read_and_count_each_attempt_once() {
    let (_directory, archive) = create();
    let summarize = || {
        let container = archive.get_statistics("a").unwrap().containers.remove(0);
        container.duration_seconds.map(|duration| (duration.count, duration.max)).unwrap()
    };
    add(&archive, "a", [run_for(0, 1), AttemptEntry { inline_output: None, ..run_for(1, 2) }]);
    assert_eq!(summarize(), (2, 2.0));

    // This row would count as another attempt if it were read again.
    let update = "UPDATE attempts SET attempt = ? WHERE item = 0";
    edit_json(&archive, "SELECT attempt FROM attempts WHERE item = 0", update, |json| {
        json["restart"] = 9.into();
    });
    add(&archive, "a", [run_for(1, 2), run_for(2, 3), attempt(3, true, b"never started")]);
    add(&archive, "b", [run_for(4, 60)]);
    assert_eq!(summarize(), (3, 3.0));

    archive.purge(&["a".into()]).unwrap();
    assert!(archive.get_statistics("a").is_err());
}

#[test]
fn items_are_read_by_index_and_as_they_arrive() {
    let (_directory, archive) = open(u64::MAX);
    let manifest = serde_json::json!({
        "spec": {"completionMode": "Indexed", "completions": 2000, "template": {}},
    });
    let rules = ItemRules::new(serde_json::from_value(manifest).unwrap(), true);
    let read_changes = |cursor: &Cursor| archive.list_changed_items("a", &rules, cursor).unwrap();
    add(&archive, "a", (0..300).map(|index| run_for(index * 2, 1)));
    let (rows, cursor, has_more) = read_changes(&Cursor::default());
    assert_eq!((rows.len(), has_more), (300, false));
    assert_eq!(archive.list_attempts("a", &AttemptQuery::default()).unwrap().items.len(), 300);

    let mut upload = start_upload(&archive, "a", 1, &[7; LARGE]);
    upload.1.exit_code = Some(0);
    upload.commit().unwrap();
    assert_eq!(Vec::from_iter(read_changes(&cursor).0.iter().map(|row| row.index)), [1]);
    assert_eq!(archive.list_items("a", &rules, &"0-2".parse().unwrap()).unwrap().len(), 3);
    let whole: ItemIndexes = archive.summarize_items("a", false).unwrap().whole.parse().unwrap();
    assert!(whole.contains(1) && whole.len() == 301, "{whole}");
    assert_eq!(archive.list_pod_attempts("a", "uid-2").unwrap().len(), 1);
    let mut documents = 0;
    archive.visit_documents(Some(("default", Some("ns"))), |_, _| documents += 1).unwrap();
    assert_eq!(documents, 302);
}

#[test]
fn text_with_nul_bytes_is_stored_and_searched() {
    let (_directory, archive) = create();
    let mut snapshot = job("a", JobOutcome::Failed);
    snapshot.record.command = Some("\0".into());
    snapshot.record.cron_job = Some("c".into());
    archive.record_job(&snapshot, NOW).unwrap();
    let mut entry = attempt(0, true, b"\0");
    entry.attempt.message = "a\0b".into();
    entry.attempt.pod = "p\0".into();
    add(&archive, "a", [entry]);
    let query = AttemptQuery { pod: Some("p\0".into()), ..AttemptQuery::default() };
    assert_eq!(archive.list_attempts("a", &query).unwrap().items[0].attempt.message, "a\0b");
    let query = RecordQuery { cron_job: Some("c".into()), ..RecordQuery::default() };
    assert_eq!(archive.list_records(&Scope::ALL, &query, |_| true).unwrap().items.len(), 1);
    assert_eq!(archive.find_record(&Scope::ALL, "a\0").unwrap(), None);
}

#[test]
fn service_pods_of_local_runs_are_found_by_name_and_not_counted() {
    let (_directory, archive) = open(u64::MAX);
    let mut service = attempt(0, false, b"log");
    service.attempt.mark_indirect(ContainerRole::Service);
    add(&archive, "on-server", [service.clone()]);
    for (uid, second) in [("newer", 2), ("older", 1)] {
        let origin = Origin::Local("run".into());
        archive.record_job(&JobSnapshot { origin, ..job(uid, JobOutcome::Failed) }, NOW).unwrap();
        service.attempt.finished_at = Timestamp::from_second(second).unwrap();
        let entries = [service.clone(), attempt(1, true, b"")];
        archive.record_attempts(uid, &entries, AttemptSource::Agent).unwrap();
    }
    let found = archive.list_local_attempts("pod-0").unwrap();
    assert_eq!(Vec::from_iter(found.iter().map(|(job, _)| &job.uid)), ["newer", "older"]);
    assert_eq!(record(&archive, "newer").totals.attempts, 1);
}
