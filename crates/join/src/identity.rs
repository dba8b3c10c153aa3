//! Certificates with their keys, and the one in use at the moment.
//!
//! In: PEM texts. Out: what TLS needs, for new connections from then on. Never: a key in a log.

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
    /// Both, as they are written to disk.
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
    /// `text`: the certificate, what signed it if need be, the key.
    ///
    /// # Errors
    /// What is missing or cannot be understood.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let chain: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|error| format!("certificate: {error}"))?;
        let first = chain.first().ok_or("there is no certificate")?.clone();
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| format!("private key: {error}"))?;
        let key = any_supported_type(&key).map_err(|error| format!("private key: {error}"))?;
        let (_, parsed) = X509Certificate::from_der(&first).map_err(|error| format!("certificate: {error}"))?;
        let instant = |seconds| Timestamp::from_second(seconds).map_err(|error| format!("certificate: {error}"));
        let alternative = parsed.subject_alternative_name().ok().flatten();
        let names = alternative.iter().flat_map(|names| &names.value.general_names);
        let addresses = names.filter_map(|name| match name {
            GeneralName::IPAddress(bytes) => {
                let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()
            }
            _ => None,
        });
        let certified = CertifiedKey::new(chain, key);
        certified.keys_match().map_err(|error| format!("certificate and key: {error}"))?;
        Ok(Identity {
            pem: text.to_owned(),
            user: parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned(),
            addresses: addresses.collect(),
            not_before: instant(parsed.validity().not_before.timestamp())?,
            not_after: instant(parsed.validity().not_after.timestamp())?,
            key: Arc::new(certified),
        })
    }

    /// The certificate's user.
    pub fn is_for(&self, user: &str) -> bool {
        self.user == user
    }

    /// Whether clients that connect to `address` take it.
    pub fn names(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address)
    }

    pub fn expired(&self, now: Timestamp) -> bool {
        self.not_after <= now
    }

    /// Not yet if it was issued by a clock that was ahead.
    pub fn has_begun(&self, now: Timestamp) -> bool {
        self.not_before <= now
    }

    /// When it is to be renewed, `percent` of the way through its time.
    pub fn renew_at(&self, percent: i64) -> Timestamp {
        let (from, to) = (self.not_before.as_second(), self.not_after.as_second());
        Timestamp::from_second(from + (to - from) / 100 * percent).unwrap_or(self.not_after)
    }
}

/// The identity in use, if there is one yet. For either end of TLS.
#[derive(Debug)]
pub struct Current {
    what: &'static str,
    identity: watch::Sender<Option<Identity>>,
    /// Presented to TLS clients while `identity` is empty.
    fallback: Option<Identity>,
}

impl Current {
    pub fn new(what: &'static str) -> Self {
        Current { what, identity: watch::Sender::default(), fallback: None }
    }

    /// Serves a self-signed certificate for `names` until one is issued.
    ///
    /// Kubernetes does not approve serving certificates automatically, and kube-apiserver does not
    /// verify them by default. Kubelets rely on the same.
    pub(crate) fn with_self_signed(self, names: Vec<String>) -> Result<Self, String> {
        let generated =
            rcgen::generate_simple_self_signed(names).map_err(|error| format!("generate a self-signed certificate: {error}"))?;
        let fallback = Identity::parse(&(generated.cert.pem() + &generated.signing_key.serialize_pem()))?;
        Ok(Current { fallback: Some(fallback), ..self })
    }

    pub fn get(&self) -> Option<Identity> {
        self.identity.borrow().clone()
    }

    /// For connections made from now on.
    pub fn set(&self, identity: Identity) {
        tracing::info!("{} {identity:?}", self.what);
        self.identity.send_replace(Some(identity));
    }

    /// Tells of each identity that takes the place of another.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Identity>> {
        self.identity.subscribe()
    }

    /// Comes back when there is one.
    pub async fn issued(&self) -> Identity {
        let mut watched = self.subscribe();
        loop {
            if let Some(identity) = watched.borrow_and_update().clone() {
                return identity;
            }
            if watched.changed().await.is_err() {
                // The sender is `self`, so this is never reached.
                return std::future::pending().await;
            }
        }
    }
}

impl ResolvesClientCert for Current {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.get().map(|identity| identity.key)
    }

    fn has_certs(&self) -> bool {
        self.get().is_some()
    }
}

impl ResolvesServerCert for Current {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.get().or_else(|| self.fallback.clone()).map(|identity| identity.key)
    }
}
