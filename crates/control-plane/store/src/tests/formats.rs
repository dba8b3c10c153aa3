//! Opens the stores in `testing/formats`, which earlier builds wrote.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{DATABASE_FILE, EmbeddedOptions, EmbeddedStore, Expect, Op, Store, Transaction};

fn locate_sample(version: i64) -> PathBuf {
    let relative = format!("../../../testing/formats/store-v{version}/store.db");
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

#[tokio::test]
async fn current_version_has_a_sample() {
    let directory = tempfile::tempdir().unwrap();
    drop(EmbeddedStore::open(directory.path(), EmbeddedOptions::default()).unwrap());
    let database = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    let version = database.query_row("PRAGMA user_version", [], |row| row.get(0)).unwrap();
    assert!(locate_sample(version).exists(), "add version {version} to testing/formats");
}

#[tokio::test]
async fn reads_and_extends_version_1() {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(locate_sample(1), directory.path().join("store.db")).unwrap();
    let store = EmbeddedStore::open(directory.path(), EmbeddedOptions::default()).unwrap();

    let page = store.list("", None, 0, None).await.unwrap();
    assert_eq!((page.entries.len(), page.revision), (140, 69));
    let job = store.get("/batch/jobs/default/waiting").await.unwrap().0.unwrap();
    assert_eq!((job.create_revision, job.mod_revision, job.value.len()), (62, 64, 4811));
    assert!(job.value.starts_with(br#"{"kind":"Job""#));

    let deleted = "/batch/jobs/default/sample";
    let changes = store.watch("/batch/jobs/", 56).await.unwrap().recv().await.unwrap().unwrap();
    assert_eq!((&*changes[0].key, changes[0].revision), (deleted, 58));
    assert!(changes[0].entry.is_none());
    assert_eq!(changes[0].previous.as_ref().unwrap().value.len(), 4140);

    let put = Op::Put { key: deleted.into(), expect: Expect::Absent, value: "{}".into() };
    let committed = store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
    assert!(committed.revision > page.revision);
}
