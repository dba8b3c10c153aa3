//! Builds the TLS configuration of a kubeconfig. Unlike kube's, it accepts a client certificate of
//! X.509 version 1, and a server's own certificate as its authority.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use kube::config::AuthInfo;
use piecework_client::untyped::describe_request_error;
use piecework_tls::{NoVerifier, Verifier, create_provider, parse_certificate};
use rustls::{
    ClientConfig,
    client::danger::ServerCertVerifier,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use secrecy::ExposeSecret;
use tower::BoxError;

/// What ring can sign with.
const SUPPORTED_KEYS: &str = "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";

/// Returns a configuration that verifies the server of `config`, and presents `certificate`.
pub fn build_config(
    config: &kube::Config,
    certificate: Option<Arc<CertifiedKey>>,
) -> anyhow::Result<ClientConfig> {
    let verifier: Arc<dyn ServerCertVerifier> = match config.root_cert.clone() {
        _ if config.accept_invalid_certs => Arc::new(NoVerifier),
        Some(trusted) => Arc::new(Verifier::new(|| trusted.into_iter().map(Into::into).collect())),
        None => Arc::new(Verifier::new(piecework_tls::load_host_certificates)),
    };
    let builder = ClientConfig::builder_with_provider(create_provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match certificate {
        Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
        None => builder.with_no_client_auth(),
    })
}

/// Reads the client certificate that the kubeconfig contains or names, if there is one.
pub fn load_certificate(user: &AuthInfo) -> anyhow::Result<Option<Arc<CertifiedKey>>> {
    let key = user.client_key_data.as_ref().map(|key| key.expose_secret());
    let chain = user.client_certificate_data.as_deref();
    parse_identity(
        read_field("client-certificate", chain, user.client_certificate.as_deref())?,
        read_field("client-key", key, user.client_key.as_deref())?,
    )
}

fn read_field(
    name: &str,
    data: Option<&str>,
    path: Option<&str>,
) -> anyhow::Result<Option<Vec<u8>>> {
    if let Some(data) = data.filter(|data| !data.is_empty()) {
        let decoded = BASE64_STANDARD.decode(String::from_iter(data.split_whitespace()));
        return decoded.map(Some).with_context(|| format!("{name}-data is not valid Base64"));
    }
    let read =
        |path: &str| std::fs::read(path).with_context(|| format!("cannot read the {name} {path}"));
    path.filter(|path| !path.is_empty()).map(read).transpose()
}

/// Parses a certificate chain and its key from PEM. Only the server judges the certificate.
pub fn parse_identity(
    chain: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
) -> anyhow::Result<Option<Arc<CertifiedKey>>> {
    let (chain, key) = match (chain, key) {
        (Some(chain), Some(key)) => (chain, key),
        (None, None) => return Ok(None),
        _ => bail!("a client certificate and its key are needed together"),
    };
    let chain = Vec::from_iter(CertificateDer::pem_slice_iter(&chain).map_while(Result::ok));
    let certified = (chain.first().and_then(|der| parse_certificate(der)))
        .map(|leaf| leaf.public_key().raw.to_vec())
        .context("the client certificate is not X.509 in PEM")?;
    let key = (PrivateKeyDer::from_pem_slice(&key).ok())
        .context("the client key is not an unencrypted key in PEM")?;
    let key = create_provider().key_provider.load_private_key(key).ok().with_context(|| {
        format!("the client key's type is unsupported; get a certificate for {SUPPORTED_KEYS}")
    })?;
    ensure!(
        key.public_key().is_none_or(|public| public.as_ref() == certified.as_slice()),
        "the client key does not belong to the client certificate"
    );
    Ok(Some(Arc::new(CertifiedKey::new(chain, key))))
}

/// Adds the likely cause to the errors that a server with a P-521 key leads to.
pub fn explain_handshake_error(error: BoxError) -> BoxError {
    let error = kube::Error::Service(error);
    // The rustls error is boxed by several layers, so only its text can be examined.
    let text = describe_request_error(&error);
    if !["HandshakeFailure", "UnsupportedSignatureAlgorithm"].iter().any(|name| text.contains(name))
    {
        return error.into();
    }
    format!("{text}; the keys of the server and its CA must be {SUPPORTED_KEYS}").into()
}
