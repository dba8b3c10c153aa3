//! PEM bundles of CA certificates.

use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::parse_x509_certificate;

use super::{Error, encode_pem, error::invalid};

/// Returns every certificate of `bundle`, skipping PEM blocks of other types.
pub(super) fn parse(bundle: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(bundle.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(invalid("CA bundle"))
}

/// Re-encodes `bundle` with the certificate of `key_pem` first.
///
/// Everything but certificates is dropped, because the result is published to anonymous clients.
pub(super) fn normalize(bundle: &str, key_pem: &str) -> Result<String, Error> {
    let key = KeyPair::from_pem(key_pem).map_err(invalid("the CA's private key"))?;
    let mut certificates = parse(bundle)?;
    let signer = certificates.iter().position(|der| {
        parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
            *certificate.public_key().subject_public_key.data == *key.public_key_raw()
        })
    });
    certificates
        .swap(0, signer.ok_or("no certificate matches ca.key").map_err(invalid("CA bundle"))?);
    Ok(certificates.iter().map(|der| encode_pem("CERTIFICATE", der)).collect())
}
