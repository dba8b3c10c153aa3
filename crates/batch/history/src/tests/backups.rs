//! Backup and restore.

use super::*;

#[test]
fn online_backup_has_records_outputs_and_limits() {
    let ((source, archive), target) = (open(u64::MAX), tempfile::tempdir().unwrap());
    let file = target.path().join("backup");
    let root = target.path().join("history");
    let limits = Retention { max_bytes: 1 << 40, has_chosen_size: true, ..Retention::default() };
    limits.save(source.path()).unwrap();
    let large: Vec<u8> = (0..251).cycle().take(3 << 20).collect();
    add(&archive, "a", [attempt(0, false, b"small")]);
    start_upload(&archive, "a", 1, &large).commit().unwrap();
    assert_eq!(backup(source.path(), &file).unwrap(), Some(1));

    assert_eq!(restore(&file, &root).unwrap(), RestoreOutcome::Restored);
    let restored = Archive::open_for_run(&root, RetentionOverrides::default());
    assert_eq!(read_output(&restored, "a", 0).1, b"small");
    assert!(read_output(&restored, "a", 1).1 == large);
    assert_eq!((restored.retention(), restored.loss_notice(NOW)), (limits, None));
    add(&restored, "b", []);
    assert_eq!(restore(&file, &root).unwrap(), RestoreOutcome::KeptExisting);
    assert_eq!(list_uids(&restored, &Scope::ALL), ["b", "a"]);
}

#[test]
fn backup_without_history_leaves_a_notice_until_it_expires() {
    let ((directory, archive), file) = (open(u64::MAX), tempfile::NamedTempFile::new().unwrap());
    assert_eq!(restore(file.path(), directory.path()).unwrap(), RestoreOutcome::NotInBackup);
    assert!(archive.loss_notice(NOW).unwrap().contains("backup"));
    archive.maintain(Timestamp::MAX).unwrap();
    assert_eq!(archive.loss_notice(NOW), None);
}

#[test]
fn standalone_backup_has_content_and_is_never_overwritten() {
    let ((source, archive), target) = (open(u64::MAX), tempfile::tempdir().unwrap());
    let file = target.path().join("backup");
    let root = target.path().join("history");
    add(&archive, "a", []);
    let (content, copy) = (source.path().join("content"), target.path().join("content"));
    std::fs::create_dir_all(content.join("n/blobs")).unwrap();
    for name in ["n/blobs/whole", "n/blobs/partial#1"] {
        std::fs::write(content.join(name), "data").unwrap();
    }
    backup_standalone(source.path(), &content, &file).unwrap();
    restore_content(&file, &copy).unwrap();
    assert_eq!(std::fs::read(copy.join("n/blobs/whole")).unwrap(), b"data");
    assert_eq!(std::fs::read_dir(copy.join("n/blobs")).unwrap().count(), 1);
    add(&archive, "b", []);
    backup_standalone(source.path(), &content, &file).unwrap_err();
    assert!(is_standalone_backup(&file));
    assert_eq!(restore(&file, &root).unwrap(), RestoreOutcome::Restored);
    assert_eq!(list_uids(&Archive::open(root, Retention::default()), &Scope::ALL), ["a"]);

    rusqlite::Connection::open(&file).unwrap().execute_batch("CREATE TABLE changes (x)").unwrap();
    assert!(!is_standalone_backup(&file));
}
