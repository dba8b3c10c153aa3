//! A certificate in use, for either end of TLS: each handshake looks at the clock, and gets a new one when the old one is about to end.
//!
//! In: how one is issued, the time of a handshake. Out: the certificate of that time. Open connections go on. Never: a file; a handshake
//! that waits for a disk.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use jiff::Timestamp;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::{Error, certificate_der, error::invalid, issue::Period, key_der, tls};
use crate::clock;

/// A certificate with its key, ready for use.
pub(super) struct Issued {
    key: Arc<CertifiedKey>,
    period: Period,
}

impl Issued {
    /// From PEM.
    pub(super) fn parse((certificate, key): &(String, String)) -> Result<Self, Error> {
        let der = certificate_der(certificate)?;
        let period = Period::of(&der)?;
        let key = CertifiedKey::from_der(vec![der], key_der(key)?, &tls::provider()).map_err(invalid("certificate and key"))?;
        Ok(Issued { key: Arc::new(key), period })
    }

    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.period.is_due(now)
    }
}

/// Answers with certificate and key as PEM.
type Sign = dyn Fn(Timestamp) -> Result<(String, String), Error> + Send + Sync;

/// The certificate of the moment.
pub(super) struct Renewed {
    current: Mutex<Issued>,
    sign: Box<Sign>,
}

impl Renewed {
    pub(super) fn new(first: Issued, sign: impl Fn(Timestamp) -> Result<(String, String), Error> + Send + Sync + 'static) -> Self {
        Renewed { current: Mutex::new(first), sign: Box::new(sign) }
    }

    /// For a handshake at that time.
    pub(super) fn at(&self, now: Timestamp) -> Arc<CertifiedKey> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.is_due(now) {
            match (self.sign)(now).and_then(|texts| Issued::parse(&texts)) {
                Ok(next) => *current = next,
                // The old one may still do.
                Err(error) => tracing::error!(%error, "a certificate was not renewed"),
            }
        }
        current.key.clone()
    }
}

impl fmt::Debug for Renewed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Renewed").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Renewed {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.at(clock::now()))
    }
}

impl ResolvesClientCert for Renewed {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.at(clock::now()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
