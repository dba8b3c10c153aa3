//! Runs the other tests on PostgreSQL, and tests what only a shared archive has.

use std::{
    collections::BTreeSet,
    env,
    process::Command,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use piecework_content::Bucket;
use piecework_harness::Postgres;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::watch,
};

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
    Archive::connect(build_storage(&format!("{url}&options=-csearch_path%3D{schema}"), directory)?)
}

fn build_storage(url: &str, directory: &TempDir) -> Result<SharedStorage> {
    let bucket = Bucket::directory(&directory.path().join("bucket"));
    let spool = directory.path().join("spool");
    let runtime = RUNTIME.handle().clone();
    SharedStorage::new(url, Some(Postgres::PASSWORD), bucket, spool, runtime)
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
    second.advance_fence("a").unwrap();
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

/// A host that forwards to a server until it is frozen. It then keeps its connections open and
/// accepts new ones, as the kernel does for a stopped process.
struct Proxy {
    port: u16,
    is_frozen: watch::Sender<bool>,
    connections: Arc<AtomicUsize>,
}

impl Proxy {
    fn start(server: &Postgres) -> Self {
        let target = ("127.0.0.1", server.port());
        let listener = RUNTIME.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let port = listener.local_addr().unwrap().port();
        let (is_frozen, receiver) = watch::channel(false);
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        RUNTIME.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                counter.fetch_add(1, SeqCst);
                let server = TcpStream::connect(target).await.unwrap();
                tokio::spawn(Self::forward(client, server, receiver.clone()));
            }
        });
        Self { port, is_frozen, connections }
    }

    async fn forward(
        mut client: TcpStream,
        mut server: TcpStream,
        mut is_frozen: watch::Receiver<bool>,
    ) {
        tokio::select! {
            biased;
            _ = is_frozen.wait_for(|is_frozen| *is_frozen) => {}
            _ = copy_bidirectional(&mut client, &mut server) => return,
        }
        std::future::pending().await
    }
}

#[test]
#[ignore = "requires PostgreSQL"]
fn a_frozen_host_is_passed_over_while_running_and_at_the_start() {
    let server = Postgres::start();
    let directory = tempfile::tempdir().unwrap();
    let primary = Proxy::start(&server);
    let hosts = format!("127.0.0.1:{},localhost:{}", primary.port, server.port());
    let url = format!("postgresql://test@{hosts}/postgres?connect_timeout=3");
    let mut storage = build_storage(&url, &directory).unwrap();
    storage.response_timeout = Duration::from_secs(5);
    let archive = Archive::connect(storage).unwrap();
    add(&archive, "a", [attempt(0, false, b"kept")]);
    // Nested reads leave two idle connections.
    archive.database.read(|_| archive.get_summary("a")).unwrap();
    let before = primary.connections.load(SeqCst);

    primary.is_frozen.send_replace(true);
    assert!(archive.get_summary("a").unwrap_err().to_string().contains("no response"));
    // Neither the other idle connection nor the writer's waits for the frozen host again.
    assert_eq!(read_output(&archive, "a", 0).1, b"kept");
    add(&archive, "b", []);
    assert_eq!(primary.connections.load(SeqCst), before + 1);

    let restarted = Archive::connect(build_storage(&url, &directory).unwrap()).unwrap();
    restarted.get_summary("b").unwrap();
}

fn create_ca(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

#[test]
#[ignore = "requires PostgreSQL"]
fn verify_full_checks_the_hosts_name_and_trusts_only_sslrootcert() {
    let mut server = Postgres::start();
    let port = server.port();
    let directory = tempfile::tempdir().unwrap();
    let try_connect = |host: &str, trusted: String| {
        let path = directory.path().join("ca.crt");
        fs::write(&path, trusted).unwrap();
        let options = format!("sslmode=verify-full&sslrootcert={}", path.display());
        let url = format!("postgresql://test@{host}:{port}/postgres?{options}");
        let archive = build_storage(&url, &directory).and_then(Archive::connect);
        archive.map(drop).map_err(|error| error.to_string())
    };
    let [ca, other] = ["ca", "other"].map(create_ca);
    assert!(try_connect("localhost", ca.pem()).unwrap_err().contains("does not support TLS"));

    let key = KeyPair::generate().unwrap();
    let parameters = CertificateParams::new(["localhost".to_owned()]).unwrap();
    server.enable_tls(&parameters.signed_by(&key, &ca).unwrap().pem(), &key.serialize_pem());
    try_connect("localhost", other.pem() + &ca.pem()).unwrap();
    assert!(try_connect("localhost", other.pem()).unwrap_err().contains("UnknownIssuer"));
    assert!(try_connect("127.0.0.1", ca.pem()).unwrap_err().contains("not valid for name"));

    // `openssl req -x509` makes a server's own certificate a CA.
    server.enable_tls(&ca.pem(), &ca.key().serialize_pem());
    try_connect("localhost", ca.pem()).unwrap();
}
