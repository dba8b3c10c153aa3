//! Tests for token authentication, redirects and unbounded responses.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::Arc,
};

use parking_lot::Mutex;

use super::{
    builder::*,
    failures::keyring,
    registry::{BASIC, push, start_with},
};
use crate::{Error, ImageStore, registry::credentials::Keyring};

pub(super) const ROBOT: &str = r#"{"username": "robot", "password": "secret"}"#;

/// Starts an HTTP server and returns its address. `handler` receives the path and query (followed
/// by a space and the body, if any) and the `Authorization` header.
pub(super) fn serve(
    mut handler: impl FnMut(&str, Option<&str>, &mut TcpStream) + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut reader = BufReader::new(&stream);
            let head: Vec<String> = reader
                .by_ref()
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { continue };
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
                .unwrap_or(0);
            let body = std::io::read_to_string(reader.take(length)).unwrap();
            handler(
                format!("{path} {body}").trim_end(),
                head.iter().find_map(|line| line.strip_prefix("authorization: ")),
                &mut stream,
            );
        }
    });
    address
}

/// Writes a response. `head` is the status, optionally followed by header lines.
pub(super) fn reply(stream: &mut TcpStream, head: &str, body: &[u8]) {
    let _ = write!(
        stream,
        "HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let _ = stream.write_all(body);
}

/// Reads the blob whose digest ends `name`.
pub(super) fn read_blob(layout: &Path, name: &str) -> Vec<u8> {
    std::fs::read(layout.join("blobs/sha256").join(name.rsplit(':').next().unwrap())).unwrap()
}

pub(super) fn challenge(tokens: &str) -> String {
    format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://{tokens}/token\"")
}

/// docker-registry's "silly" authentication issues real challenges and accepts any token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires docker-registry"]
async fn fetches_token_for_real_registry() {
    let (sender, requests) = std::sync::mpsc::channel();
    let tokens = serve(move |path, authorization, stream| {
        sender.send(path.to_owned()).unwrap();
        match authorization {
            Some(BASIC) => reply(stream, "200 OK", br#"{"access_token": "t", "expires_in": 60}"#),
            _ => reply(
                stream,
                "400 Bad Request",
                br#"{"details": "incorrect username or password"}"#,
            ),
        }
    });
    let registry = start_with(&format!(
        "auth:\n  silly:\n    realm: http://{tokens}/token\n    service: here\n"
    ));
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    push(&registry.address, "team/app", "1", &source, &manifest);
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    let reference = format!("{}/team/app:1", registry.address);
    store.pull_with(&reference, keyring(&registry.address, ROBOT)).await.unwrap();
    assert_eq!(
        requests.try_iter().collect::<Vec<_>>(),
        ["/token?scope=repository%3Ateam%2Fapp%3Apull&service=here"]
    );
    // A cached image still requires authorization.
    assert!(matches!(
        store.pull_with(&reference, Keyring::default()).await,
        Err(Error::Denied { .. })
    ));
}

/// Mimics Docker Hub's anonymous tokens and redirected blobs. Each token is valid for one request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renews_tokens_and_omits_them_on_redirect() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let manifest = read_blob(&source, &manifest);
    let storage = serve(move |path, authorization, stream| match authorization {
        Some(_) => reply(stream, "400 Bad Request", b""),
        None if path.starts_with("/again") => reply(stream, "200 OK", &read_blob(&source, path)),
        None => reply(stream, &format!("302 Found\r\nLocation: /again{path}"), b""),
    });
    let valid: Arc<Mutex<Option<String>>> = Arc::default();
    let issued = valid.clone();
    let mut number = 0;
    let tokens = serve(move |path, _, stream| {
        number += 1;
        *issued.lock() =
            path.ends_with("scope=repository%3Aa%3Apull").then(|| format!("Bearer t{number}"));
        reply(stream, "200 OK", format!(r#"{{"token": "t{number}"}}"#).as_bytes());
    });
    let registry = serve(move |path, token, stream| match valid.lock().take() {
        expected if token.is_none() || token != expected.as_deref() => {
            reply(stream, &challenge(&tokens), b"")
        }
        _ if path.contains("/manifests/") => reply(stream, "200 OK", &manifest),
        _ => reply(
            stream,
            &format!("307 Temporary Redirect\r\nLocation: http://{storage}{path}"),
            b"",
        ),
    });
    let image = ImageStore::open(&temp_dir.path().join("store"))
        .unwrap()
        .pull(&format!("{registry}/a:1"))
        .await
        .unwrap();
    assert_eq!(std::fs::read_to_string(image.layers[0].join("etc/one")).unwrap(), "1");
}

/// The first registry returns 404 to anonymous clients. The second allows them but returns 429 for
/// stale credentials.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authenticates_despite_misleading_status() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let tokens = serve(|_, authorization, stream| {
        reply(
            stream,
            if authorization.is_some() { "429 Too Many Requests" } else { "200 OK" },
            br#"{"token": "t"}"#,
        )
    });
    for (challenge, hides) in [
        ("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"".to_owned(), true),
        (challenge(&tokens), false),
    ] {
        let source = source.clone();
        let manifest = manifest.clone();
        let registry = serve(move |path, authorization, stream| match authorization {
            None if hides && path != "/v2/" => reply(stream, "404 Not Found", b""),
            None => reply(stream, &challenge, b""),
            Some(_) => reply(
                stream,
                "200 OK",
                &read_blob(&source, if path.contains("/manifests/") { &manifest } else { path }),
            ),
        });
        let store = ImageStore::open(&temp_dir.path().join(hides.to_string())).unwrap();
        store.pull_with(&format!("{registry}/a:1"), keyring(&registry, ROBOT)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redirect_target_gets_no_credentials() {
    let (sender, requests) = std::sync::mpsc::channel();
    let target = serve(move |_, authorization, stream| {
        sender.send(authorization.map(str::to_owned)).unwrap();
        reply(stream, &challenge(&stream.local_addr().unwrap().to_string()), b"");
    });
    let registry = serve(move |path, _, stream| {
        reply(stream, &format!("302 Found\r\nLocation: http://{target}{path}"), b"")
    });
    let temp_dir = tempfile::tempdir().unwrap();
    let pulled = ImageStore::open(temp_dir.path())
        .unwrap()
        .pull_with(&format!("{registry}/a:1"), keyring(&registry, ROBOT))
        .await;
    assert!(matches!(pulled, Err(Error::Denied { .. })), "{pulled:?}");
    let authorizations: Vec<_> = requests.try_iter().collect();
    assert!(
        !authorizations.is_empty() && authorizations.iter().all(Option::is_none),
        "{authorizations:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_public_image_from_redirect_target() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest =
        write_layout(&source, None, &[layer(&[file("etc/one", "1")])], Compression::Gzip);
    let tokens = serve(|_, authorization, stream| {
        reply(
            stream,
            if authorization.is_some() { "403 Forbidden" } else { "200 OK" },
            br#"{"token": "t"}"#,
        )
    });
    let real = serve(move |path, authorization, stream| match authorization {
        Some("Bearer t") => reply(
            stream,
            "200 OK",
            &read_blob(&source, if path.contains("/manifests/") { &manifest } else { path }),
        ),
        _ => reply(stream, &challenge(&tokens), b""),
    });
    let vanity = serve(move |path, authorization, stream| match authorization {
        None => {
            reply(stream, &format!("307 Temporary Redirect\r\nLocation: http://{real}{path}"), b"")
        }
        Some(_) => reply(stream, "400 Bad Request", b""),
    });
    let store = ImageStore::open(&temp_dir.path().join("store")).unwrap();
    store.pull_with(&format!("{vanity}/a:1"), keyring(&vanity, ROBOT)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_response_size() {
    let endless = |status: &'static str| {
        serve(move |_, _, stream| {
            let _ = write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n");
            while stream.write_all(&[b' '; 4096]).is_ok() {}
        })
    };
    let tokens = endless("200 OK");
    for (registry, expected) in [
        (endless("200 OK"), "manifest has more than"),
        (endless("502 Bad Gateway"), "responded with status 502 Bad Gateway"),
        (serve(move |_, _, stream| reply(stream, &challenge(&tokens), b"")), "token has more than"),
    ] {
        let temp_dir = tempfile::tempdir().unwrap();
        let error = ImageStore::open(temp_dir.path())
            .unwrap()
            .pull(&format!("{registry}/a:1"))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

async fn describe_refusal(registry: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(directory.path()).unwrap();
    let reference = format!("{registry}/a:1");
    store.pull_with(&reference, keyring(registry, ROBOT)).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_quotes_the_answer_to_the_credentials() {
    let registry = serve(|_, authorization, stream| match authorization {
        Some(_) => reply(
            stream,
            "403 Forbidden",
            br#"{"errors": [{"code": "DENIED", "message": "Your token has\u001b expired"}]}"#,
        ),
        None => reply(
            stream,
            "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"",
            br#"{"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}"#,
        ),
    });
    let error = describe_refusal(&registry).await;
    let expected = format!(r#"; {registry} says "Your token has\u{{1b}} expired""#);
    assert!(error.contains("access is denied") && error.contains(&expected), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_of_the_token_service_names_its_host() {
    let tokens = serve(|_, _, stream| {
        reply(stream, "403 Forbidden", br#"{"details": "accept the license"}"#)
    });
    let head = challenge(&tokens);
    let error = describe_refusal(&serve(move |_, _, stream| reply(stream, &head, b""))).await;
    assert!(error.contains(&format!(r#"; {tokens} says "accept the license""#)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_that_asks_for_a_long_wait_is_asked_once() {
    let (sender, requests) = std::sync::mpsc::channel();
    let registry = serve(move |path, _, stream| {
        if path.contains("/manifests/") {
            sender.send(()).unwrap();
        }
        reply(stream, "429 Too Many Requests\r\nRetry-After: 3600", b"");
    });
    let error = describe_refusal(&registry).await;
    assert!(error.contains("it asks to try again in 3600 s"), "{error}");
    assert_eq!(requests.try_iter().count(), 1);
}
