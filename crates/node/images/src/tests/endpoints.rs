//! Host directories, insecure registries, mirrors and certificates.

use std::{fs, path::Path, process::Command};

use super::{
    auth::{ROBOT, challenge, read_blob, reply, serve},
    builder::*,
    failures::keyring,
    registry::{BASIC, push, start_with},
};
use crate::{
    Error, Image, ImageStore,
    registry::{config::RegistryConfig, credentials::Keyring},
};

/// Writes `hosts.toml` for `namespace` below `root`.
fn configure(root: &Path, namespace: &str, hosts: &str) -> RegistryConfig {
    fs::create_dir_all(root.join(namespace)).unwrap();
    fs::write(root.join(namespace).join("hosts.toml"), hosts).unwrap();
    RegistryConfig { hosts_dirs: vec![root.to_owned()], ..RegistryConfig::default() }
}

#[test]
fn a_hosts_file_may_be_saved_as_utf_16() {
    let root = tempfile::tempdir().unwrap();
    let config = configure(root.path(), "r", "");
    let text = "\u{feff}server = 'https://mirror'".encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(root.path().join("r/hosts.toml"), Vec::from_iter(text)).unwrap();
    assert_eq!(config.find_endpoints("r").unwrap()[0].host, "mirror");
}

/// Pulls `registry.invalid/a:1` into a new store.
async fn pull(root: &Path, hosts: &str, secrets: Keyring) -> Result<Image, Error> {
    let store = ImageStore::open(&tempfile::tempdir_in(root).unwrap().keep()).unwrap();
    store
        .with_registries(configure(root, "registry.invalid", hosts))
        .pull_with("registry.invalid/a:1", secrets)
        .await
}

fn describe(config: &RegistryConfig, registry: &str) -> String {
    let endpoints = config.find_endpoints(registry).unwrap();
    let roots = endpoints.iter().map(|endpoint| match &endpoint.fallback_root {
        Some(fallback) => format!("{}|{}", endpoint.root, fallback.scheme()),
        None => endpoint.root.to_string(),
    });
    roots.collect::<Vec<_>>().join(" ")
}

