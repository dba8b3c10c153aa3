//! Runs the other tests on PostgreSQL, and tests what only a shared archive has.

use std::{collections::BTreeSet, env, process::Command, sync::LazyLock};

use parking_lot::Mutex;
use piecework_content::Bucket;
use piecework_harness::Postgres;
use tokio::runtime::Runtime;

use super::*;

/// Selects PostgreSQL for all tests of a process.
const URL_VARIABLE: &str = "HISTORY_TEST_DATABASE";

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

pub(super) fn find_selected() -> Option<String> {
    env::var(URL_VARIABLE).ok()
}

/// Connects to an archive that has its own schema, and its bucket in `directory`.
pub(super) fn connect(url: &str, directory: &TempDir) -> Result<Archive> {
    static SCHEMAS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let schema =
        format!("s{}", hex::encode(directory.path().file_name().unwrap().as_encoded_bytes()));
    let mut schemas = SCHEMAS.lock();
    if schemas.insert(schema.clone()) {
        Postgres::execute(url, &format!("CREATE SCHEMA {schema}"));
    }
    drop(schemas);
    let url = format!("{url}&options=-csearch_path%3D{schema}");
    let bucket = Bucket::directory(&directory.path().join("bucket"));
    let spool = directory.path().join("spool");
    let runtime = RUNTIME.handle().clone();
    Archive::connect(SharedStorage::new(&url, Some(Postgres::PASSWORD), bucket, spool, runtime)?)
}

#[test]
#[ignore = "requires PostgreSQL"]
fn the_other_tests_pass_on_postgresql() {
    let server = Postgres::start();
    let mut command = Command::new(env::current_exe().unwrap());
    command.arg("tests::").args(SQLITE_ONLY.map(|name| format!("--skip={name}")));
    let output = command.env(URL_VARIABLE, server.url("postgres")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

/// One server serves all checks, because creating it takes longer than they do.
#[test]
#[ignore = "requires PostgreSQL"]
fn a_shared_archive_keeps_its_promises() {
    let mut server = Postgres::start();
    let url = server.url("postgres");
    check_copy_and_back(&url);
    check_fence(&url);
    check_bucket_cleanup(&url);
    check_limits_and_losses(&url);
    check_restart_and_replacement(&mut server);
}

fn connect_twice(url: &str) -> (TempDir, Archive, Archive) {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = [(); 2].map(|()| connect(url, &directory).unwrap());
    (directory, first, second)
}

fn check_copy_and_back(url: &str) {
    let ((_source, source), (target_directory, target)) = (open(1 << 40), open(1));
    let (_directory, shared, other) = connect_twice(url);
    let large: Vec<u8> = (0..251).cycle().take(3 << 20).collect();
    add(&source, "a", [attempt(0, false, b"small")]);
    add(&source, "purged", []);
    start_upload(&source, "a", 1, &large).commit().unwrap();
    source.record_input("a", 0, b"lines").unwrap();
    source.purge(&["purged".into()]).unwrap();

    assert_eq!(source.copy_to(&shared).unwrap(), 1);
    assert_eq!(other.read_source().unwrap(), source.read_end().unwrap());
    assert!(matches!(source.copy_to(&shared), Err(Error::Invalid(_))));
    add(&other, "b", [attempt(0, false, b"later")]);
    assert_eq!(shared.copy_to(&target).unwrap(), 2);
    assert_eq!(Retention::load(target_directory.path()).unwrap().max_bytes, 1 << 40);
    for copy in [other, target] {
        assert_eq!(record(&copy, "a"), record(&source, "a"));
        assert!(read_output(&copy, "a", 1).1 == large);
        assert_eq!(read_output(&copy, "b", 0).1, b"later");
        assert_eq!(copy.read_input("a", 0).unwrap().unwrap(), b"lines");
        assert!(matches!(copy.get_summary("purged"), Err(Error::Gone(_))));
    }
}

fn check_fence(url: &str) {
    let (_directory, first, second) = connect_twice(url);
    let upload = start_upload(&first, "a", 0, &[7; LARGE]);
    add(&first, "b", []);
    let fence = first.read_fence().unwrap();
    let report = |uid, fence| {
        first.record_fenced_attempts(uid, &[attempt(1, false, b"")], AttemptSource::Agent, fence)
    };
    second.settle("a").unwrap();
    delete(&second, "b");
    assert!(matches!(report("a", fence), Err(Error::Outdated)));
    assert!(matches!(upload.0.commit_fenced(upload.1, fence), Err(Error::Outdated)));
    report("b", fence).unwrap();
    report("a", first.read_fence().unwrap()).unwrap();
}

fn check_bucket_cleanup(url: &str) {
    let (directory, first, second) = connect_twice(url);
    let mut slow = start_upload(&first, "a", 0, &[1; LARGE]);
    let mut abandoned = start_upload(&first, "a", 1, &[2; LARGE]);
    slow.0.finish().unwrap();
    abandoned.0.finish().unwrap();
    second.maintain(NOW).unwrap();
    slow.commit().unwrap();
    start_upload(&second, "a", 0, &[3; LARGE]).commit().unwrap();

    second.database.write(|db| db.execute("UPDATE loose_files SET expires = now()", [])).unwrap();
    second.maintain(NOW).unwrap();
    abandoned.commit().unwrap_err();
    assert!(read_tree(directory.path()) == [1; LARGE]);
    assert!(read_output(&second, "a", 0).1 == [1; LARGE]);

    fs::remove_dir_all(directory.path().join("bucket")).unwrap();
    assert_eq!(read_output(&second, "a", 0).0, OutputState::Lost);
    assert!(matches!(connect(url, &directory), Err(Error::Invalid(_))));
}

fn check_limits_and_losses(url: &str) {
    let (_directory, first, second) = connect_twice(url);
    let first = first.with_limits(Retention { max_bytes: 50_000, ..Retention::default() }).unwrap();
    start_upload(&second, "a", 0, &[7; LARGE]).commit().unwrap();
    assert_eq!(read_output(&first, "a", 0).0, OutputState::Dropped);
    first.record_loss().unwrap();
    assert!(second.loss_notice(NOW).is_some());
    second.maintain(Timestamp::MAX).unwrap();
    assert_eq!(first.loss_notice(NOW), None);
}

fn check_restart_and_replacement(server: &mut Postgres) {
    let (_directory, archive, _) = connect_twice(&server.url("postgres"));
    add(&archive, "a", [attempt(0, false, b"kept")]);
    server.crash();
    let error = archive.get_summary("a").unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    assert!(!error.to_string().contains(Postgres::PASSWORD));
    server.resume();
    add(&archive, "b", []);
    assert_eq!(read_output(&archive, "a", 0).1, b"kept");

    archive.database.write(|db| db.execute("UPDATE archive SET id = 'other'", [])).unwrap();
    server.crash();
    server.resume();
    assert!(archive.get_summary("a").unwrap_err().to_string().contains("another history"));
}
