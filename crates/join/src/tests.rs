//! A machine joins a real API server over TLS, with the controllers that approve and sign.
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
use piecework_client::Api;
use piecework_client::clock::SystemClock;
use piecework_controllers::certificates::{Authority, SignError};
use piecework_store::{EmbeddedOptions, EmbeddedStore};
use serde_json::json;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use super::*;

/// A test that waits longer than this has failed.
const PATIENCE: Duration = Duration::from_secs(60);
const TOKEN: &str = "abcdef.0123456789abcdef";

struct Signer(Pki);

impl std::fmt::Debug for Signer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Signer")
    }
}

impl Authority for Signer {
    fn sign(&self, request: &Request, usages: &[String], seconds: Option<i64>) -> Result<String, SignError> {
        self.0.sign_request(request, usages, seconds).map_err(|error| SignError::Rejected(error.into()))
    }

    fn reserved(&self) -> Vec<String> {
        vec!["10.0.0.1".into()]
    }
}

struct Cluster {
    server: Server,
    admin: Client,
    ca: String,
    directory: tempfile::TempDir,
    _tasks: JoinSet<()>,
    _stop: watch::Sender<bool>,
}

async fn cluster() -> Cluster {
    cluster_publishing("").await
}

/// Starts a cluster whose `cluster-info` lists `other_ca` before the CA that signed the server.
async fn cluster_publishing(other_ca: &str) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    let pki = Pki::open(&directory.path().join("pki")).unwrap();
    let store = EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let api = ApiServer::new(piecework_apiserver::Options {
        store,
        advertise: address.to_string(),
        kubelet_client: pki.client_config("system:piecework:apiserver", &["system:masters"]).unwrap(),
        token_key: pki.token_key().unwrap(),
    })
    .await
    .unwrap();
    api.publish_root_ca(&format!("{other_ca}{}", pki.ca_pem)).await.unwrap();
    let tls = pki.server_config(&[]).unwrap();
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let served = api.clone();
    tasks.spawn(async move { served.serve(listener, tls, stopped).await.unwrap() });
    let admin = Client::new(api.in_process(Identity::new("admin", &["system:masters"])), "default");
    let ca = pki.ca_pem.clone();
    let options = piecework_controllers::Options { authority: Some(Arc::new(Signer(pki))), ..Default::default() };
    tasks.spawn(piecework_controllers::run(admin.clone(), Arc::new(SystemClock), options));
    Cluster { server: Server::parse(&format!("https://{address}")).unwrap(), admin, ca, directory, _tasks: tasks, _stop: stop }
}

impl Cluster {
    async fn make_token(&self) {
        let secret = bootstrap_token::secret(&Token::parse(TOKEN).unwrap(), None, &[], "");
        let secrets: Api<Secret> = Api::namespaced(self.admin.clone(), "kube-system");
        secrets.create(&PostParams::default(), &piecework_codec::from_value(&secret).unwrap()).await.unwrap();
    }

    fn options(&self, token: Option<&str>) -> Options {
        Options {
            server: self.server.clone(),
            token: token.map(|token| Token::parse(token).unwrap()),
            trust: Trust::default(),
            directory: self.directory.path().join("node"),
            node_name: "n1".into(),
            address: "127.0.0.1".parse().unwrap(),
        }
    }

    /// What the agent writes once it listens.
    async fn tell_addresses(&self, node: &str) {
        let all: Api<Node> = Api::all(self.admin.clone());
        let addresses =
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}, {"type": "Hostname", "address": node}]}});
        let patch = piecework_client::patch::Patch::Merge(addresses);
        piecework_client::patch::patch_status::<Node>(&all, node, "test", &patch).await.unwrap();
    }

    async fn enter(&self, options: Options) -> Result<Membership, Error> {
        tokio::time::timeout(PATIENCE, enter(options, Arc::new(SystemClock))).await.unwrap()
    }
}

async fn who(client: &Client) -> String {
    let reviews: Api<SelfSubjectReview> = Api::all(client.clone());
    let review = reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await.unwrap();
    review.status.unwrap().user_info.unwrap().username.unwrap()
}

fn node(name: &str) -> Node {
    piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap()
}

