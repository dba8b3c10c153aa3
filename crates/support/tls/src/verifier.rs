//! Verifies the certificates of servers that people set up themselves.
//!
//! Certificates are verified by webpki. Two common kinds that webpki rejects, and containerd and
//! libpq accept, are verified here: a certificate that is itself in the trust store, and one that a
//! trusted CA issued with `CA:TRUE`. `openssl req -x509` produces both by default.

use std::sync::LazyLock;

use rustls::{
    CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{certificate::X509Certificate, x509::X509Version};

use crate::SignatureResult;

/// Parses a certificate, or returns `None` if it is malformed.
pub fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// webpki lets every trust anchor sign, but a trusted server certificate vouches only for itself.
fn can_issue(certificate: &X509Certificate<'_>) -> bool {
    certificate.is_ca() || certificate.version() == X509Version::V1
}

fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    match certificate.validity() {
        validity if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        validity if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

type Certificates = Vec<CertificateDer<'static>>;

/// Accepts a server whose certificate has its name, and is trusted or leads to a trusted one.
#[derive(Debug)]
pub struct Verifier {
    trusted: LazyLock<Certificates, Box<dyn FnOnce() -> Certificates + Send>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Calls `load_trusted` at the first handshake, so a client that never uses TLS reads nothing.
    pub fn new(load_trusted: impl FnOnce() -> Certificates + Send + 'static) -> Self {
        Self {
            trusted: LazyLock::new(Box::new(load_trusted)),
            algorithms: crate::create_provider().signature_verification_algorithms,
        }
    }

    /// CAs with name constraints do not count, because only webpki evaluates those.
    fn is_issued_by(&self, leaf: &X509Certificate<'_>, ca: &X509Certificate<'_>) -> bool {
        let key = &ca.public_key().subject_public_key.data;
        let signature = &leaf.signature_value.data;
        ca.subject().as_raw() == leaf.issuer().as_raw()
            && matches!(ca.name_constraints(), Ok(None))
            && self.algorithms.all.iter().any(|algorithm| {
                algorithm.verify_signature(key, leaf.tbs_certificate.as_ref(), signature).is_ok()
            })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut issuers = self
            .trusted
            .iter()
            .filter_map(|der| Some((der, parse_certificate(der)?)))
            .filter(|(_, ca)| can_issue(ca) && check_validity(ca, now).is_ok());
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let leaf = parse_certificate(end_entity).ok_or(CertificateError::BadEncoding)?;
        let is_pinned = self.trusted.iter().any(|der| der.as_ref() == end_entity.as_ref());
        if is_pinned || leaf.is_ca() {
            if !is_pinned && !issuers.any(|(_, ca)| self.is_issued_by(&leaf, &ca)) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            check_validity(&leaf, now)?;
            let usage = leaf.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
            if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
                return Err(CertificateError::InvalidPurpose.into());
            }
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(issuers.map(|(der, _)| der.clone()));
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        verify_server_name(&parsed, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> SignatureResult {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
