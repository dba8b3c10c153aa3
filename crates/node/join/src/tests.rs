//! Tests joining a real API server over TLS, with the approving and signing controllers.
#![allow(clippy::unwrap_used)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    authentication::v1::SelfSubjectReview,
    certificates::v1::CertificateSigningRequest,
    core::v1::{Node, Secret},
};
use kube::api::{DeleteParams, ListParams, PostParams};
use piecework_api::{bootstrap_token, certificates::Request};
use piecework_apiserver::{ApiServer, Identity, pki::Pki};
use piecework_client::{Api, clock::SystemClock};
use piecework_controllers::certificates::{CertificateSigner, SignError};
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::json;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use super::*;

/// A test that waits longer than this has failed.
const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "abcdef.0123456789abcdef";

struct Signer(Pki);

impl std::fmt::Debug for Signer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Signer")
    }
}

impl CertificateSigner for Signer {
    fn sign(
        &self,
        request: &Request,
        usages: &[String],
        seconds: Option<i64>,
    ) -> Result<String, SignError> {
        self.0
            .sign_request(request, usages, seconds)
            .map_err(|error| SignError::Rejected(error.into()))
    }

    fn reserved_names(&self) -> Vec<String> {
        vec!["10.0.0.1".into()]
    }
}

struct TestCluster {
    server: Server,
    admin: Client,
    ca: String,
    directory: tempfile::TempDir,
    _tasks: JoinSet<()>,
    _stop: watch::Sender<bool>,
}

async fn start_cluster() -> TestCluster {
    start_cluster_with_extra_ca("").await
}

/// Starts a cluster whose `cluster-info` lists `other_ca` before the CA that signed the server.
async fn start_cluster_with_extra_ca(other_ca: &str) -> TestCluster {
    let directory = tempfile::tempdir().unwrap();
    let pki = Pki::open(&directory.path().join("pki")).unwrap();
    let store =
        EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let api = ApiServer::new(piecework_apiserver::Options {
        store,
        advertise: address.to_string(),
        kubelet_client: pki
            .build_client_config("system:piecework:apiserver", &["system:masters"])
            .unwrap(),
        token_key: pki.load_token_key().unwrap(),
    })
    .await
    .unwrap();
    api.publish_root_ca(&format!("{other_ca}{}", pki.ca_pem)).await.unwrap();
    let tls = pki.build_server_config(&[]).unwrap();
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let served = api.clone();
    tasks.spawn(async move { served.serve(listener, tls, stopped).await.unwrap() });
    let admin =
        Client::new(api.in_process_router(Identity::new("admin", &["system:masters"])), "default");
    let ca = pki.ca_pem.clone();
    let options = piecework_controllers::Options {
        signer: Some(Arc::new(Signer(pki))),
        ..Default::default()
    };
    tasks.spawn(piecework_controllers::run(admin.clone(), Arc::new(SystemClock), options));
    TestCluster {
        server: Server::parse(&format!("https://{address}")).unwrap(),
        admin,
        ca,
        directory,
        _tasks: tasks,
        _stop: stop,
    }
}

impl TestCluster {
    async fn create_token(&self) {
        let secret = bootstrap_token::build_secret(&Token::parse(TOKEN).unwrap(), None, &[], "");
        let secrets: Api<Secret> = Api::namespaced(self.admin.clone(), "kube-system");
        secrets
            .create(&PostParams::default(), &piecework_codec::from_value(&secret).unwrap())
            .await
            .unwrap();
    }

    fn options(&self, token: Option<&str>) -> Options {
        Options {
            server: self.server.clone(),
            token: token.map(|token| Token::parse(token).unwrap()),
            trust: Trust::default(),
            directory: self.directory.path().join("node"),
            node_name: "n1".into(),
            address: "127.0.0.1".parse().ok(),
        }
    }

    /// Sets the Node's addresses, as the agent does once it is listening.
    async fn set_node_addresses(&self, node: &str) {
        let nodes: Api<Node> = Api::all(self.admin.clone());
        let addresses = json!({
            "status": {
                "addresses": [
                    {"type": "InternalIP", "address": "127.0.0.1"},
                    {"type": "Hostname", "address": node}
                ],
            },
        });
        let patch = piecework_client::patch::Patch::Merge(addresses);
        piecework_client::patch::patch_status::<Node>(&nodes, node, "test", &patch).await.unwrap();
    }

    async fn join(&self, options: Options) -> Result<Membership, Error> {
        tokio::time::timeout(TIMEOUT, join(options, Arc::new(SystemClock))).await.unwrap()
    }
}

async fn fetch_username(client: &Client) -> String {
    let reviews: Api<SelfSubjectReview> = Api::all(client.clone());
    let review =
        reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await.unwrap();
    review.status.unwrap().user_info.unwrap().username.unwrap()
}

fn node(name: &str) -> Node {
    piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap()
}

