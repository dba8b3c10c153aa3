//! Builds rustls configurations. They use the ring provider explicitly rather than the process-wide
//! default.

use std::sync::Arc;

use piecework_tls::create_provider;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::ResolvesClientCert,
    pki_types::CertificateDer,
    server::{ResolvesServerCert, WebPkiClientVerifier},
};

use super::{Error, error::invalid};

fn build_root_store(cas: Vec<CertificateDer<'static>>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for ca in cas {
        roots.add(ca).map_err(invalid("CA certificate"))?;
    }
    Ok(roots)
}

/// Whether a server requires a client certificate. One that is presented is always verified.
#[derive(PartialEq)]
pub(super) enum ClientAuth {
    Optional,
    Required,
}

pub(super) fn build_server_config(
    cas: Vec<CertificateDer<'static>>,
    certificates: Arc<dyn ResolvesServerCert>,
    client_auth: ClientAuth,
) -> Result<ServerConfig, Error> {
    let builder = WebPkiClientVerifier::builder_with_provider(
        Arc::new(build_root_store(cas)?),
        create_provider(),
    );
    let builder =
        if client_auth == ClientAuth::Required { builder } else { builder.allow_unauthenticated() };
    let verifier = builder.build().map_err(invalid("client verification"))?;
    let mut config = ServerConfig::builder_with_provider(create_provider())
        .with_safe_default_protocol_versions()
        .map_err(invalid("TLS"))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

pub(super) fn build_client_config(
    ca: CertificateDer<'static>,
    certificates: Arc<dyn ResolvesClientCert>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(create_provider())
        .with_safe_default_protocol_versions()
        .map_err(invalid("TLS"))?;
    Ok(builder
        .with_root_certificates(build_root_store(vec![ca])?)
        .with_client_cert_resolver(certificates))
}
