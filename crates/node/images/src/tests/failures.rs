//! Tests for registry credentials, mirrors, interrupted downloads and error responses.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;

use super::{
    builder::*,
    registry::{BASIC, push, start_with},
};
use crate::{
    Error, ImageStore,
    registry::{config::RegistryConfig, credentials::Keyring},
};

/// bcrypt of `secret`.
const HTPASSWD: &str = "robot:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

pub(super) fn keyring(address: &str, auth: &str) -> Keyring {
    let mut keyring = Keyring::default();
    keyring.add_config(format!("{{\"auths\": {{\"{address}\": {auth}}}}}").as_bytes()).unwrap();
    keyring
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires docker-registry"]
async fn pulls_with_basic_auth() {
    let temp_dir = tempfile::tempdir().unwrap();
    let passwords = temp_dir.path().join("htpasswd");
    std::fs::write(&passwords, HTPASSWD).unwrap();
    let registry = start_with(&format!(
        "auth:\n  htpasswd:\n    realm: r\n    path: {}\n",
        passwords.display()
    ));
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    push(&registry.address, "team/app", "1", &source, &manifest);
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let reference = format!("{}/team/app:1", registry.address);
    let good = format!("{{\"auth\": \"{}\"}}", BASIC.trim_start_matches("Basic "));
    for keys in [
        Keyring::default(),
        keyring(&registry.address, "{\"username\": \"robot\", \"password\": \"guess\"}"),
        keyring("other.example", &good),
    ] {
        let error = store.pull_with(&reference, keys).await.unwrap_err();
        assert!(
            matches!(&error, Error::Denied { message, .. } if message.contains("access is denied")),
            "{error}"
        );
    }
    // Wrong credentials fall through to the next candidate.
    let mut both = keyring(
        &format!("{}/team", registry.address),
        "{\"username\": \"robot\", \"password\": \"guess\"}",
    );
    both.add_config(format!("{{\"auths\": {{\"{}\": {good}}}}}", registry.address).as_bytes())
        .unwrap();
    let image = store.pull_with(&reference, both).await.unwrap();
    assert!(image.pulled && image.references == [reference]);
    assert_eq!(image.exact_name(), format!("{}/team/app@{manifest}", registry.address));
    assert_eq!(store.get(image.exact_name()).await.unwrap().unwrap().id, image.id);

    // Use the same registry as the mirror of an unreachable one.
    let mirrors = ["127.0.0.1:2", &registry.address]
        .map(|host| format!("127.0.0.1:1={host}").parse().unwrap())
        .to_vec();
    let store = ImageStore::open(&temp_dir.path().join("mirrored"))
        .unwrap()
        .with_registries(RegistryConfig { mirrors, ..RegistryConfig::default() });
    let image =
        store.pull_with("127.0.0.1:1/team/app:1", keyring(&registry.address, &good)).await.unwrap();
    assert_eq!(image.references, ["127.0.0.1:1/team/app:1"]);
}

/// Returns a status, a body and how many bytes to send before disconnecting. An empty status serves
/// the real content.
type Responder = Box<dyn Fn(&str, Option<u64>) -> (&'static str, Vec<u8>, usize) + Send>;

/// Serves one image through `responder`. Returns the address and the requested range offsets.
fn serve_image(
    source: &Path,
    manifest: String,
    responder: Responder,
) -> (String, Arc<Mutex<Vec<u64>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let ranges = Arc::new(Mutex::new(Vec::new()));
    let blobs = source.join("blobs/sha256");
    let seen = ranges.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            let Some((path, range)) = read_request(&stream) else { continue };
            if let Some(start) = range {
                seen.lock().push(start);
            }
            let digest = path.rsplit("sha256:").next().unwrap_or_default();
            let name = if path.contains("/manifests/") {
                manifest[7..].to_owned()
            } else {
                digest.to_owned()
            };
            let content = std::fs::read(blobs.join(name)).unwrap_or_default();
            let (mut status, mut body, mut sent) = responder(&path, range);
            if status.is_empty() {
                let start = range.unwrap_or(0) as usize;
                status = if range.is_some() { "206 Partial Content" } else { "200 OK" };
                body = content[start.min(content.len())..].to_vec();
                sent = sent.min(body.len());
            }
            let media = if path.contains("/manifests/") {
                "application/vnd.oci.image.manifest.v1+json"
            } else {
                "application/octet-stream"
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nContent-Type: {media}\r\nContent-Length: {}\r\n\
                 Connection: close\r\n\r\n",
                body.len()
            );
            let _ = stream.write_all(&body[..sent.min(body.len())]);
        }
    });
    (address, ranges)
}

