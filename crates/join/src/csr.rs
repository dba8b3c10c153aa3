//! Asking for a certificate: a new key, a CertificateSigningRequest, the wait for what becomes of it.
//!
//! In: a client, what the certificate is for. Out: a certificate with its key. Never: the same key twice; a wait without a watch.

use std::{net::IpAddr, time::Duration};

use futures::TryStreamExt;
use k8s_openapi::{
    ByteString,
    api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{
    Client,
    api::{PostParams, WatchEvent, WatchParams},
};
use piecework_api::certificates::{NODE_CLIENT, NODE_SERVING, NODE_USER_PREFIX, NODES};
use piecework_client::Api;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::{Error, connection, identity::Identity, limits};

/// What a certificate of a node is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To be a client of the API server.
    Client,
    /// To serve it.
    Serving,
}

impl Purpose {
    /// Of its file, and in logs.
    pub fn name(self) -> &'static str {
        match self {
            Purpose::Client => "client",
            Purpose::Serving => "serving",
        }
    }
}

/// A certificate that is wanted.
pub(crate) struct Wanted<'a> {
    pub(crate) purpose: Purpose,
    pub(crate) node_name: &'a str,
    pub(crate) address: IpAddr,
}

/// The user that a node is.
pub(crate) fn user(node_name: &str) -> String {
    format!("{NODE_USER_PREFIX}{node_name}")
}

/// Asks, and waits until the request is decided, however long that takes: a person may have to approve it.
pub(crate) async fn obtain(client: &Client, wanted: &Wanted<'_>) -> Result<Identity, Error> {
    let doing = format!("request a {} certificate", wanted.purpose.name());
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| Error::Given(format!("private key: {error}")))?;
    let api: Api<CertificateSigningRequest> = Api::all(client.clone());
    let request = request(wanted, &key)?;
    let created = api.create(&PostParams::default(), &request).await.map_err(|error| connection::error(&doing, error))?;
    let name = created.metadata.name.clone().unwrap_or_default();
    let mut current = created;
    let mut told = false;
    loop {
        if let Some(certificate) = decided(&current, wanted)? {
            let text = format!("{certificate}\n{}", key.serialize_pem());
            return Identity::parse(&text).map_err(Error::Refused);
        }
        if !told {
            tracing::info!("waiting for the approval of certificate request {name}");
            told = true;
        }
        let version = current.metadata.resource_version.clone().unwrap_or_default();
        let parameters = WatchParams::default().fields(&format!("metadata.name={name}")).timeout(limits::REQUEST_WATCH_SECONDS);
        let next = async {
            let mut events = std::pin::pin!(api.watch(&parameters, &version).await?);
            while let Some(event) = events.try_next().await? {
                match event {
                    WatchEvent::Added(request) | WatchEvent::Modified(request) => return Ok(Some(request)),
                    WatchEvent::Deleted(_) => return Ok(None),
                    WatchEvent::Bookmark(_) => {}
                    WatchEvent::Error(_) => break,
                }
            }
            // The watch ended without news, or is too old: look again.
            api.get_opt(&name).await
        };
        // A server that has died behind a balancer does not end the watch.
        let longest = Duration::from_secs(limits::REQUEST_WATCH_SECONDS.into()) + limits::ANSWER_TIMEOUT;
        let Ok(next) = tokio::time::timeout(longest, next).await else { continue };
        current = match next {
            Ok(Some(request)) => request,
            Ok(None) => return Err(Error::Unreachable(format!("certificate request {name} was deleted before it was signed"))),
            Err(error) => return Err(connection::error(&doing, error)),
        };
    }
}

fn request(wanted: &Wanted<'_>, key: &KeyPair) -> Result<CertificateSigningRequest, Error> {
    let given = |error: rcgen::Error| Error::Given(format!("certificate request: {error}"));
    let names = match wanted.purpose {
        Purpose::Client => Vec::new(),
        Purpose::Serving => vec![wanted.node_name.to_owned(), wanted.address.to_string()],
    };
    let mut params = CertificateParams::new(names).map_err(given)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, NODES);
    params.distinguished_name.push(DnType::CommonName, user(wanted.node_name));
    let pem = params.serialize_request(key).and_then(|request| request.pem()).map_err(given)?;
    let (signer, usage, base) = match wanted.purpose {
        Purpose::Client => (NODE_CLIENT, "client auth", "node-csr-"),
        Purpose::Serving => (NODE_SERVING, "server auth", "csr-"),
    };
    Ok(CertificateSigningRequest {
        metadata: ObjectMeta { generate_name: Some(base.into()), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(pem.into_bytes()),
            signer_name: signer.into(),
            usages: Some(vec!["digital signature".into(), usage.into()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    })
}

/// The certificate, once it is there.
fn decided(request: &CertificateSigningRequest, wanted: &Wanted<'_>) -> Result<Option<String>, Error> {
    let Some(status) = &request.status else { return Ok(None) };
    let name = request.metadata.name.as_deref().unwrap_or_default();
    for kind in ["Denied", "Failed"] {
        if let Some(condition) = status.conditions.iter().flatten().find(|condition| condition.type_ == kind) {
            let why = condition.message.as_deref().unwrap_or("no reason was given");
            return Err(Error::Refused(format!("{} certificate request {name}: {kind}: {why}", wanted.purpose.name())));
        }
    }
    let bytes = status.certificate.as_ref().map(|certificate| certificate.0.as_slice()).unwrap_or_default();
    Ok((!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into_owned()))
}
