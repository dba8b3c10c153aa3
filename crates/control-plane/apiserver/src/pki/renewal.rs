//! A rustls certificate resolver, for servers and clients, that renews its certificate on demand.
//!
//! Each handshake checks the clock. Renewal happens in memory, so handshakes never wait for the
//! disk, and open connections are unaffected.

use std::{fmt, sync::Arc};

use jiff::Timestamp;
use parking_lot::Mutex;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use super::{Error, error::invalid, issue::ValidityPeriod, parse_certificate_pem, parse_key_pem};
use crate::clock;

/// A certificate with its key, ready for use.
pub(super) struct IssuedCertificate {
    key: Arc<CertifiedKey>,
    period: ValidityPeriod,
}

impl IssuedCertificate {
    /// Parses a PEM certificate and key.
    pub(super) fn parse((certificate, key): &(String, String)) -> Result<Self, Error> {
        let der = parse_certificate_pem(certificate)?;
        let period = ValidityPeriod::from_certificate(&der)?;
        let key = CertifiedKey::from_der(
            vec![der],
            parse_key_pem(key)?,
            &piecework_tls::create_provider(),
        )
        .map_err(invalid("certificate and key"))?;
        Ok(IssuedCertificate { key: Arc::new(key), period })
    }

    pub(super) fn needs_renewal(&self, now: Timestamp) -> bool {
        self.period.needs_renewal(now)
    }
}

/// Issues a certificate and returns it and its key as PEM.
type SignFn = dyn Fn(Timestamp) -> Result<(String, String), Error> + Send + Sync;

/// Holds the current certificate and reissues it before it expires.
pub(super) struct RenewingCertificate {
    current: Mutex<IssuedCertificate>,
    sign: Box<SignFn>,
}

impl RenewingCertificate {
    pub(super) fn new(
        initial: IssuedCertificate,
        sign: impl Fn(Timestamp) -> Result<(String, String), Error> + Send + Sync + 'static,
    ) -> Self {
        RenewingCertificate { current: Mutex::new(initial), sign: Box::new(sign) }
    }

    /// Returns the certificate for a handshake at `now`, renewing it if necessary.
    pub(super) fn get_or_renew(&self, now: Timestamp) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        if current.needs_renewal(now) {
            match (self.sign)(now).and_then(|pems| IssuedCertificate::parse(&pems)) {
                Ok(next) => *current = next,
                // Keep the old certificate, which may still be valid.
                Err(error) => tracing::error!(%error, "failed to renew a certificate"),
            }
        }
        current.key.clone()
    }
}

impl fmt::Debug for RenewingCertificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RenewingCertificate").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for RenewingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.get_or_renew(clock::now()))
    }
}

impl ResolvesClientCert for RenewingCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get_or_renew(clock::now()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