fn read_request(stream: &TcpStream) -> Option<(String, Option<u64>)> {
    let mut lines = BufReader::new(stream.try_clone().ok()?).lines().map_while(Result::ok);
    let path = lines.next()?.split(' ').nth(1)?.to_owned();
    let mut range = None;
    for line in lines.take_while(|line| !line.is_empty()) {
        if let Some(value) = line.to_lowercase().strip_prefix("range: bytes=") {
            range = value.trim_end_matches('-').parse().ok();
        }
    }
    Some((path, range))
}

const UNLIMITED: usize = usize::MAX;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumes_interrupted_download() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let layers = [layer(&[file("big", &"y".repeat(400_000))])];
    let manifest = write_layout(&source, None, &layers, Compression::Plain);
    let layer_digest = digest(&layers[0]);
    let truncate = move |path: &str, range: Option<u64>| {
        let limit = match range {
            _ if !path.ends_with(&layer_digest) => UNLIMITED,
            None => 100_000,
            Some(start) if start < 200_000 => 100_000,
            Some(_) => UNLIMITED,
        };
        ("", Vec::new(), limit)
    };
    let (address, ranges) = serve_image(&source, manifest, Box::new(truncate));
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let image = store.pull(&format!("{address}/a:1")).await.unwrap();
    assert_eq!(std::fs::read(image.layers[0].join("big")).unwrap().len(), 400_000);
    assert_eq!(*ranges.lock(), [100_000, 200_000]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_pull_does_not_block_other_pulls() {
    let temp_dir = tempfile::tempdir().unwrap();
    let slow = temp_dir.path().join("slow");
    let quick = temp_dir.path().join("quick");
    let layers = [layer(&[file("big", &"y".repeat(400_000))])];
    let manifest = write_layout(&slow, None, &layers, Compression::Plain);
    let layer_digest = digest(&layers[0]);
    let (reached, mut requested) = tokio::sync::mpsc::unbounded_channel();
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    // Disconnect after 100 kB, then stall the range request until the other image is pulled.
    let stalls = move |path: &str, range: Option<u64>| match range {
        _ if !path.ends_with(&layer_digest) => ("", Vec::new(), UNLIMITED),
        None => ("", Vec::new(), 100_000),
        Some(_) => {
            reached.send(()).unwrap();
            resumed.recv().unwrap();
            ("", Vec::new(), UNLIMITED)
        }
    };
    let (address, _) = serve_image(&slow, manifest, Box::new(stalls));
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let pulls = tokio::spawn({
        let store = store.clone();
        let reference = format!("{address}/a:1");
        async move { store.pull(&reference).await }
    });
    requested.recv().await.unwrap();
    let manifest = write_layout(&quick, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let (address, _) =
        serve_image(&quick, manifest, Box::new(|_: &str, _| ("", Vec::new(), UNLIMITED)));
    store.pull(&format!("{address}/b:1")).await.unwrap();
    assert_eq!(store.list().await.unwrap().len(), 1, "the stalled image must not be visible");
    resume.send(()).unwrap();
    let image = pulls.await.unwrap().unwrap();
    assert_eq!(std::fs::read(image.layers[0].join("big")).unwrap().len(), 400_000);
}

/// Each request fails once: the manifest for stale credentials, the configuration for overload, and
/// the layer for an expired token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_transient_errors() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let layers = [layer(&[file("etc/one", "1")])];
    let manifest = write_layout(&source, None, &layers, Compression::Gzip);
    let config = digest(&configuration(&layers));
    let requested = Mutex::new(BTreeSet::new());
    let reject = move |path: &str, _| {
        let is_retry = !requested.lock().insert(path.to_owned());
        let status =
            if path.ends_with(&config) { "503 Service Unavailable" } else { "401 Unauthorized" };
        (if is_retry { "" } else { status }, Vec::new(), UNLIMITED)
    };
    let (address, _) = serve_image(&source, manifest, Box::new(reject));
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let old = keyring(&address, "{\"username\": \"robot\", \"password\": \"old\"}");
    let image = store.pull_with(&format!("{address}/a:1"), old).await.unwrap();
    assert_eq!(std::fs::read_to_string(image.layers[0].join("etc/one")).unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collects_garbage_after_tag_moves() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let [old, new] = ["1", "2"].map(|text| {
        write_layout(&source, None, &[layer(&[file("etc/one", text)])], Compression::Gzip)
    });
    let new = std::fs::read(source.join("blobs/sha256").join(&new[7..])).unwrap();
    let moved = Arc::new(AtomicBool::new(false));
    let has_moved = moved.clone();
    let respond = move |path: &str, _| {
        let serves_new_manifest = path.contains("/manifests/") && has_moved.load(Ordering::SeqCst);
        if serves_new_manifest {
            ("200 OK", new.clone(), UNLIMITED)
        } else {
            ("", Vec::new(), UNLIMITED)
        }
    };
    let (address, _) = serve_image(&source, old, Box::new(respond));
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let reference = format!("{address}/a:1");
    let before = store.pull(&reference).await.unwrap();
    assert_eq!(store.pull(&reference).await.unwrap().id, before.id);
    assert_eq!(store.collect_garbage().await.unwrap(), 0);
    moved.store(true, Ordering::SeqCst);
    let after = store.pull(&reference).await.unwrap();
    assert_eq!(std::fs::read_to_string(after.layers[0].join("etc/one")).unwrap(), "2");
    // The guard blocks collection. Afterwards the manifest, configuration, layer blob and unpacked
    // layer are removed.
    let guard = store.content.lock_for_adding().unwrap();
    assert_eq!(store.collect_garbage().await.unwrap(), 0);
    drop(guard);
    assert_eq!(store.collect_garbage().await.unwrap(), 4);
    assert!(!before.layers[0].exists() && after.layers[0].exists());
    // The guard also makes `remove_if_idle` a no-op.
    let guard = store.content.lock_for_adding().unwrap();
    assert!(
        !store.remove_if_idle(&after.id).await.unwrap() && store.list().await.unwrap().len() == 1
    );
    drop(guard);
    assert!(store.remove_if_idle(&after.id).await.unwrap() && !after.layers[0].exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_image_is_absent_until_pulled_again() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let root = temp_dir.path().join("store");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let (address, _) =
        serve_image(&source, manifest, Box::new(|_: &str, _| ("", Vec::new(), UNLIMITED)));
    let store = ImageStore::open(&root).unwrap();
    let reference = format!("{address}/a:1");
    let image = store.pull(&reference).await.unwrap();
    assert!(store.get(&reference).await.unwrap().is_some());
    std::fs::remove_dir_all(&image.layers[0]).unwrap();
    assert!(store.get(&reference).await.unwrap().is_none());
    store.pull(&reference).await.unwrap();
    assert!(image.layers[0].join("etc/one").exists());

    let configuration = store.content.blob_path(&image.id).unwrap();
    std::fs::write(&configuration, vec![0; std::fs::read(&configuration).unwrap().len()]).unwrap();
    let store = ImageStore::open(&root).unwrap();
    assert!(store.get(&reference).await.unwrap().is_none());
    assert_eq!(store.pull(&reference).await.unwrap().id, image.id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_registry_errors() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    for (status, body, expected) in [
        ("401 Unauthorized", "", "access is denied"),
        ("429 Too Many Requests", "", "is rate-limiting pulls (429 Too Many Requests)"),
        (
            "429 Too Many Requests",
            r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"slow down"}]}"#,
            r#"says "slow down""#,
        ),
        ("500 Internal Server Error", "oops", "responded with status 500"),
        ("503 Service Unavailable", "", "responded with status 503 Service Unavailable"),
    ] {
        let reject = move |_: &str, _| (status, body.as_bytes().to_vec(), UNLIMITED);
        let (address, _) = serve_image(&source, manifest.clone(), Box::new(reject));
        let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
        let error = store.pull(&format!("{address}/a:1")).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{status} {body}: {error}");
        assert!(store.list().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn a_registry_must_send_the_blobs_of_an_unusable_image() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("source");
    let manifest = write_layout(&source, None, &[layer(&[file("a", "1")])], Compression::Gzip);
    let respond = |path: &str, _| {
        (if path.contains("/blobs/") { "404 Not Found" } else { "" }, Vec::new(), UNLIMITED)
    };
    let (address, _) = serve_image(&source, manifest, Box::new(respond));
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let id = store.import(&source, Some("private")).await.unwrap().remove(0).id;
    for (usable, succeeds) in [("other".to_owned(), false), (id, true)] {
        let keyring = Default::default();
        let usable_images = Some([usable].into());
        let source = crate::PullSource::Registry { keyring, usable_images };
        assert_eq!(store.pull_from(&format!("{address}/a:1"), source).await.is_ok(), succeeds);
    }
}