#[tokio::test]
async fn a_token_becomes_certificates_that_are_kept() {
    let cluster = cluster().await;
    cluster.make_token().await;
    let membership = cluster.enter(cluster.options(Some(TOKEN))).await.unwrap();
    assert_eq!(membership.ca_pem, cluster.ca);
    assert_eq!(who(&membership.client).await, "system:node:n1");
    let nodes: Api<Node> = Api::all(membership.client.clone());
    assert!(nodes.create(&PostParams::default(), &node("n2")).await.is_err(), "another node's");
    nodes.create(&PostParams::default(), &node("n1")).await.unwrap();

    // The serving certificate waits until the Node says where it is.
    let serving = membership.serving.clone();
    let keeping = tokio::spawn(async move { membership.keep().await });
    cluster.tell_addresses("n1").await;
    let issued = tokio::time::timeout(PATIENCE, serving.issued()).await.unwrap();
    assert!(issued.names("127.0.0.1".parse().unwrap()) && issued.is_for("system:node:n1"));
    keeping.abort();

    // Another life of the machine needs neither token nor approval.
    let requests: Api<CertificateSigningRequest> = Api::all(cluster.admin.clone());
    let before = requests.list(&ListParams::default()).await.unwrap().items.len();
    assert_eq!(before, 2);
    let again = cluster.enter(cluster.options(None)).await.unwrap();
    assert_eq!(who(&again.client).await, "system:node:n1");
    assert!(again.serving.get().is_some());
    assert_eq!(requests.list(&ListParams::default()).await.unwrap().items.len(), before);
    // Under another name the machine is another node.
    let other = Options { node_name: "n2".into(), ..cluster.options(None) };
    assert!(matches!(cluster.enter(other).await, Err(Error::Given(_))));
    // Another cluster's authority.
    let elsewhere = Options { trust: Trust { hashes: vec!["sha256:00".into()], ..Trust::default() }, ..cluster.options(None) };
    assert!(matches!(cluster.enter(elsewhere).await, Err(Error::Untrusted(_))));
}

/// A clock that can be set forward, by seconds.
#[derive(Default)]
struct Settable(AtomicI64);

