//! The usage ledger.

use piecework_batch_api::usage::UsageRow;

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// A Pod that held one core for the 200 seconds around the end of the first hour.
fn pod(uid: &str) -> PodCharge {
    let requested = [("cpu".to_owned(), 200.0)].into();
    let usage = UsageRow { start: at(3500), end: at(3700), requested, ..UsageRow::default() };
    PodCharge { uid: uid.into(), usage }
}

/// An attempt that used 40 seconds of CPU time meanwhile.
fn measured(index: u32) -> AttemptEntry {
    let mut entry = attempt(index, false, b"");
    entry.attempt.started_at = Some(at(3500));
    entry.attempt.finished_at = at(3700);
    entry.attempt.cpu_microseconds = Some(40_000_000);
    entry
}

/// Returns the requested and used CPU seconds.
fn sum(archive: &Archive, since: i64, running: &[PodCharge]) -> [f64; 2] {
    let mut total = UsageRow::default();
    for row in archive.report_usage(at(since), at(9000), running, true).unwrap().items {
        total.absorb(&row);
    }
    [total.requested["cpu"], total.used["cpu"]]
}

#[test]
fn repeated_charges_count_once_and_are_split_at_the_start() {
    let (_directory, archive) = create();
    for output in [OutputState::Unreported, OutputState::Complete, OutputState::Complete] {
        let mut entry = measured(0);
        entry.attempt.output = output;
        add(&archive, "job", [entry]);
        archive.charge_pods(false, &[pod("a")]).unwrap();
    }
    assert_eq!(sum(&archive, 0, &[]), [200.0, 40.0]);
    assert_eq!(sum(&archive, 3550, &[pod("a"), pod("b")]), [300.0, 30.0]);
}

#[test]
fn totals_survive_purge_salvage_and_restore() {
    let ((source, archive), target) = (open(u64::MAX), tempfile::tempdir().unwrap());
    add(&archive, "job", [measured(0)]);
    archive.charge_pods(false, &[pod("a")]).unwrap();
    archive.purge_namespace("ns").unwrap();
    archive.maintain(Timestamp::MAX).unwrap();
    drop(archive);
    let generation = crate::directory::Generation::find_current(source.path()).unwrap();
    crate::salvage::replace(&generation, "test").unwrap();
    let file = target.path().join("backup");
    let root = target.path().join("history");
    backup(source.path(), &file).unwrap();
    restore(&file, &root).unwrap();
    assert_eq!(sum(&Archive::open(root, Retention::default()), 0, &[pod("a")]), [200.0, 40.0]);
}

#[test]
fn size_does_not_grow_with_the_number_of_pods() {
    let (_directory, archive) = create();
    let pods = Vec::from_iter((0..4500).map(|number| pod(&number.to_string())));
    archive.charge_pods(true, &pods).unwrap();
    let sql = "SELECT (SELECT count(*) FROM usage) + (SELECT count(*) FROM charged_pods)";
    assert_eq!(archive.database.read(|db| db.query_value::<i64>(sql, [])).unwrap(), 2 + 4096);
}
