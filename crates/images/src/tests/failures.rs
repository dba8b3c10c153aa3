//! Registries that want credentials (Debian's docker-registry), break off, refuse, or are only a mirror.

use super::{
    builder::*,
    registry::{BASIC, push, start_with},
};
use crate::registry::config::RegistryConfig;
use crate::registry::credentials::Keyring;
use crate::{Error, ImageStore};
use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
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
async fn credentials_open_a_registry() {
    let work = tempfile::tempdir().unwrap();
    let passwords = work.path().join("htpasswd");
    std::fs::write(&passwords, HTPASSWD).unwrap();
    let registry = start_with(&format!("auth:\n  htpasswd:\n    realm: r\n    path: {}\n", passwords.display()));
    let source = work.path().join("l");
    let manifest = layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    push(&registry.address, "team/app", "1", &source, &manifest);
    let store = ImageStore::open(&work.path().join("store")).unwrap();
    let reference = format!("{}/team/app:1", registry.address);
    let good = format!("{{\"auth\": \"{}\"}}", BASIC.trim_start_matches("Basic "));
    for keys in [
        Keyring::default(),
        keyring(&registry.address, "{\"username\": \"robot\", \"password\": \"guess\"}"),
        keyring("other.example", &good),
    ] {
        let error = store.pull_with(&reference, keys).await.unwrap_err();
        assert!(matches!(&error, Error::Denied { message, .. } if message.contains("access is denied")), "{error}");
    }
    // A wrong pair before the right one is only a try.
    let mut both = keyring(&format!("{}/team", registry.address), "{\"username\": \"robot\", \"password\": \"guess\"}");
    both.add_config(format!("{{\"auths\": {{\"{}\": {good}}}}}", registry.address).as_bytes()).unwrap();
    let image = store.pull_with(&reference, both).await.unwrap();
    assert!(image.pulled && image.references == [reference]);
    assert_eq!(image.exact_name(), format!("{}/team/app@{manifest}", registry.address));
    assert_eq!(store.get(image.exact_name()).await.unwrap().unwrap().id, image.id);

    // The same registry as the mirror of one that does not answer.
    let mirrors = ["127.0.0.1:2", &registry.address].map(|host| format!("127.0.0.1:1={host}").parse().unwrap()).to_vec();
    let store =
        ImageStore::open(&work.path().join("mirrored")).unwrap().with_registries(RegistryConfig { mirrors, ..RegistryConfig::default() });
    let image = store.pull_with("127.0.0.1:1/team/app:1", keyring(&registry.address, &good)).await.unwrap();
    assert_eq!(image.references, ["127.0.0.1:1/team/app:1"]);
}

