//! Tests of PKI files, renewal and certificate contents.

#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;

use base64::{Engine, engine::general_purpose::STANDARD};
use x509_parser::prelude::FromDer;

use super::*;
use crate::authn;

#[test]
fn temporary_ca_is_private_and_can_be_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open_temporary(dir.path()).unwrap();
    for (name, mode) in [("pki", 0o700), ("pki/ca.key", 0o600)] {
        let permissions = std::fs::metadata(dir.path().join(name)).unwrap().permissions();
        assert_eq!(permissions.mode() & 0o777, mode, "{name}");
    }
    assert_eq!(Pki::open(dir.path()).unwrap().ca_pem, pki.ca_pem);
}

#[test]
fn creates_private_files_once_and_reuses_them() {
    let dir = tempfile::tempdir().unwrap();
    let first = Pki::open(dir.path()).unwrap();
    first.build_server_config(&["example.internal".into()]).unwrap();
    let reopened = Pki::open(dir.path()).unwrap();
    assert_eq!(first.ca_pem, reopened.ca_pem);
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let pki = dir.path().join("pki");
    assert_eq!(mode(&pki), 0o700);
    let list_files = || {
        let mut files: Vec<(String, Vec<u8>)> = std::fs::read_dir(&pki)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .map(|path| {
                (
                    path.file_name().unwrap().to_string_lossy().into_owned(),
                    std::fs::read(&path).unwrap(),
                )
            })
            .collect();
        files.sort();
        files
    };
    let before = list_files();
    assert_eq!(before.len(), 2, "the certificate and key of the CA");
    for (name, _) in &before {
        assert_eq!(mode(&pki.join(name)), 0o600, "{name}");
    }
    reopened.build_server_config(&["other.internal".into()]).unwrap();
    assert_eq!(before, list_files());
}

#[test]
fn reports_missing_ca_key() {
    let dir = tempfile::tempdir().unwrap();
    Pki::open(dir.path()).unwrap();
    std::fs::remove_file(dir.path().join("pki/ca.key")).unwrap();
    let error = Pki::open(dir.path()).err().unwrap().to_string();
    assert!(error.contains("ca.key is missing"), "{error}");
}

#[test]
fn subject_encodes_identity() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) =
        pki.issue_client_certificate("system:node:n1", &["system:nodes", "x"]).unwrap();
    let identity =
        authn::parse_certificate_identity(&parse_certificate_pem(&certificate).unwrap()).unwrap();
    assert_eq!(identity.user, "system:node:n1");
    assert_eq!(identity.groups, ["system:nodes", "x"]);
    let groups: Vec<String> =
        (0..subject::MAX_GROUPS).map(|number| format!("team-{number}-ü")).collect();
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    let long_name = "x".repeat(300);
    let (certificate, _) = pki.issue_client_certificate(&long_name, &groups).unwrap();
    let der = parse_certificate_pem(&certificate).unwrap();
    let identity = authn::parse_certificate_identity(&der).unwrap();
    assert_eq!((identity.user.as_str(), identity.groups.len()), (long_name.as_str(), groups.len()));
    assert_eq!(identity.groups, groups);
    // The CA's signature is still valid.
    let (_, parsed) = x509_parser::prelude::X509Certificate::from_der(&der).unwrap();
    let ca = parse_certificate_pem(&pki.ca_pem).unwrap();
    let (_, ca) = x509_parser::prelude::X509Certificate::from_der(&ca).unwrap();
    let key = ring::signature::UnparsedPublicKey::new(
        &ring::signature::ECDSA_P256_SHA256_ASN1,
        ca.public_key().subject_public_key.data.as_ref(),
    );
    key.verify(parsed.tbs_certificate.as_ref(), parsed.signature_value.data.as_ref()).unwrap();
    assert!(pki.issue_client_certificate("u", &vec!["g"; subject::MAX_GROUPS + 1]).is_err());
    assert!(pki.issue_client_certificate("", &[]).is_err());
}

#[test]
fn issues_client_certificates_with_an_unset_clock() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) = pki.sign_client("ann", &["a", "b"], Timestamp::UNIX_EPOCH).unwrap();
    let der = parse_certificate_pem(&certificate).unwrap();
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
    assert_eq!(parsed.subject().to_string(), "O=a, O=b, CN=ann");
    assert!(parsed.validity().not_before.timestamp() < 0);
}

