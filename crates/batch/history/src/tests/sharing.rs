//! An archive that several hosts use.

use rustix::fs::inotify;

use super::*;

#[test]
fn shared_archive_is_converted_and_has_no_wal() {
    let (root, local) = open(u64::MAX);
    add(&local, "earlier", [attempt(0, false, b"kept")]);
    drop(local);
    fs::write(root.path().join("shared"), "").unwrap();
    let [first, second] = [(); 2].map(|()| Archive::open(root.path(), Retention::default()));
    assert_eq!(read_output(&first, "earlier", 0).1, b"kept");
    add(&second, "later", [attempt(0, false, b"confidential")]);
    second.sync().unwrap();
    assert_eq!(read_output(&first, "later", 0).1, b"confidential");
    assert!(!root.path().join("1/archive.db-wal").exists());
    first.maintain(NOW).unwrap();
    first.purge(&["later".into()]).unwrap();
    assert!(!String::from_utf8_lossy(&read_tree(root.path())).contains("confidential"));
}

#[test]
fn file_server_respects_the_locks_of_nfs_clients() {
    let file = tempfile::NamedTempFile::with_prefix("run").unwrap();
    assert!(lock::claim_unused(file.path()).is_some());
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockShared).unwrap();
    assert!(lock::claim_unused(file.path()).is_none());
}

#[test]
fn waiter_does_not_keep_the_lock_file_open() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("lock");
    let _holder = lock::open(&path, lock::Mode::Exclusive).unwrap();
    let events = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&events, &path, inotify::WatchFlags::CLOSE_WRITE).unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| lock::open(&path, lock::Mode::Exclusive));
        rustix::io::read(&events, &mut [0; 256]).unwrap();
        // Only a waiter that opens the file again can get away from the holder.
        fs::remove_file(&path).unwrap();
        waiter.join().unwrap().unwrap();
    });
}

#[test]
fn first_host_without_global_locks_excludes_all_others() {
    let root = tempfile::tempdir().unwrap();
    let reopen = || Archive::open(root.path(), Retention::default());
    owner::claim(root.path(), false).unwrap();
    add(&reopen(), "a", [attempt(0, false, b"kept")]);
    owner::claim(root.path(), false).unwrap();

    fs::write(root.path().join("owner"), "elsewhere\n").unwrap();
    let error = reopen().find_record(&Scope::ALL, "a").unwrap_err().to_string();
    assert!(error.contains(r#"belongs to the host "elsewhere""#), "{error}");
}

#[test]
fn host_without_global_locks_does_not_take_an_existing_archive() {
    let (root, archive) = open(u64::MAX);
    add(&archive, "a", [attempt(0, false, b"kept")]);
    let error = owner::claim(root.path(), false).unwrap_err().to_string();
    assert!(error.contains("another host may be using it"), "{error}");
    assert!(!root.path().join("owner").exists());
}