#[tokio::test]
async fn exchanges_token_for_stored_certificates() {
    let cluster = start_cluster().await;
    cluster.create_token().await;
    let membership = cluster.join(cluster.options(Some(TOKEN))).await.unwrap();
    assert_eq!(membership.ca_pem, cluster.ca);
    assert_eq!(fetch_username(&membership.client).await, "system:node:n1");
    let nodes: Api<Node> = Api::all(membership.client.clone());
    assert!(
        nodes.create(&PostParams::default(), &node("n2")).await.is_err(),
        "a node must not create other Nodes"
    );
    nodes.create(&PostParams::default(), &node("n1")).await.unwrap();

    // The serving certificate is not approved until the Node reports its addresses.
    let serving = membership.serving.clone();
    let renewal = tokio::spawn(async move { membership.renew_certificates().await });
    cluster.set_node_addresses("n1").await;
    let issued = tokio::time::timeout(TIMEOUT, serving.wait_until_issued()).await.unwrap();
    assert!(issued.has_address("127.0.0.1".parse().unwrap()) && issued.is_for("system:node:n1"));
    renewal.abort();

    // A restart needs neither a token nor approval.
    let requests: Api<CertificateSigningRequest> = Api::all(cluster.admin.clone());
    let before = requests.list(&ListParams::default()).await.unwrap().items.len();
    assert_eq!(before, 2);
    let restarted = cluster.join(cluster.options(None)).await.unwrap();
    assert_eq!(fetch_username(&restarted.client).await, "system:node:n1");
    assert!(restarted.serving.get().is_some());
    assert_eq!(requests.list(&ListParams::default()).await.unwrap().items.len(), before);
    // The stored certificate is not valid for a different node name.
    let other = Options { node_name: "n2".into(), ..cluster.options(None) };
    assert!(matches!(cluster.join(other).await, Err(Error::Config(_))));
    // A pin for another cluster's CA.
    let wrong_pin = Options {
        trust: Trust { hashes: vec!["sha256:00".into()], ..Trust::default() },
        ..cluster.options(None)
    };
    assert!(matches!(cluster.join(wrong_pin).await, Err(Error::Untrusted(_))));
}

/// The system clock plus an adjustable offset in seconds.
#[derive(Default)]
struct OffsetClock(AtomicI64);

