//! Certificates with their private keys, and a TLS resolver that supports rotation. Keys are
//! omitted from `Debug` output.

use std::{fmt, net::IpAddr, sync::Arc};

use jiff::Timestamp;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio::sync::watch;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

/// A certificate and its key.
#[derive(Clone)]
pub struct Identity {
    /// The certificate chain and key, as stored on disk.
    pub pem: String,
    key: Arc<CertifiedKey>,
    user: String,
    addresses: Vec<IpAddr>,
    not_before: Timestamp,
    not_after: Timestamp,
}

impl fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "certificate of {} until {}", self.user, self.not_after)
    }
}

impl Identity {
    /// Parses a PEM certificate chain and private key.
    ///
    /// # Errors
    ///
    /// Fails if either is missing or malformed, or if they do not match.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let chain: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(text.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| format!("certificate: {error}"))?;
        let first = chain.first().ok_or("no certificate found")?.clone();
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
            .map_err(|error| format!("private key: {error}"))?;
        let key = any_supported_type(&key).map_err(|error| format!("private key: {error}"))?;
        let (_, parsed) =
            X509Certificate::from_der(&first).map_err(|error| format!("certificate: {error}"))?;
        let to_timestamp = |seconds| {
            Timestamp::from_second(seconds).map_err(|error| format!("certificate: {error}"))
        };
        let alternative = parsed.subject_alternative_name().ok().flatten();
        let names = alternative.iter().flat_map(|names| &names.value.general_names);
        let addresses = names.filter_map(|name| match name {
            GeneralName::IPAddress(bytes) => {
                let ipv4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                ipv4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()
            }
            _ => None,
        });
        let certified = CertifiedKey::new(chain, key);
        certified.keys_match().map_err(|error| format!("certificate and key: {error}"))?;
        Ok(Identity {
            pem: text.to_owned(),
            user: parsed
                .subject()
                .iter_common_name()
                .next()
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            addresses: addresses.collect(),
            not_before: to_timestamp(parsed.validity().not_before.timestamp())?,
            not_after: to_timestamp(parsed.validity().not_after.timestamp())?,
            key: Arc::new(certified),
        })
    }

    /// Returns whether the certificate's common name is `user`.
    pub fn is_for(&self, user: &str) -> bool {
        self.user == user
    }

    /// Returns whether `address` is a subject alternative name.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address)
    }

    /// Returns whether `notAfter` has been reached.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.not_after <= now
    }

    /// Returns whether `notBefore` has been reached. It may not be if the issuer's clock was ahead.
    pub fn has_begun(&self, now: Timestamp) -> bool {
        self.not_before <= now
    }

    /// Returns the length of the validity period.
    pub(crate) fn lifetime(&self) -> std::time::Duration {
        self.not_after.duration_since(self.not_before).unsigned_abs()
    }

    /// Returns the time `percent` of the way through the validity period.
    pub fn compute_renewal_time(&self, percent: i64) -> Timestamp {
        let from = self.not_before.as_second();
        let to = self.not_after.as_second();
        Timestamp::from_second(from + (to - from) / 100 * percent).unwrap_or(self.not_after)
    }
}

/// Holds the current identity and supplies it to TLS clients and servers.
#[derive(Debug)]
pub struct IdentityResolver {
    label: &'static str,
    identity: watch::Sender<Option<Identity>>,
    /// Presented to TLS clients while `identity` is empty.
    fallback: Option<Identity>,
}

impl IdentityResolver {
    /// Creates an empty resolver. `label` identifies it in logs.
    pub fn new(label: &'static str) -> Self {
        IdentityResolver { label, identity: watch::Sender::default(), fallback: None }
    }

    /// Serves a self-signed certificate for `names` until one is issued.
    ///
    /// Kubernetes does not approve serving certificates automatically, and kube-apiserver does not
    /// verify them by default. Kubelets rely on the same.
    pub(crate) fn with_self_signed(self, names: Vec<String>) -> Result<Self, String> {
        let generated = rcgen::generate_simple_self_signed(names)
            .map_err(|error| format!("generate a self-signed certificate: {error}"))?;
        let fallback =
            Identity::parse(&(generated.cert.pem() + &generated.signing_key.serialize_pem()))?;
        Ok(IdentityResolver { fallback: Some(fallback), ..self })
    }

    /// Returns the current identity, if one has been issued.
    pub fn get(&self) -> Option<Identity> {
        self.identity.borrow().clone()
    }

    /// Sets the identity for new connections.
    pub fn set(&self, identity: Identity) {
        tracing::info!("{} {identity:?}", self.label);
        self.identity.send_replace(Some(identity));
    }

    /// Subscribes to identity changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Identity>> {
        self.identity.subscribe()
    }

    /// Waits until an identity is available.
    pub async fn wait_until_issued(&self) -> Identity {
        let mut receiver = self.subscribe();
        loop {
            if let Some(identity) = receiver.borrow_and_update().clone() {
                return identity;
            }
            if receiver.changed().await.is_err() {
                // The sender is `self`, so this is never reached.
                return std::future::pending().await;
            }
        }
    }
}

impl ResolvesClientCert for IdentityResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.identity.borrow().as_ref().map(|identity| Arc::clone(&identity.key))
    }

    fn has_certs(&self) -> bool {
        self.get().is_some()
    }
}

impl ResolvesServerCert for IdentityResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.get().or_else(|| self.fallback.clone()).map(|identity| identity.key)
    }
}