/// What a request gets: the status line, the body, and how much of it before the connection breaks.
type Answer = Box<dyn Fn(&str, Option<u64>) -> (&'static str, Vec<u8>, usize) + Send>;

/// Serves one image whose answers `change` may spoil; out: its address, and the ranges that were asked for.
fn server(source: &Path, manifest: String, change: Answer) -> (String, Arc<Mutex<Vec<u64>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (ranges, blobs) = (Arc::new(Mutex::new(Vec::new())), source.join("blobs/sha256"));
    let seen = ranges.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            let Some((path, range)) = read_request(&stream) else { continue };
            if let Some(start) = range {
                seen.lock().unwrap().push(start);
            }
            let digest = path.rsplit("sha256:").next().unwrap_or_default();
            let name = if path.contains("/manifests/") { manifest[7..].to_owned() } else { digest.to_owned() };
            let whole = std::fs::read(blobs.join(name)).unwrap_or_default();
            let (mut status, mut body, mut sent) = change(&path, range);
            if status.is_empty() {
                let start = range.unwrap_or(0) as usize;
                (status, body) = (if range.is_some() { "206 Partial Content" } else { "200 OK" }, whole[start.min(whole.len())..].to_vec());
                sent = sent.min(body.len());
            }
            let media =
                if path.contains("/manifests/") { "application/vnd.oci.image.manifest.v1+json" } else { "application/octet-stream" };
            let _ =
                write!(stream, "HTTP/1.1 {status}\r\nContent-Type: {media}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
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

const WHOLE: usize = usize::MAX;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_that_breaks_off_goes_on() {
    let work = tempfile::tempdir().unwrap();
    let source = work.path().join("l");
    let layers = [layer(&[file("big", &"y".repeat(400_000))])];
    let manifest = layout(&source, None, &layers, Compression::Plain);
    let wanted = digest(&layers[0]);
    let cut = move |path: &str, range: Option<u64>| {
        let limit = match range {
            _ if !path.ends_with(&wanted) => WHOLE,
            None => 100_000,
            Some(start) if start < 200_000 => 100_000,
            Some(_) => WHOLE,
        };
        ("", Vec::new(), limit)
    };
    let (address, ranges) = server(&source, manifest, Box::new(cut));
    let store = ImageStore::open(&work.path().join("store")).unwrap();
    let image = store.pull(&format!("{address}/a:1")).await.unwrap();
    assert_eq!(std::fs::read(image.layers[0].join("big")).unwrap().len(), 400_000);
    assert_eq!(*ranges.lock().unwrap(), [100_000, 200_000]);
}

/// A registry that stops in the middle of a layer holds up nobody but those who want that image, and they get it when it goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_registry_holds_up_nobody_else() {
    let work = tempfile::tempdir().unwrap();
    let (slow, quick) = (work.path().join("slow"), work.path().join("quick"));
    let layers = [layer(&[file("big", &"y".repeat(400_000))])];
    let manifest = layout(&slow, None, &layers, Compression::Plain);
    let wanted = digest(&layers[0]);
    let (reached, mut asked) = tokio::sync::mpsc::unbounded_channel();
    let (go_on, held) = std::sync::mpsc::channel::<()>();
    // The first 100 kB, then nothing until the other image is there, then the connection breaks; the rest comes with the next request.
    let stalls = move |path: &str, range: Option<u64>| match range {
        _ if !path.ends_with(&wanted) => ("", Vec::new(), WHOLE),
        None => ("", Vec::new(), 100_000),
        Some(_) => {
            reached.send(()).unwrap();
            held.recv().unwrap();
            ("", Vec::new(), WHOLE)
        }
    };
    let (address, _) = server(&slow, manifest, Box::new(stalls));
    let store = ImageStore::open(&work.path().join("store")).unwrap();
    let pulls = tokio::spawn({
        let (store, reference) = (store.clone(), format!("{address}/a:1"));
        async move { store.pull(&reference).await }
    });
    asked.recv().await.unwrap();
    let manifest = layout(&quick, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let (address, _) = server(&quick, manifest, Box::new(|_: &str, _| ("", Vec::new(), WHOLE)));
    store.pull(&format!("{address}/b:1")).await.unwrap();
    assert_eq!(store.list().await.unwrap().len(), 1, "nothing of the slow one is there yet");
    go_on.send(()).unwrap();
    let image = pulls.await.unwrap().unwrap();
    assert_eq!(std::fs::read(image.layers[0].join("big")).unwrap().len(), 400_000);
}

/// A registry refuses everything once: the manifest to an old login, the configuration because it is busy, the layer because it has
/// forgotten a token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_that_pass_keep_no_image_away() {
    let work = tempfile::tempdir().unwrap();
    let source = work.path().join("l");
    let layers = [layer(&[file("etc/one", "1")])];
    let manifest = layout(&source, None, &layers, Compression::Gzip);
    let (config, asked) = (digest(&configuration(&layers)), Mutex::new(BTreeSet::new()));
    let refuse = move |path: &str, _| {
        let again = !asked.lock().unwrap().insert(path.to_owned());
        let status = if path.ends_with(&config) { "503 Service Unavailable" } else { "401 Unauthorized" };
        (if again { "" } else { status }, Vec::new(), WHOLE)
    };
    let (address, _) = server(&source, manifest, Box::new(refuse));
    let store = ImageStore::open(&work.path().join("store")).unwrap();
    let old = keyring(&address, "{\"username\": \"robot\", \"password\": \"old\"}");
    let image = store.pull_with(&format!("{address}/a:1"), old).await.unwrap();
    assert_eq!(std::fs::read_to_string(image.layers[0].join("etc/one")).unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_tag_leaves_behind_when_it_moves_can_go() {
    let work = tempfile::tempdir().unwrap();
    let source = work.path().join("l");
    let [old, new] = ["1", "2"].map(|text| layout(&source, None, &[layer(&[file("etc/one", text)])], Compression::Gzip));
    let new = std::fs::read(source.join("blobs/sha256").join(&new[7..])).unwrap();
    let moved = Arc::new(AtomicBool::new(false));
    let has_moved = moved.clone();
    let answer = move |path: &str, _| {
        let other = path.contains("/manifests/") && has_moved.load(Ordering::SeqCst);
        if other { ("200 OK", new.clone(), WHOLE) } else { ("", Vec::new(), WHOLE) }
    };
    let (address, _) = server(&source, old, Box::new(answer));
    let store = ImageStore::open(&work.path().join("store")).unwrap();
    let reference = format!("{address}/a:1");
    let before = store.pull(&reference).await.unwrap();
    assert_eq!(store.pull(&reference).await.unwrap().id, before.id);
    assert_eq!(store.collect_garbage().await.unwrap(), 0);
    moved.store(true, Ordering::SeqCst);
    let after = store.pull(&reference).await.unwrap();
    assert_eq!(std::fs::read_to_string(after.layers[0].join("etc/one")).unwrap(), "2");
    // Nothing goes while somebody adds. Then manifest, configuration and layer do, and the layer's files.
    let adding = store.content.adding().unwrap();
    assert_eq!(store.collect_garbage().await.unwrap(), 0);
    drop(adding);
    assert_eq!(store.collect_garbage().await.unwrap(), 4);
    assert!(!before.layers[0].exists() && after.layers[0].exists());
    // Who must not wait removes nothing meanwhile.
    let adding = store.content.adding().unwrap();
    assert!(!store.remove_if_idle(&after.id).await.unwrap() && store.list().await.unwrap().len() == 1);
    drop(adding);
    assert!(store.remove_if_idle(&after.id).await.unwrap() && !after.layers[0].exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_damaged_is_not_there_until_it_was_pulled_again() {
    let work = tempfile::tempdir().unwrap();
    let (source, root) = (work.path().join("l"), work.path().join("store"));
    let manifest = layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let (address, _) = server(&source, manifest, Box::new(|_: &str, _| ("", Vec::new(), WHOLE)));
    let (store, reference) = (ImageStore::open(&root).unwrap(), format!("{address}/a:1"));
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
async fn refusals_are_told() {
    let work = tempfile::tempdir().unwrap();
    let source = work.path().join("l");
    let manifest = layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    for (status, body, expected) in [
        ("401 Unauthorized", "", "access is denied"),
        ("429 Too Many Requests", "", "refuses more pulls for now (429 Too Many Requests)"),
        (
            "429 Too Many Requests",
            r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"slow down"}]}"#,
            "refuses more pulls for now (429 Too Many Requests): slow down",
        ),
        ("500 Internal Server Error", "oops", "answered with status 500"),
        ("503 Service Unavailable", "", "answered with status 503 Service Unavailable"),
    ] {
        let refuse = move |_: &str, _| (status, body.as_bytes().to_vec(), WHOLE);
        let (address, _) = server(&source, manifest.clone(), Box::new(refuse));
        let store = ImageStore::open(&work.path().join("store")).unwrap();
        let error = store.pull(&format!("{address}/a:1")).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{status} {body}: {error}");
        assert!(store.list().await.unwrap().is_empty());
    }
}