#[test]
fn certificates_are_renewed_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let (certificate, _) = pki.issue_client_certificate("u", &[]).unwrap();
    let period =
        issue::ValidityPeriod::from_certificate(&parse_certificate_pem(&certificate).unwrap())
            .unwrap();
    // Negative offsets model a certificate issued while the clock was ahead.
    for (after, expected) in
        [(0, false), (300, false), (340, true), (400, true), (-1, false), (-3, true), (-400, true)]
    {
        assert_eq!(period.needs_renewal(days_from_now(after)), expected, "after {after} days");
    }
}

/// Returns the time `number` days from now.
fn days_from_now(number: i64) -> Timestamp {
    clock::now() + jiff::SignedDuration::from_hours(24 * number)
}

/// (days after the start, renewal expected): a year passes, then the clock is set back.
const TIMELINE: [(i64, bool); 6] =
    [(0, false), (300, false), (340, true), (400, false), (0, true), (1, false)];

#[test]
fn handshakes_always_get_a_valid_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    for certificates in
        [pki.build_server_resolver(&[]).unwrap(), pki.build_client_resolver("u", &["g"]).unwrap()]
    {
        let mut before = certificates.get_or_renew(days_from_now(0));
        for (after, renewed) in TIMELINE {
            let current = certificates.get_or_renew(days_from_now(after));
            assert_eq!(!Arc::ptr_eq(&before, &current), renewed, "after {after} days");
            assert!(
                !issue::ValidityPeriod::from_certificate(&current.cert[0])
                    .unwrap()
                    .needs_renewal(days_from_now(after)),
                "after {after} days"
            );
            before = current;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renews_admin_kubeconfig() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("kubeconfig");
    let pki = Pki::open(dir.path()).unwrap();
    let mut file = KubeconfigFile::new(
        pki,
        path.clone(),
        "127.0.0.1:6443".into(),
        ("admin", &["system:masters"]),
    );
    assert!(file.renew(days_from_now(0)).unwrap());
    let mut before = std::fs::read_to_string(&path).unwrap();
    for (after, renewed) in TIMELINE {
        let clock: clock::Clock = Arc::new(move || days_from_now(after));
        assert!(
            tokio::time::timeout(2 * kubeconfig::RENEWAL_CHECK_INTERVAL, file.run_renewal(&clock))
                .await
                .is_err(),
            "renewal loop exited"
        );
        let current = std::fs::read_to_string(&path).unwrap();
        assert_eq!(before != current, renewed, "after {after} days");
        let without_credentials = |text: &str| {
            text.lines()
                .filter(|line| !line.contains("client-"))
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        assert_eq!(without_credentials(&before), without_credentials(&current));
        before = current;
    }
}

#[test]
fn kubeconfig_is_complete_yaml() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open(dir.path()).unwrap();
    let text = pki.generate_kubeconfig("127.0.0.1:6443", "admin", &["system:masters"]).unwrap();
    let value: piecework_json::Value = serde_saphyr::from_slice(text.as_bytes()).unwrap();
    assert_eq!(value["clusters"][0]["cluster"]["server"], "https://127.0.0.1:6443");
    assert_eq!(value["contexts"][0]["context"]["user"], value["users"][0]["name"]);
    let data = value["clusters"][0]["cluster"]["certificate-authority-data"].as_str().unwrap();
    assert_eq!(STANDARD.decode(data).unwrap(), pki.ca_pem.as_bytes());
}

#[test]
fn the_signing_ca_is_found_in_a_bundle_and_keys_are_not_published() {
    let dir = tempfile::tempdir().unwrap();
    let original = Pki::open(dir.path()).unwrap();
    let (other, _) = issue::generate_ca("other", clock::now()).unwrap();
    let reopen = |bundle: String| {
        std::fs::write(dir.path().join("pki/ca.crt"), bundle).unwrap();
        Pki::open(dir.path()).map(|pki| pki.ca_pem)
    };
    assert_eq!(
        reopen(format!("{other}{}{}", original.ca_pem, original.ca_key_pem)).unwrap(),
        format!("{}{other}", original.ca_pem)
    );
    assert!(reopen(other).unwrap_err().to_string().contains("no certificate matches ca.key"));
}