#[test]
fn hosts_files_are_read_as_by_containerd() {
    for (namespace, hosts, expected) in [
        ("other", "server = 'x'", "https://r:5000/v2/"),
        ("r:5000", "server = 'http://r:5000'", "http://r:5000/v2/"),
        (
            "r_5000_",
            "[host.z]\n[host.'http://a/cache/']\n[host.'m/v2']",
            "https://z/v2/ http://a/cache/v2/ https://m/v2/ https://r:5000/v2/",
        ),
        (
            "_default",
            "server = 'https://m/v2/hub'\noverride_path = true\ndial_timeout = '1.5s'\nnew_key = 1",
            "https://m/v2/hub/",
        ),
        (
            "r:5000",
            "server = 'http://m:81'\nskip_verify = true\ncapabilities = ['Pull', 'push']",
            "https://m:81/v2/|http",
        ),
    ] {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(
            describe(&configure(root.path(), namespace, hosts), "r:5000"),
            expected,
            "{hosts}"
        );
    }
    for (hosts, expected) in [
        ("[header]\nx = hunter2", "hosts.toml is invalid: line 2"),
        ("[host.m]\ncapabilities = ['fetch']", "unknown capability \"fetch\""),
        ("header = 'Authorization: hunter2'", "`header` must be a table"),
        ("[host.'https://ann:hunter2@m']\nskip_verify = 1", "skip_verify"),
        ("skip_verify = 'yes'", "skip_verify"),
        ("dial_timeout = 'soon'", "dial_timeout"),
        ("server = 'ftp://m'", "invalid registry address"),
        ("server = 'https://ann:hunter2@m'", "must not contain credentials"),
    ] {
        let root = tempfile::tempdir().unwrap();
        let error =
            configure(root.path(), "r", hosts).find_endpoints("r").err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn only_listed_registries_are_insecure() {
    let root = tempfile::tempdir().unwrap();
    let config = RegistryConfig {
        hosts_dirs: vec![root.path().to_owned()],
        mirrors: vec!["index.docker.io=http://m:1".parse().unwrap()],
        insecure: ["r.lan:5000", "10.0.0.0/8", "http://[fd00::1]:80"]
            .map(|text| text.parse().unwrap())
            .to_vec(),
    };
    for (registry, expected) in [
        ("docker.io", "http://m:1/v2/ https://registry-1.docker.io/v2/"),
        ("r.lan:5000", "https://r.lan:5000/v2/|http"),
        ("r.lan:5001", "https://r.lan:5001/v2/"),
        ("10.1.2.3", "https://10.1.2.3/v2/|http"),
        ("192.0.2.1", "https://192.0.2.1/v2/"),
        ("[fd00::1]:80", "https://[fd00::1]:80/v2/|http"),
        ("localhost:5000", "http://localhost:5000/v2/|https"),
    ] {
        assert_eq!(describe(&config, registry), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires docker-registry"]
async fn mirrors_are_limited_by_capabilities_and_content() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [mirror, server] = ["stale", "current"].map(|version| {
        let registry = start_with("");
        let source = temp_dir.path().join(version);
        let manifest =
            write_layout(&source, None, &[layer(&[file("version", version)])], Compression::Gzip);
        push(&registry.address, "a", "1", &source, &manifest);
        registry
    });
    let portal = serve(|_, _, stream| reply(stream, "200 OK", b"<html>"));
    for (capabilities, expected) in
        [("'pull', 'resolve'", "stale"), ("'pull'", "current"), ("'push'", "current")]
    {
        let hosts = format!(
            r"server = 'http://{}'
[host.'http://127.0.0.1:1']
[host.'http://{portal}']
[host.'http://{}']
capabilities = [{capabilities}]",
            server.address, mirror.address
        );
        let image = pull(temp_dir.path(), &hosts, Keyring::default()).await.unwrap();
        assert_eq!(
            fs::read_to_string(image.layers[0].join("version")).unwrap(),
            expected,
            "{capabilities}"
        );
    }
    let error = pull(
        temp_dir.path(),
        "server = 'http://127.0.0.1:1'\n[host.m]\nca = 'absent.crt'",
        Keyring::default(),
    )
    .await
    .unwrap_err()
    .to_string();
    assert!(
        error.contains("127.0.0.1:1 cannot be reached") && error.contains("absent.crt"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_gets_headers_and_pull_secrets_but_other_servers_do_not() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let digest = write_layout(&source, None, &[layer(&[file("f", "1")])], Compression::Gzip);
    let mut manifest: serde_json::Value =
        serde_json::from_slice(&read_blob(&source, &digest)).unwrap();
    let storage = serve(move |path, authorization, stream| match authorization {
        Some(_) => reply(stream, "400 Bad Request", b""),
        None => reply(stream, "200 OK", &read_blob(&source, path)),
    });
    // The configuration is behind a redirect, and the layer has only an external URL.
    let external = manifest["layers"][0]["digest"].as_str().unwrap().to_owned();
    manifest["layers"][0]["urls"] = serde_json::json!([format!("http://{storage}/{external}")]);
    let mut is_overloaded = true;
    let mirror =
        serve(move |path, authorization, stream| match path.strip_suffix("?ns=registry.invalid") {
            _ if std::mem::take(&mut is_overloaded) => reply(stream, "429 Too Many Requests", b""),
            _ if authorization != Some(BASIC) => {
                reply(stream, "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"", b"")
            }
            Some("/cache/a/manifests/1") => {
                reply(stream, "200 OK", manifest.to_string().as_bytes())
            }
            Some(path) if !path.ends_with(&external) => {
                reply(stream, &format!("302 Found\r\nLocation: http://{storage}{path}"), b"")
            }
            _ => reply(stream, "404 Not Found", b""),
        });
    let hosts = format!(
        "server = 'http://127.0.0.1:1'\n[host.'http://{mirror}/cache']\noverride_path = true\n"
    );
    pull(temp_dir.path(), &format!("{hosts}header.Authorization = '{BASIC}'"), Keyring::default())
        .await
        .unwrap();
    pull(temp_dir.path(), &hosts, keyring("registry.invalid", ROBOT)).await.unwrap();
    pull(temp_dir.path(), &hosts, keyring("unrelated.invalid", ROBOT)).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_service_of_a_redirect_target_gets_no_configured_headers() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (sender, received) = std::sync::mpsc::channel();
    let tokens = serve(move |_, authorization, stream| {
        sender.send(authorization.map(str::to_owned)).unwrap();
        reply(stream, "200 OK", br#"{"token": "t"}"#);
    });
    let target = serve(move |_, _, stream| reply(stream, &challenge(&tokens), b""));
    let registry = serve(move |path, _, stream| {
        reply(stream, &format!("302 Found\r\nLocation: http://{target}{path}"), b"")
    });
    let hosts = format!("server = 'http://{registry}'\nheader.Authorization = '{BASIC}'");
    pull(temp_dir.path(), &hosts, Keyring::default()).await.unwrap_err();
    let seen: Vec<Option<String>> = received.try_iter().collect();
    assert!(!seen.is_empty() && seen.iter().all(Option::is_none), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_obtained_with_oauth() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("l");
    let manifest = write_layout(&source, None, &[layer(&[file("f", "1")])], Compression::Gzip);
    let tokens = serve(|request, _, stream| {
        match request.strip_suffix("&scope=repository%3Aa%3Apull&client_id=piecework") {
            Some(
                "/token grant_type=refresh_token&refresh_token=r%2B1"
                | "/token grant_type=password&username=robot&password=secret",
            ) => {
                reply(stream, "200 OK", br#"{"access_token": "t"}"#);
            }
            _ => reply(stream, "405 Method Not Allowed", b""),
        }
    });
    let registry = serve(move |path, authorization, stream| {
        match (authorization, path.split('?').next().unwrap()) {
            (Some("Bearer t"), path) => reply(
                stream,
                "200 OK",
                &read_blob(&source, if path.contains("/manifests/") { &manifest } else { path }),
            ),
            _ => reply(stream, &challenge(&tokens), b""),
        }
    });
    for auth in [r#"{"identitytoken": "r+1"}"#, ROBOT] {
        pull(
            temp_dir.path(),
            &format!("server = 'http://{registry}'"),
            keyring("registry.invalid", auth),
        )
        .await
        .unwrap();
    }
}

/// Creates `NAME.crt` files that all share the key `key`, except for `impostor`.
const CERTIFICATES: &str = "
for key in key other; do openssl ecparam -genkey -name prime256v1 -out $key; done
ip='-addext subjectAltName=IP:127.0.0.1' leaf='-addext basicConstraints=CA:FALSE'
new() { name=$1; shift; openssl req -x509 -key key -subj /CN=$name -out $name.crt $@; }
new ca; new self $ip; new self-leaf $ip $leaf; new elsewhere -addext subjectAltName=DNS:elsewhere
new client-only $ip -addext extendedKeyUsage=clientAuth
new issued $ip $leaf -CA ca.crt -CAkey key; new issued-ca $ip -CA ca.crt -CAkey key
new issued-by-leaf $ip $leaf -CA self-leaf.crt -CAkey key
openssl req -x509 -key other -subj /CN=ca -out impostor.crt
openssl req -new -key key -subj /CN=v1 | openssl x509 -req -CA ca.crt -CAkey key -out v1.crt
openssl pkey -in key -out pkcs8
cat elsewhere.crt key ca.crt self.crt > bundle.crt; cat v1.crt key > both.pem
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires docker-registry, openssl"]
async fn certificates_are_verified_as_by_containerd() {
    // The registries are empty, so this error shows that the handshake succeeded.
    const CONNECTED: &str = "not found in the registry";
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = temp_dir.path().join("registry.invalid");
    fs::create_dir(&directory).unwrap();
    let output =
        Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut expired = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key =
        rcgen::KeyPair::from_pem(&fs::read_to_string(directory.join("pkcs8")).unwrap()).unwrap();
    fs::write(directory.join("expired.crt"), expired.self_signed(&key).unwrap().pem()).unwrap();

    let path = directory.display();
    let mutual = format!("    clientcas: [{path}/ca.crt]\n");
    for (served, options, cases) in [
        (
            "self",
            "",
            vec![
                ("ca = 'bundle.crt'", CONNECTED),
                ("", "set `ca` in the hosts.toml"),
                ("ca = 'key'", "contains no PEM certificate"),
            ],
        ),
        ("self-leaf", "", vec![("ca = ['ca.crt', 'self-leaf.crt']", CONNECTED)]),
        (
            "issued",
            "",
            vec![
                ("ca = 'bundle.crt'", CONNECTED),
                ("ca = 'issued.crt'", CONNECTED),
                ("ca = 'impostor.crt'", "was rejected"),
            ],
        ),
        (
            "issued-ca",
            "",
            vec![("ca = 'ca.crt'", CONNECTED), ("ca = 'impostor.crt'", "was rejected")],
        ),
        ("issued-by-leaf", "", vec![("ca = 'self-leaf.crt'", "UnknownIssuer")]),
        ("elsewhere", "", vec![("ca = 'elsewhere.crt'", "reissue it with this address")]),
        ("expired", "", vec![("ca = 'expired.crt'", "renew it")]),
        ("client-only", "", vec![("ca = 'client-only.crt'", "InvalidPurpose")]),
        ("v1", "", vec![("skip_verify = true", CONNECTED)]),
        (
            "self",
            &mutual,
            vec![
                (
                    "ca = 'self.crt'\nclient = [['self.crt', 'key'], ['issued.crt', 'key']]",
                    CONNECTED,
                ),
                ("ca = 'self.crt'\nclient = 'both.pem'", CONNECTED),
                ("ca = 'self.crt'", "error sending request"),
            ],
        ),
    ] {
        let registry = start_with(&format!(
            "  tls:\n    certificate: {path}/{served}.crt\n    key: {path}/key\n{options}"
        ));
        for (settings, expected) in cases {
            let hosts = format!("server = 'https://{}'\n{settings}", registry.address);
            let error =
                pull(temp_dir.path(), &hosts, Keyring::default()).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{served} with {settings}: {error}");
        }
    }
}
