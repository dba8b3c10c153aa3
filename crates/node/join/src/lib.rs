//! TLS bootstrapping for nodes, compatible with kubeadm.
//!
//! [`join`] verifies the API server and exchanges a bootstrap token for a client certificate.
//! [`Membership::renew_certificates`] obtains the serving certificate and renews both. The token is
//! sent only to a verified server, and private keys stay in the node's directory.
//!
//! # Modules
//!
//! - [`trust`]: CA discovery and pinning.
//! - [`connection`]: API clients that authenticate with a token or a certificate.
//! - `transport`: their connections, and the timeouts that detect network failures.
//! - `csr`, `renewal`: requesting and rotating certificates.
//! - [`identity`], `cert_store`: certificates and keys, in memory and on disk.
//!
//! # Examples
//!
//! ```no_run
//! use piecework_client::clock::SystemClock;
//! use piecework_join::{Options, Trust, connection::Server};
//!
//! # use piecework_api::bootstrap_token::Token;
//! # async fn example(token: Token) -> Result<(), piecework_join::Error> {
//! let options = Options {
//!     server: Server::parse("https://10.0.0.1:6443")?,
//!     token: Some(token),
//!     trust: Trust::default(),
//!     directory: "/var/lib/piecework/node-identity".into(),
//!     node_name: "worker-1".into(),
//!     address: Some([10, 0, 0, 2].into()),
//! };
//! let membership = piecework_join::join(options, std::sync::Arc::new(SystemClock)).await?;
//! membership.renew_certificates().await
//! # }
//! ```

mod cert_store;
pub mod connection;
mod csr;
pub mod identity;
pub mod limits;
mod renewal;
#[cfg(test)]
mod tests;
mod transport;
pub mod trust;

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use cert_store::CertStore;
use connection::Server;
use csr::CertificatePurpose;
use identity::IdentityResolver;
use kube::Client;
use piecework_api::bootstrap_token::Token;
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    clock::Clock,
};
pub use trust::Trust;

/// An error while joining a cluster or renewing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An option or file is invalid.
    #[error("{0}")]
    Config(String),
    /// The server URL is not of the form `https://HOST[:PORT]`.
    #[error("invalid server URL {0:?}; expected a URL such as https://10.0.0.1:6443")]
    InvalidServerUrl(String),
    /// A certificate is not valid X.509.
    #[error("invalid certificate: {0}")]
    InvalidCertificate(x509_parser::nom::Err<x509_parser::error::X509Error>),
    /// The server's identity could not be verified.
    #[error("{0}")]
    Untrusted(String),
    /// The server rejected the request.
    #[error("{0}")]
    Rejected(String),
    /// A transient failure that is worth retrying.
    #[error("{0}")]
    Unreachable(String),
    /// The certificate directory could not be read or written.
    #[error("{context}: {source}")]
    File { context: String, source: std::io::Error },
}

/// Options for joining a cluster.
pub struct Options {
    /// `https://host:port`
    pub server: Server,
    /// The bootstrap token. Required unless a valid client certificate is stored.
    pub token: Option<Token>,
    /// Constraints on the server's CA.
    pub trust: Trust,
    /// The directory for the CA, certificates and keys (mode 0700).
    pub directory: PathBuf,
    pub node_name: String,
    /// The address for the serving certificate. That of a temporary node has only its name.
    pub address: Option<IpAddr>,
}

/// The credentials of a node that has joined a cluster.
pub struct Membership {
    /// A client authenticated as the node. It picks up renewed certificates automatically.
    pub client: Client,
    /// PEM bundle of the trusted CAs, after pinning.
    pub ca_pem: String,
    /// For the agent's server; self-signed until the first is issued.
    pub serving: Arc<IdentityResolver>,
    cert_store: CertStore,
    client_identity: Arc<IdentityResolver>,
    server: Server,
    /// The fallback for when the client certificate is no longer valid.
    token: Option<Token>,
    node_name: String,
    address: Option<IpAddr>,
    clock: Arc<dyn Clock>,
}

