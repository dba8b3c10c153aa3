//! Requests node certificates by creating and watching a CertificateSigningRequest. Each request
//! uses a new key.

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

/// The role of a node certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificatePurpose {
    /// Authenticates the node to the API server.
    Client,
    /// Secures the node agent's own server.
    Serving,
}

impl CertificatePurpose {
    /// Returns the name used in file names and logs.
    pub fn name(self) -> &'static str {
        match self {
            CertificatePurpose::Client => "client",
            CertificatePurpose::Serving => "serving",
        }
    }
}

/// The parameters of a certificate to request.
pub(crate) struct CertificateSpec<'a> {
    pub(crate) purpose: CertificatePurpose,
    pub(crate) node_name: &'a str,
    pub(crate) address: Option<IpAddr>,
}

/// Returns the node's user name.
pub(crate) fn format_user_name(node_name: &str) -> String {
    format!("{NODE_USER_PREFIX}{node_name}")
}

/// Returns the subject alternative names of a serving certificate.
pub(crate) fn list_serving_names(node_name: &str, address: Option<IpAddr>) -> Vec<String> {
    let mut names = vec![node_name.to_owned()];
    names.extend(address.map(|address| address.to_string()));
    names
}

/// Requests a certificate and waits without a deadline, since approval may be manual.
pub(crate) async fn obtain(client: &Client, spec: &CertificateSpec<'_>) -> Result<Identity, Error> {
    let operation = format!("request a {} certificate", spec.purpose.name());
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|error| Error::Config(format!("private key: {error}")))?;
    let api: Api<CertificateSigningRequest> = Api::all(client.clone());
    let request = build_request(spec, &key)?;
    let created = api
        .create(&PostParams::default(), &request)
        .await
        .map_err(|error| connection::classify_error(&operation, error))?;
    let name = created.metadata.name.clone().unwrap_or_default();
    let mut current = created;
    let mut logged = false;
    loop {
        if let Some(certificate) = extract_certificate(&current, spec)? {
            let text = format!("{certificate}\n{}", key.serialize_pem());
            return Identity::parse(&text).map_err(Error::Rejected);
        }
        if !logged {
            tracing::info!("waiting for the approval of certificate request {name}");
            logged = true;
        }
        let version = current.metadata.resource_version.clone().unwrap_or_default();
        let parameters = WatchParams::default()
            .fields(&format!("metadata.name={name}"))
            .timeout(limits::REQUEST_WATCH_SECONDS);
        let next = async {
            let mut events = std::pin::pin!(api.watch(&parameters, &version).await?);
            while let Some(event) = events.try_next().await? {
                match event {
                    WatchEvent::Added(request) | WatchEvent::Modified(request) => {
                        return Ok(Some(request));
                    }
                    WatchEvent::Deleted(_) => return Ok(None),
                    WatchEvent::Bookmark(_) => {}
                    WatchEvent::Error(_) => break,
                }
            }
            // The watch timed out or expired, so fetch the current state.
            api.get_opt(&name).await
        };
        // A dead server behind a load balancer never closes the watch.
        let timeout =
            Duration::from_secs(limits::REQUEST_WATCH_SECONDS.into()) + limits::RESPONSE_TIMEOUT;
        let Ok(next) = tokio::time::timeout(timeout, next).await else { continue };
        current = match next {
            Ok(Some(request)) => request,
            Ok(None) => {
                return Err(Error::Unreachable(format!(
                    "certificate request {name} was deleted before it was signed"
                )));
            }
            Err(error) => return Err(connection::classify_error(&operation, error)),
        };
    }
}

fn build_request(
    spec: &CertificateSpec<'_>,
    key: &KeyPair,
) -> Result<CertificateSigningRequest, Error> {
    let invalid = |error: rcgen::Error| Error::Config(format!("certificate request: {error}"));
    let names = match spec.purpose {
        CertificatePurpose::Client => Vec::new(),
        CertificatePurpose::Serving => list_serving_names(spec.node_name, spec.address),
    };
    let mut params = CertificateParams::new(names).map_err(invalid)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, NODES);
    params.distinguished_name.push(DnType::CommonName, format_user_name(spec.node_name));
    let pem = params.serialize_request(key).and_then(|request| request.pem()).map_err(invalid)?;
    let (signer, usage, base) = match spec.purpose {
        CertificatePurpose::Client => (NODE_CLIENT, "client auth", "node-csr-"),
        CertificatePurpose::Serving => (NODE_SERVING, "server auth", "csr-"),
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

/// Returns the certificate if it was issued, or an error if the request was denied or failed.
fn extract_certificate(
    request: &CertificateSigningRequest,
    spec: &CertificateSpec<'_>,
) -> Result<Option<String>, Error> {
    let Some(status) = &request.status else { return Ok(None) };
    let name = request.metadata.name.as_deref().unwrap_or_default();
    for kind in ["Denied", "Failed"] {
        if let Some(condition) =
            status.conditions.iter().flatten().find(|condition| condition.type_ == kind)
        {
            let reason = condition.message.as_deref().unwrap_or("no reason was given");
            return Err(Error::Rejected(format!(
                "{} certificate request {name}: {kind}: {reason}",
                spec.purpose.name()
            )));
        }
    }
    let bytes =
        status.certificate.as_ref().map(|certificate| certificate.0.as_slice()).unwrap_or_default();
    Ok((!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into_owned()))
}
