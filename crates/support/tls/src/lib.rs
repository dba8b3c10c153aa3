//! TLS client configurations that trust the host's CAs, given ones or any server.

mod verifier;

use std::{fs, io, path::Path, sync::Arc};

use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

pub use verifier::{Verifier, parse_certificate};

/// Returns the cryptography of every TLS client and server that piecework configures.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, as SECURITY.md says")]
pub fn create_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Reads every certificate of a PEM bundle. Other sections, such as keys, are skipped.
///
/// # Errors
///
/// Fails with `InvalidData` if the file is malformed or has no certificate.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let invalid = |message| io::Error::new(io::ErrorKind::InvalidData, message);
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&fs::read(path)?)
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(format!("is not valid PEM: {error}")))?;
    if certificates.is_empty() {
        return Err(invalid("contains no PEM certificate".to_owned()));
    }
    Ok(certificates)
}

/// Reads the host's CA certificates from disk. Unreadable ones are logged and skipped.
pub fn load_host_certificates() -> Vec<CertificateDer<'static>> {
    let loaded = rustls_native_certs::load_native_certs();
    for error in &loaded.errors {
        tracing::warn!(%error, "failed to load some of the host's CA certificates");
    }
    loaded.certs
}

/// Returns a configuration that trusts the host's CAs. Blocks while it reads them.
///
/// # Errors
///
/// Fails if the crypto provider supports none of the default TLS versions.
pub fn load_host_config() -> Result<ClientConfig, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(load_host_certificates());
    Ok(ClientConfig::builder_with_provider(create_provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Returns a configuration that accepts any server, for HTTPS probes and for requests whose
/// response is verified separately. Never send credentials with it.
///
/// # Errors
///
/// See [`load_host_config`].
pub fn build_insecure_config() -> Result<ClientConfig, rustls::Error> {
    build_with_verifier(Arc::new(NoVerifier))
}

/// Returns a configuration with a [`Verifier`] that trusts only `trusted`.
///
/// # Errors
///
/// See [`load_host_config`].
pub fn build_config(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, rustls::Error> {
    build_with_verifier(Arc::new(Verifier::new(|| trusted)))
}

fn build_with_verifier(
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, rustls::Error> {
    Ok(ClientConfig::builder_with_provider(create_provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}

type SignatureResult = Result<HandshakeSignatureValid, rustls::Error>;

/// Accepts any server. Handshake signatures by an unauthenticated key prove nothing, and checking
/// them would reject certificates that webpki cannot parse, such as X.509 v1.
#[derive(Debug)]
pub struct NoVerifier;

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> SignatureResult {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> SignatureResult {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        create_provider()
            .signature_verification_algorithms
            .supported_schemes()
            .into_iter()
            .chain([SignatureScheme::ECDSA_NISTP521_SHA512])
            .collect()
    }
}
