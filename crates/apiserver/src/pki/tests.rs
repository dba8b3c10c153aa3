//! Files, renewal, what certificates say.

#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;

use base64::{Engine, engine::general_purpose::STANDARD};
use x509_parser::prelude::FromDer;

use super::*;
use crate::authn;

#[test]
fn created_once_private_and_reused() {
    let dir = tempfile::tempdir().unwrap();
    let first = Pki::open(dir.path()).unwrap();
    first.server_config(&["example.internal".into()]).unwrap();
    let again = Pki::open(dir.path()).unwrap();
    assert_eq!(first.ca_pem, again.ca_pem);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let pki = dir.path().join("pki");
    assert_eq!(mode(&pki), 0o700);
    let listing = || {
        let mut files: Vec<(String, Vec<u8>)> = std::fs::read_dir(&pki)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .map(|path| (path.file_name().unwrap().to_string_lossy().into_owned(), std::fs::read(&path).unwrap()))
            .collect();
        files.sort();
        files
    };
    let before = listing();
    assert_eq!(before.len(), 4, "CA and server: certificate and key each");
    for (name, _) in &before {
        assert_eq!(mode(&pki.join(name)), 0o600, "{name}");
    }
    again.server_config(&["example.internal".into()]).unwrap();
    assert_eq!(before, listing(), "the certificate is reused");
    again.server_config(&["other.internal".into()]).unwrap();
    assert_eq!(listing().len(), 6);
}

#[test]
fn a_damaged_server_certificate_is_made_anew() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    pki.server_config(&[]).unwrap();
    let key = std::fs::read_dir(dir.path().join("pki"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.file_name().unwrap().to_string_lossy().starts_with("server-") && path.extension().unwrap() == "key")
        .unwrap();
    std::fs::write(&key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
    pki.server_config(&[]).unwrap();
    assert_ne!(std::fs::read_to_string(&key).unwrap(), "");
}

#[test]
fn a_missing_ca_key_is_named() {
    let dir = tempfile::tempdir().unwrap();
    Pki::open(dir.path()).unwrap();
    std::fs::remove_file(dir.path().join("pki/ca.key")).unwrap();
    let error = Pki::open(dir.path()).err().unwrap().to_string();
    assert!(error.contains("ca.key is missing"), "{error}");
}

#[test]
fn the_subject_is_the_identity() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) = pki.client_certificate("system:node:n1", &["system:nodes", "x"]).unwrap();
    let identity = authn::from_certificate(&certificate_der(&certificate).unwrap()).unwrap();
    assert_eq!(identity.user, "system:node:n1");
    assert_eq!(identity.groups, ["system:nodes", "x"]);
    let many: Vec<String> = (0..subject::MAX_GROUPS).map(|number| format!("team-{number}-ü")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let long = "x".repeat(300);
    let (certificate, _) = pki.client_certificate(&long, &many).unwrap();
    let der = certificate_der(&certificate).unwrap();
    let identity = authn::from_certificate(&der).unwrap();
    assert_eq!((identity.user.as_str(), identity.groups.len()), (long.as_str(), many.len()));
    assert_eq!(identity.groups, many);
    // The CA still vouches for it.
    let (_, parsed) = x509_parser::prelude::X509Certificate::from_der(&der).unwrap();
    let authority = certificate_der(&pki.ca_pem).unwrap();
    let (_, authority) = x509_parser::prelude::X509Certificate::from_der(&authority).unwrap();
    let key = ring::signature::UnparsedPublicKey::new(
        &ring::signature::ECDSA_P256_SHA256_ASN1,
        authority.public_key().subject_public_key.data.as_ref(),
    );
    key.verify(parsed.tbs_certificate.as_ref(), parsed.signature_value.data.as_ref()).unwrap();
    assert!(pki.client_certificate("u", &vec!["g"; subject::MAX_GROUPS + 1]).is_err());
    assert!(pki.client_certificate("", &[]).is_err());
}

