//! TLS client configuration for registries.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use piecework_tls::{Verifier, parse_certificate};
use rustls::{
    ClientConfig, SignatureScheme,
    client::{ResolvesClientCert, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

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
        let provider = piecework_tls::create_provider();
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
            Arc::new(Verifier::new(move || [configured, load_host_certificates()].concat()))
        };
        Ok(ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::Invalid(format!("cannot configure TLS: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(ClientIdentities(identities))))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    piecework_tls::read_certificates(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => Error::Invalid(format!("{} {error}", path.display())),
        _ => Error::io(format!("read {}", path.display()), error),
    })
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