impl Clock for Settable {
    fn now(&self) -> Timestamp {
        SystemClock.now() + SignedDuration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

#[tokio::test]
async fn certificates_are_renewed_before_they_end() {
    let cluster = cluster().await;
    cluster.make_token().await;
    let clock = Arc::new(Settable::default());
    let entered = tokio::time::timeout(PATIENCE, enter(cluster.options(Some(TOKEN)), clock.clone())).await;
    let membership = Arc::new(entered.unwrap().unwrap());
    let nodes: Api<Node> = Api::all(membership.client.clone());
    nodes.create(&PostParams::default(), &node("n1")).await.unwrap();
    cluster.tell_addresses("n1").await;
    let keep = || {
        let membership = membership.clone();
        tokio::spawn(async move { membership.keep().await })
    };
    let keeping = keep();
    let first = [membership.own.get().unwrap(), tokio::time::timeout(PATIENCE, membership.serving.issued()).await.unwrap()];
    keeping.abort();

    // Nine tenths of the year are over.
    clock.0.store(330 * 24 * 3600, Ordering::Relaxed);
    assert!(first.iter().all(|identity| !identity.expired(clock.now())));
    let changes = [membership.own.subscribe(), membership.serving.subscribe()];
    let keeping = keep();
    for mut change in changes {
        tokio::time::timeout(PATIENCE, change.changed()).await.unwrap().unwrap();
    }
    // By this clock the new ones are as old: they are not replaced for that.
    let requests: Api<CertificateSigningRequest> = Api::all(cluster.admin.clone());
    assert_eq!(requests.list(&ListParams::default()).await.unwrap().items.len(), 4);
    clock.0.store(0, Ordering::Relaxed);
    keeping.abort();
    // The next life of the machine finds the new ones, and they are good.
    let again = cluster.enter(cluster.options(None)).await.unwrap();
    assert_eq!(who(&again.client).await, "system:node:n1");
    for (old, new) in first.iter().zip([again.own.get(), again.serving.get()]) {
        assert_ne!(old.pem, new.unwrap().pem);
    }
}

#[tokio::test]
async fn the_token_replaces_a_certificate_that_is_refused_for_its_time() {
    let cluster = cluster().await;
    cluster.make_token().await;
    for days in [400, -2] {
        let clock = Arc::new(Settable::default());
        let entered = tokio::time::timeout(PATIENCE, enter(cluster.options(Some(TOKEN)), clock.clone())).await;
        let mut membership = entered.unwrap().unwrap();
        // The server's clock cannot be set here. A connection that is refused fails as a certificate does.
        let nobody = Server::parse("https://127.0.0.1:1").unwrap();
        membership.client = connection::with_certificate(&nobody, &cluster.ca, membership.own.clone()).unwrap();
        clock.0.store(days * 24 * 3600, Ordering::Relaxed);
        let mut change = membership.own.subscribe();
        tokio::select! {
            biased;
            changed = tokio::time::timeout(PATIENCE, change.changed()) => changed.unwrap().unwrap(),
            never = membership.keep() => match never {},
        }
    }
}

#[tokio::test]
async fn who_shows_the_wrong_token_is_told_so() {
    let cluster = cluster().await;
    cluster.make_token().await;
    let own = hash(&cluster.ca);
    // Made sure of by the token's signature, by a file; the hash holds in both cases.
    let wrong =
        Options { trust: Trust { hashes: vec![own.clone()], ..Trust::default() }, ..cluster.options(Some("abcdef.0123456789abcdee")) };
    assert!(matches!(cluster.enter(wrong).await, Err(Error::Untrusted(_))), "the signature is another's");
    let file = Trust { certificate: Some(cluster.ca.clone()), hashes: vec![own] };
    let wrong = Options { trust: file.clone(), ..cluster.options(Some("abcdef.0123456789abcdee")) };
    assert!(matches!(cluster.enter(wrong).await, Err(Error::Refused(why)) if why.contains("401")));
    let right = Options { trust: file, ..cluster.options(Some(TOKEN)) };
    assert_eq!(who(&cluster.enter(right).await.unwrap().client).await, "system:node:n1");

    // A token that is gone lets nobody in.
    let secrets: Api<Secret> = Api::namespaced(cluster.admin.clone(), "kube-system");
    secrets.delete("bootstrap-token-abcdef", &DeleteParams::default()).await.unwrap();
    let late = Options { node_name: "n3".into(), directory: cluster.directory.path().join("late"), ..cluster.options(Some(TOKEN)) };
    let late = Options { trust: Trust { certificate: Some(cluster.ca.clone()), hashes: Vec::new() }, ..late };
    assert!(matches!(cluster.enter(late).await, Err(Error::Refused(why)) if why.contains("401")));
}

fn hash(pem: &str) -> String {
    trust::hash(pem::parse(pem).unwrap().contents()).unwrap()
}

fn generate_ca() -> String {
    Pki::open(tempfile::tempdir().unwrap().path()).unwrap().ca_pem
}

#[tokio::test]
async fn only_pinned_cas_of_a_bundle_are_trusted() {
    let other = generate_ca();
    let cluster = cluster_publishing(&other).await;
    let bundle = format!("{other}{}", cluster.ca);
    cluster.make_token().await;
    // Also waits until `cluster-info` is signed, so single attempts suffice below.
    assert_eq!(cluster.enter(cluster.options(Some(TOKEN))).await.unwrap().ca_pem, bundle);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    for source in ["cluster-info", "file", "stored"] {
        for pinned in [vec![other.as_str()], vec![cluster.ca.as_str()], vec![other.as_str(), cluster.ca.as_str()]] {
            let directory = tempfile::tempdir().unwrap();
            let files = Files::open(directory.path()).unwrap();
            if source == "stored" {
                files.write_authority(&bundle).unwrap();
            }
            let trust =
                Trust { certificate: (source == "file").then(|| bundle.clone()), hashes: pinned.iter().map(|ca| hash(ca)).collect() };
            let joined = try_once(&Options { trust, ..cluster.options(Some(TOKEN)) }, &files, &clock).await.map(|joined| joined.ca_pem);
            if pinned.contains(&cluster.ca.as_str()) {
                assert_eq!(joined.unwrap(), pinned.concat(), "{source}");
                assert_eq!(files.authority().unwrap(), Some(pinned.concat()), "{source}");
            } else {
                let error = joined.unwrap_err().to_string();
                assert!(error.contains("invalid peer certificate") && error.contains("--ca-cert-hash"), "{source}: {error}");
                let trust = Trust { certificate: None, hashes: vec![hash(&cluster.ca)] };
                let retried = try_once(&Options { trust, ..cluster.options(Some(TOKEN)) }, &files, &clock).await;
                assert_eq!(retried.unwrap().ca_pem, cluster.ca, "{source}");
            }
        }
    }
}

#[test]
fn a_ca_file_replaces_a_stored_bundle_that_it_overlaps() {
    let (old, new) = (generate_ca(), generate_ca());
    let both = format!("{new}{old}");
    let restart = |file: &str, stored: &str| Trust { certificate: Some(file.into()), hashes: Vec::new() }.revalidate(stored);
    assert_eq!(restart(&both, &old).unwrap(), both);
    assert_eq!(restart(&new, &both).unwrap(), new);
    assert!(matches!(restart(&new, &old), Err(Error::Untrusted(_))));
    for malformed in ["", &both[..both.len() - 100]] {
        assert!(matches!(restart(malformed, &new), Err(Error::Given(_))));
    }
}