/// Loads or requests the node's client certificate, retrying while the server is unreachable.
///
/// # Errors
///
/// Fails if the options are invalid, the server is untrusted or rejects the request, or the
/// certificate directory is inaccessible.
pub async fn join(options: Options, clock: Arc<dyn Clock>) -> Result<Membership, Error> {
    let cert_store = CertStore::open(&options.directory)?;
    let mut backoff =
        Backoff::new(RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP });
    loop {
        match try_join(&options, &cert_store, &clock).await {
            Err(Error::Unreachable(reason)) => {
                tracing::warn!("failed to join {}: {reason}; retrying", options.server.url());
                tokio::time::sleep(backoff.record_failure()).await;
            }
            result => return result,
        }
    }
}

async fn try_join(
    options: &Options,
    cert_store: &CertStore,
    clock: &Arc<dyn Clock>,
) -> Result<Membership, Error> {
    let stored = cert_store.read_ca()?;
    let ca_pem = match &stored {
        Some(stored) => options.trust.revalidate(stored)?,
        None => trust::discover_ca(&options.server, &options.trust, options.token.as_ref()).await?,
    };
    // Stored only with a node certificate, so that a failed join can be retried with another pin.
    let store_ca =
        || if stored.as_ref() == Some(&ca_pem) { Ok(()) } else { cert_store.write_ca(&ca_pem) };
    let client_identity = Arc::new(IdentityResolver::new(CertificatePurpose::Client.name()));
    let existing = cert_store.read_certificate(CertificatePurpose::Client)?;
    let usable = existing.filter(|existing| {
        existing.is_for(&csr::format_user_name(&options.node_name))
            && !existing.is_expired(clock.now())
    });
    match usable {
        Some(existing) => {
            store_ca()?;
            client_identity.set(existing);
        }
        None => {
            let token = options.token.as_ref().ok_or_else(|| {
                Error::Config(
                    "this node has no valid client certificate: a bootstrap token is \
                     needed (--token-file)"
                        .into(),
                )
            })?;
            let client = connection::build_token_client(&options.server, &ca_pem, token)?;
            let spec = csr::CertificateSpec {
                purpose: CertificatePurpose::Client,
                node_name: &options.node_name,
                address: options.address,
            };
            let issued = csr::obtain(&client, &spec).await?;
            store_ca()?;
            cert_store.write_certificate(CertificatePurpose::Client, &issued)?;
            client_identity.set(issued);
        }
    }
    let client =
        connection::build_certificate_client(&options.server, &ca_pem, client_identity.clone())?;
    let names = csr::list_serving_names(&options.node_name, options.address);
    let serving = Arc::new(
        IdentityResolver::new(CertificatePurpose::Serving.name())
            .with_self_signed(names)
            .map_err(Error::Config)?,
    );
    if let Some(existing) = cert_store.read_certificate(CertificatePurpose::Serving)?
        && existing.is_for(&csr::format_user_name(&options.node_name))
        && options.address.is_none_or(|address| existing.has_address(address))
        && !existing.is_expired(clock.now())
    {
        serving.set(existing);
    }
    Ok(Membership {
        client,
        ca_pem,
        serving,
        cert_store: cert_store.clone(),
        client_identity,
        server: options.server.clone(),
        token: options.token.clone(),
        node_name: options.node_name.clone(),
        address: options.address,
        clock: clock.clone(),
    })
}

impl Membership {
    /// Obtains the serving certificate and renews both certificates until cancelled.
    pub async fn renew_certificates(&self) -> ! {
        tokio::select! {
            biased;
            never = renewal::run(self, CertificatePurpose::Client, &self.client_identity) => never,
            never = renewal::run(self, CertificatePurpose::Serving, &self.serving) => never,
        }
    }
}