impl Clock for OffsetClock {
    fn now(&self) -> Timestamp {
        SystemClock.now() + SignedDuration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

#[tokio::test]
async fn renews_certificates_before_expiry() {
    let cluster = start_cluster().await;
    cluster.create_token().await;
    let clock = Arc::new(OffsetClock::default());
    let joined =
        tokio::time::timeout(TIMEOUT, join(cluster.options(Some(TOKEN)), clock.clone())).await;
    let membership = Arc::new(joined.unwrap().unwrap());
    let nodes: Api<Node> = Api::all(membership.client.clone());
    nodes.create(&PostParams::default(), &node("n1")).await.unwrap();
    cluster.set_node_addresses("n1").await;
    let spawn_renewal = || {
        let membership = membership.clone();
        tokio::spawn(async move { membership.renew_certificates().await })
    };
    let renewal = spawn_renewal();
    let first = [
        membership.client_identity.get().unwrap(),
        tokio::time::timeout(TIMEOUT, membership.serving.wait_until_issued()).await.unwrap(),
    ];
    renewal.abort();

    // Advance to 90% of the one-year lifetime.
    clock.0.store(330 * 24 * 3600, Ordering::Relaxed);
    assert!(first.iter().all(|identity| !identity.is_expired(clock.now())));
    let changes = [membership.client_identity.subscribe(), membership.serving.subscribe()];
    let renewal = spawn_renewal();
    for mut change in changes {
        tokio::time::timeout(TIMEOUT, change.changed()).await.unwrap().unwrap();
    }
    // The new certificates also look due by this clock, but must not be renewed again.
    let requests: Api<CertificateSigningRequest> = Api::all(cluster.admin.clone());
    assert_eq!(requests.list(&ListParams::default()).await.unwrap().items.len(), 4);
    clock.0.store(0, Ordering::Relaxed);
    renewal.abort();
    // A restart loads the renewed certificates.
    let restarted = cluster.join(cluster.options(None)).await.unwrap();
    assert_eq!(fetch_username(&restarted.client).await, "system:node:n1");
    for (old, new) in first.iter().zip([restarted.client_identity.get(), restarted.serving.get()]) {
        assert_ne!(old.pem, new.unwrap().pem);
    }
}

#[tokio::test]
async fn falls_back_to_token_outside_validity_period() {
    let cluster = start_cluster().await;
    cluster.create_token().await;
    for days in [400, -2] {
        let clock = Arc::new(OffsetClock::default());
        let joined =
            tokio::time::timeout(TIMEOUT, join(cluster.options(Some(TOKEN)), clock.clone())).await;
        let mut membership = joined.unwrap().unwrap();
        // The server's clock cannot be changed, so simulate a rejected certificate with a refused
        // connection.
        let unreachable = Server::parse("https://127.0.0.1:1").unwrap();
        membership.client = connection::build_certificate_client(
            &unreachable,
            &cluster.ca,
            membership.client_identity.clone(),
        )
        .unwrap();
        clock.0.store(days * 24 * 3600, Ordering::Relaxed);
        let mut change = membership.client_identity.subscribe();
        tokio::select! {
            biased;
            changed = tokio::time::timeout(TIMEOUT, change.changed()) => changed.unwrap().unwrap(),
            never = membership.renew_certificates() => never,
        }
    }
}

#[tokio::test]
async fn rejects_invalid_token() {
    let cluster = start_cluster().await;
    cluster.create_token().await;
    let pin = compute_pem_pin(&cluster.ca);
    // Verify the server first by token signature, then by CA file. The pin matches in both cases.
    let wrong_token = Options {
        trust: Trust { hashes: vec![pin.clone()], ..Trust::default() },
        ..cluster.options(Some("abcdef.0123456789abcdee"))
    };
    assert!(
        matches!(cluster.join(wrong_token).await, Err(Error::Untrusted(_))),
        "the signature must not verify"
    );
    let file = Trust { certificate: Some(cluster.ca.clone()), hashes: vec![pin] };
    let wrong_token =
        Options { trust: file.clone(), ..cluster.options(Some("abcdef.0123456789abcdee")) };
    assert!(matches!(
        cluster.join(wrong_token).await,
        Err(Error::Rejected(reason)) if reason.contains("401")
    ));
    let valid = Options { trust: file, ..cluster.options(Some(TOKEN)) };
    assert_eq!(fetch_username(&cluster.join(valid).await.unwrap().client).await, "system:node:n1");

    // A deleted token is rejected.
    let secrets: Api<Secret> = Api::namespaced(cluster.admin.clone(), "kube-system");
    secrets.delete("bootstrap-token-abcdef", &DeleteParams::default()).await.unwrap();
    let revoked = Options {
        node_name: "n3".into(),
        directory: cluster.directory.path().join("late"),
        ..cluster.options(Some(TOKEN))
    };
    let revoked = Options {
        trust: Trust { certificate: Some(cluster.ca.clone()), hashes: Vec::new() },
        ..revoked
    };
    assert!(matches!(
        cluster.join(revoked).await,
        Err(Error::Rejected(reason)) if reason.contains("401")
    ));
}

fn compute_pem_pin(pem: &str) -> String {
    trust::compute_pin(pem::parse(pem).unwrap().contents()).unwrap()
}

fn generate_ca() -> String {
    Pki::open(tempfile::tempdir().unwrap().path()).unwrap().ca_pem
}

#[tokio::test]
async fn only_pinned_cas_of_a_bundle_are_trusted() {
    let other = generate_ca();
    let cluster = start_cluster_with_extra_ca(&other).await;
    let bundle = format!("{other}{}", cluster.ca);
    cluster.create_token().await;
    // Also waits until `cluster-info` is signed, so single attempts suffice below.
    assert_eq!(cluster.join(cluster.options(Some(TOKEN))).await.unwrap().ca_pem, bundle);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    for source in ["cluster-info", "file", "stored"] {
        for pinned in [
            vec![other.as_str()],
            vec![cluster.ca.as_str()],
            vec![other.as_str(), cluster.ca.as_str()],
        ] {
            let directory = tempfile::tempdir().unwrap();
            let store = CertStore::open(directory.path()).unwrap();
            if source == "stored" {
                store.write_ca(&bundle).unwrap();
            }
            let trust = Trust {
                certificate: (source == "file").then(|| bundle.clone()),
                hashes: pinned.iter().map(|ca| compute_pem_pin(ca)).collect(),
            };
            let joined =
                try_join(&Options { trust, ..cluster.options(Some(TOKEN)) }, &store, &clock)
                    .await
                    .map(|joined| joined.ca_pem);
            if pinned.contains(&cluster.ca.as_str()) {
                assert_eq!(joined.unwrap(), pinned.concat(), "{source}");
                assert_eq!(store.read_ca().unwrap(), Some(pinned.concat()), "{source}");
            } else {
                let error = joined.unwrap_err().to_string();
                assert!(
                    error.contains("invalid peer certificate") && error.contains("--ca-cert-hash"),
                    "{source}: {error}"
                );
                let trust = Trust { certificate: None, hashes: vec![compute_pem_pin(&cluster.ca)] };
                let retried =
                    try_join(&Options { trust, ..cluster.options(Some(TOKEN)) }, &store, &clock)
                        .await;
                assert_eq!(retried.unwrap().ca_pem, cluster.ca, "{source}");
            }
        }
    }
}

#[test]
fn a_ca_file_replaces_a_stored_bundle_that_it_overlaps() {
    let old = generate_ca();
    let new = generate_ca();
    let both = format!("{new}{old}");
    let restart = |file: &str, stored: &str| {
        Trust { certificate: Some(file.into()), hashes: Vec::new() }.revalidate(stored)
    };
    assert_eq!(restart(&both, &old).unwrap(), both);
    assert_eq!(restart(&new, &both).unwrap(), new);
    assert!(matches!(restart(&new, &old), Err(Error::Untrusted(_))));
    for malformed in ["", &both[..both.len() - 100]] {
        assert!(matches!(restart(malformed, &new), Err(Error::Config(_))));
    }
}
