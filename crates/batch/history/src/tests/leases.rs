//! The leases of readers.

use super::*;

fn lease(archive: &Archive, reader: &str, seconds: u64, delivered: &str) -> Result<()> {
    let reader = reader.into();
    let delivered = delivered.into();
    let request = LeaseRequest { reader, seconds, delivered };
    archive.update_lease(&Scope::ALL, "a", &request, NOW)
}

#[test]
fn a_lease_binds_other_processes_for_at_most_an_hour() {
    let (directory, archive) = open(1);
    add(&archive, "a", []);
    lease(&archive, "reader", u64::MAX, "").unwrap();
    start_upload(&archive, "a", 0, &[7; LARGE]).commit().unwrap();
    delete(&archive, "a");
    let limits = Retention { max_age: std::time::Duration::ZERO, ..archive.retention() };
    let other = reopen(&directory, limits);
    other.maintain(Timestamp::from_second(3599).unwrap()).unwrap();
    assert_eq!(read_output(&archive, "a", 0).1.len(), LARGE);
    other.maintain(Timestamp::from_second(3600).unwrap()).unwrap();
    assert!(list_uids(&archive, &Scope::ALL).is_empty());
}

#[test]
fn delivered_output_is_dropped_only_without_room_or_another_reader() {
    let (directory, archive) = open(1 << 20);
    let count_dropped = || {
        lease(&archive, "run", 60, "0-99").unwrap();
        record(&archive, "a").dropped.outputs
    };
    start_upload(&archive, "a", 0, &[7; 5 * LARGE]).commit().unwrap();
    assert_eq!(count_dropped(), 0);
    add(&archive, "a", (1..=100).map(|index| attempt(index, false, &[7; 20_000])));
    lease(&archive, "other", 60, "").unwrap();
    assert_eq!(count_dropped(), 0);
    lease(&archive, "other", 0, "").unwrap();
    assert_eq!(count_dropped(), 100);
    assert_eq!(read_output(&archive, "a", 0).0, OutputState::Dropped);
    assert_eq!(read_output(&archive, "a", 100).1.len(), 20_000);
    assert!(read_tree(directory.path()).len() < 5 * LARGE);
}

#[test]
fn leases_are_bounded_and_early_renewals_write_nothing() {
    let (_directory, archive) = open(u64::MAX);
    add(&archive, "a", []);
    let granted = (0..70).filter(|reader| lease(&archive, &reader.to_string(), 60, "").is_ok());
    assert_eq!(granted.count(), 64);
    let renew = |seconds| -> i64 {
        lease(&archive, "0", seconds, "0-9").unwrap();
        let sql = "SELECT expires / 1000000 FROM leases WHERE reader = '0'";
        archive.database.read(|db| db.query_value(sql, [])).unwrap()
    };
    assert_eq!([100, 120].map(renew), [60, 120]);
}

#[test]
fn delivered_output_can_be_reclaimed_unless_somebody_else_reads_it() {
    let (_directory, archive) = open(u64::MAX);
    add(&archive, "a", []);
    for index in 0..3 {
        start_upload(&archive, "a", index, &vec![7; 1 << 20]).commit().unwrap();
    }
    let measure = || {
        let (_, size) = archive.measure_namespaces(NOW).unwrap().pop_first().unwrap();
        [size.kept >> 20, size.delivered >> 20]
    };
    let (namespace, _) = archive.measure_namespaces(NOW).unwrap().pop_first().unwrap();
    let reclaim = |max_bytes| archive.reclaim_delivered(&namespace, max_bytes, NOW).unwrap();
    lease(&archive, "run", 60, "0").unwrap();
    assert_eq!(measure(), [2, 1]);
    lease(&archive, "other", 60, "").unwrap();
    reclaim(0);
    assert_eq!(measure(), [3, 0]);
    lease(&archive, "other", 0, "").unwrap();

    // The note outlasts its reader, and later states of the Job.
    lease(&archive, "run", 0, "0,2").unwrap();
    delete(&archive, "a");
    reclaim(2 << 20);
    assert_eq!(measure(), [1, 2]);
    reclaim(1 << 20);
    assert_eq!(measure(), [1, 0]);
    let states = [0, 1, 2].map(|index| read_output(&archive, "a", index).0);
    assert_eq!(states, [OutputState::Dropped, OutputState::Complete, OutputState::Dropped]);
}

#[test]
fn a_job_without_indexes_delivers_only_the_output_of_its_own_pods() {
    use piecework_batch_api::history::ContainerRole;

    let (_directory, archive) = open(u64::MAX);
    let roles = [ContainerRole::Main, ContainerRole::Child, ContainerRole::Service];
    let attempts = roles.into_iter().zip(0..).map(|(role, number)| {
        let mut entry = attempt(number, false, &[7; 30_000]);
        entry.attempt.index = None;
        entry.attempt.container_role = role;
        entry
    });
    add(&archive, "a", attempts);
    lease(&archive, "run", 0, "0").unwrap();
    let (_, size) = archive.measure_namespaces(NOW).unwrap().pop_first().unwrap();
    assert_eq!(size.delivered, 30_000);
}
