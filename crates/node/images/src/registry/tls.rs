//! TLS client configuration for registries.
//!
//! Certificates are verified by webpki. Two common kinds that webpki rejects and containerd
//! accepts are verified here: a certificate that is itself in the trust store, and one that a
//! trusted CA issued with `CA:TRUE`. `openssl req -x509` produces both by default.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::CertifiedKey,
};
use x509_parser::{certificate::X509Certificate, x509::X509Version};

use crate::Error;

/// The distribution's CA bundle on Debian, Red Hat and SUSE systems.
const SYSTEM_BUNDLES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
];

/// The TLS settings of one registry endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// PEM bundles that are trusted in addition to the host's CAs.
    pub ca_files: Vec<PathBuf>,
    /// PEM files of client certificate chains and their keys.
    pub client_files: Vec<(PathBuf, PathBuf)>,
    /// Accept any server certificate.
    pub skip_verify: bool,
}

impl TlsSettings {
    /// Reads the files and builds a client configuration.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or lacks the expected certificate or key.
    pub fn load(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(crypto::ring::default_provider());
        let configured = self
            .ca_files
            .iter()
            .map(|path| read_certificates(path))
            .collect::<Result<Vec<_>, _>>()?
            .concat();
        let identities = self
            .client_files
            .iter()
            .map(|(chain, key)| read_identity(chain, key, &provider))
            .collect::<Result<_, _>>()?;
        let verifier: Arc<dyn ServerCertVerifier> = if self.skip_verify {
            Arc::new(piecework_tls::NoVerifier)
        } else {
            Arc::new(RegistryCertVerifier {
                configured,
                trusted: OnceLock::new(),
                algorithms: provider.signature_verification_algorithms,
            })
        };
        Ok(ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::Invalid(format!("cannot configure TLS: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(ClientIdentities(identities))))
    }
}

/// Reads every certificate of a PEM bundle. Other sections, such as keys, are skipped.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = std::fs::read(path)
        .map_err(|error| Error::io(format!("read {}", path.display()), error))?;
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<_, _>>()
        .map_err(|error| Error::Invalid(format!("{} is not valid PEM: {error}", path.display())))?;
    if certificates.is_empty() {
        return Err(Error::Invalid(format!("{} contains no PEM certificate", path.display())));
    }
    Ok(certificates)
}

fn read_identity(
    chain: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, Error> {
    let invalid = |error: &dyn std::error::Error| {
        Error::Invalid(format!("cannot load a private key from {}: {error}", key.display()))
    };
    let der = PrivateKeyDer::from_pem_file(key).map_err(|error| invalid(&error))?;
    let signer = provider.key_provider.load_private_key(der).map_err(|error| invalid(&error))?;
    // `CertifiedKey::from_der` rejects the X.509 v1 certificates of `openssl x509 -req`.
    Ok(Arc::new(CertifiedKey::new(read_certificates(chain)?, signer)))
}

fn load_host_certificates() -> Vec<CertificateDer<'static>> {
    let mut certificates = piecework_tls::load_host_certificates();
    // As in Go and OpenSSL, it takes both variables to replace the distribution's CAs.
    if std::env::var_os("SSL_CERT_FILE").is_some() != std::env::var_os("SSL_CERT_DIR").is_some() {
        certificates.extend(
            SYSTEM_BUNDLES
                .iter()
                .find_map(|path| read_certificates(Path::new(path)).ok())
                .unwrap_or_default(),
        );
    }
    certificates
}

fn parse_certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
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

#[derive(Debug)]
struct RegistryCertVerifier {
    configured: Vec<CertificateDer<'static>>,
    /// `configured` and the host's certificates. Loaded on demand: plain HTTP needs none.
    trusted: OnceLock<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl RegistryCertVerifier {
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

impl ServerCertVerifier for RegistryCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let trusted = self
            .trusted
            .get_or_init(|| [self.configured.clone(), load_host_certificates()].concat());
        let mut issuers = trusted
            .iter()
            .filter_map(|der| Some((der, parse_certificate(der)?)))
            .filter(|(_, ca)| can_issue(ca) && check_validity(ca, now).is_ok());
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let leaf = parse_certificate(end_entity).ok_or(CertificateError::BadEncoding)?;
        let is_pinned = trusted.iter().any(|der| der.as_ref() == end_entity.as_ref());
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

type SignatureResult = Result<HandshakeSignatureValid, rustls::Error>;

/// Presents the first client certificate from a CA that the server accepts.
#[derive(Debug)]
struct ClientIdentities(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for ClientIdentities {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let is_accepted = |der: &CertificateDer<'_>| {
            parse_certificate(der)
                .is_some_and(|certificate| issuers.contains(&certificate.issuer().as_raw()))
        };
        let mut usable =
            self.0.iter().filter(|identity| identity.key.choose_scheme(schemes).is_some());
        usable.find(|identity| issuers.is_empty() || identity.cert.iter().any(is_accepted)).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
