//! Establishes which CAs to trust before any credentials are sent.
//!
//! As with kubeadm, the CA comes from a file or from a `cluster-info` ConfigMap signed with the
//! bootstrap token, and can be pinned by public key hash.

use base64::{Engine, engine::general_purpose::STANDARD};
use k8s_openapi::api::core::v1::ConfigMap;
use pem::{EncodeConfig, LineEnding, Pem};
use piecework_api::bootstrap_token::{
    CLUSTER_INFO, CLUSTER_INFO_NAMESPACE, KUBECONFIG, SIGNATURE_PREFIX, Token,
};
use piecework_client::Api;
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{
    Error,
    connection::{self, Server},
};

/// The operator's constraints on which CAs to trust.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trust {
    /// The PEM bundle from `--ca-file`.
    pub certificate: Option<String>,
    /// Pins from `--ca-cert-hash`, in the format of [`compute_pin`]. Empty means no pinning.
    pub hashes: Vec<String>,
}

/// Returns kubeadm's pin for a certificate: `sha256:HEX` of its SubjectPublicKeyInfo.
///
/// # Errors
/// Fails if `der` is not an X.509 certificate.
pub fn compute_pin(der: &[u8]) -> Result<String, Error> {
    let (_, certificate) = X509Certificate::from_der(der).map_err(Error::InvalidCertificate)?;
    Ok(format!("sha256:{}", hex::encode(digest(&SHA256, certificate.public_key().raw))))
}

struct CaCertificate {
    hash: String,
    pem: Pem,
}

/// Parses every certificate of a bundle. `source` names the bundle in errors.
fn parse_bundle(bundle: &str, source: &str) -> Result<Vec<CaCertificate>, Error> {
    let invalid = |reason: String| Error::Config(format!("{source}: {reason}"));
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        let der = der.map_err(|error| invalid(format!("invalid PEM: {error}")))?;
        certificates.push(CaCertificate {
            hash: compute_pin(&der).map_err(|error| invalid(error.to_string()))?,
            pem: Pem::new("CERTIFICATE", der.to_vec()),
        });
    }
    if certificates.is_empty() {
        return Err(invalid("no PEM certificate found".into()));
    }
    Ok(certificates)
}

impl Trust {
    /// Returns the pinned certificates of `bundle`, or all of them if there are no pins.
    ///
    /// They are re-encoded so that no unchecked text reaches a trust store.
    fn select(&self, bundle: &str, source: &str) -> Result<String, Error> {
        let is_trusted = |ca: &CaCertificate| {
            self.hashes.is_empty()
                || self.hashes.iter().any(|pin| pin.eq_ignore_ascii_case(&ca.hash))
        };
        let (trusted, ignored): (Vec<_>, Vec<_>) =
            parse_bundle(bundle, source)?.into_iter().partition(is_trusted);
        let ignored = ignored.into_iter().map(|ca| ca.hash).collect::<Vec<_>>().join(", ");
        if trusted.is_empty() {
            return Err(Error::Untrusted(format!(
                "no CA in {source} matches --ca-cert-hash (found {ignored}); \
                 check the hash and --server"
            )));
        }
        if !ignored.is_empty() {
            tracing::warn!("ignoring CAs in {source} that --ca-cert-hash does not pin: {ignored}");
        }
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        Ok(trusted.iter().map(|ca| pem::encode_config(&ca.pem, config)).collect())
    }

    /// Returns the bundle to trust on a restart, given the one that an earlier run stored.
    ///
    /// `--ca-file` replaces the stored bundle if the two share a key, which allows CA rotation but
    /// not an accidental move to another cluster.
    pub(crate) fn revalidate(&self, stored: &str) -> Result<String, Error> {
        const SOURCE: &str =
            "the data directory's `node-identity` (remove it to join another cluster)";
        let Some(file) = &self.certificate else { return self.select(stored, SOURCE) };
        let old = parse_bundle(stored, SOURCE)?;
        let new = parse_bundle(file, "--ca-file")?;
        if !old.iter().any(|old| new.iter().any(|new| new.hash == old.hash)) {
            return Err(Error::Untrusted(format!("no CA in {SOURCE} matches --ca-file")));
        }
        self.select(file, "--ca-file")
    }
}

/// Determines the CA bundle for a first join.
pub(crate) async fn discover_ca(
    server: &Server,
    trust: &Trust,
    token: Option<&Token>,
) -> Result<String, Error> {
    if let Some(pem) = &trust.certificate {
        return trust.select(pem, "--ca-file");
    }
    let token = token.ok_or_else(|| {
        Error::Config("a bootstrap token is needed to join the cluster; pass --token-file".into())
    })?;
    // TLS is unverified here. The token signature authenticates the response.
    let tls = piecework_tls::build_insecure_config()
        .map_err(|error| Error::Config(format!("TLS: {error}")))?;
    let api: Api<ConfigMap> =
        Api::namespaced(connection::build_client(server, tls, None), CLUSTER_INFO_NAMESPACE);
    let info = api
        .get(CLUSTER_INFO)
        .await
        .map_err(|error| connection::classify_error("read the cluster-info ConfigMap", error))?;
    let pem = extract_verified_ca(&info, token)?;
    trust.select(&pem, CLUSTER_INFO)
}

/// Verifies the token's signature on `cluster-info` and extracts the CA bundle.
fn extract_verified_ca(info: &ConfigMap, token: &Token) -> Result<String, Error> {
    let entry = |name: &str| info.data.as_ref().and_then(|data| data.get(name)).map(String::as_str);
    let kubeconfig = entry(KUBECONFIG)
        .ok_or_else(|| Error::Untrusted(format!("{CLUSTER_INFO} has no {KUBECONFIG}")))?;
    // A new token may not have a signature yet, so this error is retryable.
    let signature = entry(&format!("{SIGNATURE_PREFIX}{}", token.id)).ok_or_else(|| {
        Error::Unreachable(format!(
            "cluster-info is not signed by token {}: the token is unknown, expired or lacks \
             usage-bootstrap-signing (in that case, pass --ca-file)",
            token.id
        ))
    })?;
    if !token.verify(kubeconfig, signature) {
        return Err(Error::Untrusted(format!(
            "cluster-info is not signed with the secret of token {}: the token is wrong or the \
             connection is being intercepted",
            token.id
        )));
    }
    let data = kubeconfig
        .lines()
        .find_map(|line| line.trim().strip_prefix("certificate-authority-data:"))
        .unwrap_or_default()
        .trim();
    let decoded = STANDARD.decode(data).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    decoded
        .filter(|pem| !pem.is_empty())
        .ok_or_else(|| Error::Untrusted(format!("{CLUSTER_INFO} contains no CA certificate")))
}
