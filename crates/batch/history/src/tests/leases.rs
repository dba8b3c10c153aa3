//! The leases of readers.

use super::*;

fn lease(archive: &Archive, reader: &str, seconds: u64, delivered: &str) -> Result<()> {
    let reader = reader.into();
    let delivered = delivered.into();
    let request = LeaseRequest { reader, seconds, delivered, is_over_budget: false };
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
fn leased_output_counts_for_its_namespace_until_it_is_delivered_over_the_budget() {
    let (_directory, archive) = open(u64::MAX);
    add(&archive, "a", []);
    lease(&archive, "run", 60, "").unwrap();
    start_upload(&archive, "a", 0, &vec![7; 5 << 20]).commit().unwrap();
    let measure = || archive.measure_namespaces().unwrap().into_values().sum::<u64>();
    lease(&archive, "run", 60, "0").unwrap();
    assert!(measure() > 5 << 20);

    let reader = "run".into();
    let delivered = "0".into();
    let request = LeaseRequest { reader, seconds: 60, delivered, is_over_budget: true };
    archive.update_lease(&Scope::ALL, "a", &request, NOW).unwrap();
    assert!((1..10_000).contains(&measure()));
    archive.purge(&["a".into()]).unwrap();
    assert_eq!(measure(), 0);
}
