//! TLS bootstrapping for nodes, compatible with kubeadm.
//!
//! [`enter`] verifies the API server and exchanges a bootstrap token for a client certificate.
//! [`Membership::keep`] obtains the serving certificate and renews both. The token is sent only to
//! a verified server, and private keys stay in the node's directory.
//!
//! # Modules
//!
//! - [`trust`]: CA discovery and pinning.
//! - [`connection`]: API clients that authenticate with a token or a certificate.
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
//!     address: std::net::Ipv4Addr::new(10, 0, 0, 2).into(),
//! };
//! let membership = piecework_join::enter(options, std::sync::Arc::new(SystemClock)).await?;
//! match membership.keep().await {}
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
pub mod trust;

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use kube::Client;
use piecework_api::bootstrap_token::Token;
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    clock::Clock,
};

use cert_store::Files;
use connection::Server;
use csr::Purpose;
use identity::Current;
pub use trust::Trust;

/// Why a machine did not become a node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The command line or a file has to be corrected.
    #[error("{0}")]
    Given(String),
    /// The server URL is not of the form `https://HOST[:PORT]`.
    #[error("{0:?} is not an address like https://10.0.0.1:6443")]
    InvalidServerUrl(String),
    /// A certificate is not valid X.509.
    #[error("invalid certificate: {0}")]
    InvalidCertificate(x509_parser::nom::Err<x509_parser::error::X509Error>),
    /// The server is not the one that was meant.
    #[error("{0}")]
    Untrusted(String),
    /// The server said no.
    #[error("{0}")]
    Refused(String),
    /// It may work later.
    #[error("{0}")]
    Unreachable(String),
    #[error("{context}: {source}")]
    File { context: String, source: std::io::Error },
}

/// What a machine knows before it joins.
pub struct Options {
    /// `https://host:port`
    pub server: Server,
    /// None: certificates of an earlier life must be there.
    pub token: Option<Token>,
    /// What is known of the server's authority besides.
    pub trust: Trust,
    /// Where authority, certificates and keys are kept (mode 0700).
    pub directory: PathBuf,
    pub node_name: String,
    /// Under which the API server reaches this machine.
    pub address: IpAddr,
}

/// A machine that is a node.
pub struct Membership {
    /// With the rights of the node; its certificate changes under it.
    pub client: Client,
    /// PEM bundle of the trusted CAs, after pinning.
    pub ca_pem: String,
    /// For the agent's server; self-signed until the first is issued.
    pub serving: Arc<Current>,
    files: Files,
    own: Arc<Current>,
    server: Server,
    /// For when the certificate is no good any more.
    token: Option<Token>,
    node_name: String,
    address: IpAddr,
    clock: Arc<dyn Clock>,
}

/// Comes back with a client whose certificate is the node's. A server that does not answer is asked again, until it does.
///
/// # Errors
/// What will not change by itself.
pub async fn enter(options: Options, clock: Arc<dyn Clock>) -> Result<Membership, Error> {
    let files = Files::open(&options.directory)?;
    let mut backoff = Backoff::new(RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP });
    loop {
        match try_once(&options, &files, &clock).await {
            Err(Error::Unreachable(why)) => {
                tracing::warn!("{}: {why}; trying again", options.server.url());
                tokio::time::sleep(backoff.fail()).await;
            }
            result => return result,
        }
    }
}

async fn try_once(options: &Options, files: &Files, clock: &Arc<dyn Clock>) -> Result<Membership, Error> {
    let stored = files.authority()?;
    let ca_pem = match &stored {
        Some(stored) => options.trust.revalidate(stored)?,
        None => trust::find(&options.server, &options.trust, options.token.as_ref()).await?,
    };
    // Stored only with a node certificate, so that a failed join can be retried with another pin.
    let store_ca = || if stored.as_ref() == Some(&ca_pem) { Ok(()) } else { files.write_authority(&ca_pem) };
    let own = Arc::new(Current::new(Purpose::Client.name()));
    let known = files.certificate(Purpose::Client)?;
    let usable = known.filter(|known| known.is_for(&csr::user(&options.node_name)) && !known.expired(clock.now()));
    match usable {
        Some(known) => {
            store_ca()?;
            own.set(known);
        }
        None => {
            let token = options.token.as_ref().ok_or_else(|| {
                Error::Given("this machine has no certificate that is still good: a bootstrap token is needed (--token-file)".into())
            })?;
            let client = connection::with_token(&options.server, &ca_pem, token)?;
            let wanted = csr::Wanted { purpose: Purpose::Client, node_name: &options.node_name, address: options.address };
            let issued = csr::obtain(&client, &wanted).await?;
            store_ca()?;
            files.write_certificate(Purpose::Client, &issued)?;
            own.set(issued);
        }
    }
    let client = connection::with_certificate(&options.server, &ca_pem, own.clone())?;
    let names = vec![options.node_name.clone(), options.address.to_string()];
    let serving = Arc::new(Current::new(Purpose::Serving.name()).with_self_signed(names).map_err(Error::Given)?);
    if let Some(known) = files.certificate(Purpose::Serving)?
        && known.is_for(&csr::user(&options.node_name))
        && known.names(options.address)
        && !known.expired(clock.now())
    {
        serving.set(known);
    }
    Ok(Membership {
        client,
        ca_pem,
        serving,
        files: files.clone(),
        own,
        server: options.server.clone(),
        token: options.token.clone(),
        node_name: options.node_name.clone(),
        address: options.address,
        clock: clock.clone(),
    })
}

impl Membership {
    /// Gets the serving certificate, and renews both in time. Ends only when dropped.
    pub async fn keep(&self) -> std::convert::Infallible {
        tokio::select! {
            biased;
            never = renewal::keep(self, Purpose::Client, &self.own) => never,
            never = renewal::keep(self, Purpose::Serving, &self.serving) => never,
        }
    }
}