#[test]
fn issues_client_certificates_with_an_unset_clock() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) = pki.sign_client("ann", &["a", "b"], Timestamp::UNIX_EPOCH).unwrap();
    let der = certificate_der(&certificate).unwrap();
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
    assert_eq!(parsed.subject().to_string(), "O=a, O=b, CN=ann");
    assert!(parsed.validity().not_before.timestamp() < 0);
}

#[test]
fn certificates_are_renewed_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) = pki.client_certificate("u", &[]).unwrap();
    let period = issue::Period::of(&certificate_der(&certificate).unwrap()).unwrap();
    // Before its time: it was issued by a clock that was ahead.
    for (after, due) in [(0, false), (300, false), (340, true), (400, true), (-1, false), (-3, true), (-400, true)] {
        assert_eq!(period.is_due(days(after)), due, "after {after} days");
    }
}

/// From now on.
fn days(number: i64) -> Timestamp {
    clock::now() + jiff::SignedDuration::from_hours(24 * number)
}

/// Days after the start, in this order, and whether something is new then: a year passes, and a clock that was ahead is set right.
const LIFE: [(i64, bool); 6] = [(0, false), (300, false), (340, true), (400, false), (0, true), (1, false)];

#[test]
fn every_handshake_has_a_certificate_that_is_good() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    for certificates in [pki.server_certificates(&[]).unwrap(), pki.client_certificates("u", &["g"]).unwrap()] {
        let mut before = certificates.at(days(0));
        for (after, renewed) in LIFE {
            let current = certificates.at(days(after));
            assert_eq!(!Arc::ptr_eq(&before, &current), renewed, "after {after} days");
            assert!(!issue::Period::of(&current.cert[0]).unwrap().is_due(days(after)), "after {after} days");
            before = current;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_file_of_the_administrator_stays_good() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("kubeconfig");
    let pki = Pki::open(dir.path()).unwrap();
    let mut file = KubeconfigFile::new(pki, path.clone(), "127.0.0.1:6443".into(), ("admin", &["system:masters"]));
    assert!(file.renew(days(0)).unwrap());
    let mut before = std::fs::read_to_string(&path).unwrap();
    for (after, renewed) in LIFE {
        let clock: clock::Clock = Arc::new(move || days(after));
        assert!(tokio::time::timeout(2 * kubeconfig::LOOK_AGAIN, file.keep(&clock)).await.is_err(), "it never ends");
        let current = std::fs::read_to_string(&path).unwrap();
        assert_eq!(before != current, renewed, "after {after} days");
        let others = |text: &str| text.lines().filter(|line| !line.contains("client-")).map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(others(&before), others(&current));
        before = current;
    }
}

#[test]
fn a_kubeconfig_is_yaml_with_all_parts() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let text = pki.kubeconfig("127.0.0.1:6443", "admin", &["system:masters"]).unwrap();
    let value: piecework_json::Value = serde_saphyr::from_slice(text.as_bytes()).unwrap();
    assert_eq!(value["clusters"][0]["cluster"]["server"], "https://127.0.0.1:6443");
    assert_eq!(value["contexts"][0]["context"]["user"], value["users"][0]["name"]);
    let data = value["clusters"][0]["cluster"]["certificate-authority-data"].as_str().unwrap();
    assert_eq!(STANDARD.decode(data).unwrap(), pki.ca_pem.as_bytes());
}

#[test]
fn the_signing_ca_is_found_in_a_bundle_and_keys_are_not_published() {
    let dir = tempfile::tempdir().unwrap();
    let own = Pki::open(dir.path()).unwrap();
    let (other, _) = issue::authority("other", clock::now()).unwrap();
    let reopen = |bundle: String| {
        std::fs::write(dir.path().join("pki/ca.crt"), bundle).unwrap();
        Pki::open(dir.path()).map(|pki| pki.ca_pem)
    };
    assert_eq!(reopen(format!("{other}{}{}", own.ca_pem, own.ca_key_pem)).unwrap(), format!("{}{other}", own.ca_pem));
    assert!(reopen(other).unwrap_err().to_string().contains("no certificate matches ca.key"));
}
