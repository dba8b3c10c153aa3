//! Copying changes between archives.

use super::*;

/// Copies all changes and returns whether there were any.
pub(super) fn pull(source: &Archive, target: &Archive) -> bool {
    let cursor = target.load_cursor("peer").unwrap();
    let json = serde_json::to_vec(&source.read_changes(&cursor).unwrap()).unwrap();
    let batch: ChangeBatch = serde_json::from_slice(&json).unwrap();
    for MissingOutput { job_uid, attempt } in target.apply_changes(&batch).unwrap() {
        let mut writer = target.create_output(&job_uid).unwrap();
        std::io::copy(&mut source.open_output(&job_uid, &attempt.id()).unwrap().1, &mut writer)
            .unwrap();
        writer.commit(attempt).unwrap();
    }
    target.advance_cursor("peer", &cursor, &batch.next).unwrap();
    if batch.more { pull(source, target) } else { batch.next != cursor }
}

#[test]
fn archives_converge_without_local_records() {
    let ((_first, first), (_second, second)) = (open(u64::MAX), open(u64::MAX));
    add(&first, "a", (0..1200).map(|index| attempt(index, false, b"x")));
    first.record_input("a", 3, b"lines").unwrap();
    start_upload(&second, "a", 1200, &[7; LARGE]).commit().unwrap();
    let local = JobSnapshot { origin: Origin::Local("run".into()), ..job("b", JobOutcome::Failed) };
    first.record_job(&local, NOW).unwrap();
    assert!(pull(&first, &second) && pull(&second, &first) && pull(&first, &second));
    assert!(!pull(&second, &first), "the changes echo");
    assert_eq!(record(&first, "a"), record(&second, "a"));
    assert_eq!(record(&second, "a").totals.attempts, 1201);
    assert_eq!(read_output(&first, "a", 1200).1.len(), LARGE);
    assert_eq!(second.read_input("a", 3).unwrap().unwrap(), b"lines");
    assert_eq!(list_uids(&second, &Scope::ALL), ["a"]);

    second.purge(&["a".into()]).unwrap();
    add(&first, "a", [attempt(1201, false, b"late")]);
    assert!(pull(&first, &second) && pull(&second, &first));
    assert_eq!(list_uids(&first, &Scope::ALL), ["b"]);
    assert!(list_uids(&second, &Scope::ALL).is_empty());
}

#[test]
fn retention_stays_local_and_new_archives_are_read_from_the_start() {
    let ((_first, first), (_second, second)) = (open(u64::MAX), open(150_000));
    (0..2).for_each(|index| start_upload(&first, "a", index, &[7; LARGE]).commit().unwrap());
    pull(&first, &second);
    second.maintain(NOW).unwrap();
    pull(&second, &first);
    assert_eq!(record(&first, "a").dropped.outputs, 0);

    let (_third, third) = open(u64::MAX);
    add(&third, "b", []);
    pull(&first, &third);
    pull(&third, &second);
    assert_eq!(record(&second, "a").dropped.outputs, 1);
    assert_eq!(list_uids(&second, &Scope::ALL), ["b", "a"]);
}
