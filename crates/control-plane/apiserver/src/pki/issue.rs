//! Builds and signs CA, server and client certificates in memory.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pkcs8::{
    PrivateKeyInfoRef,
    der::{Decode, Encode},
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use sec1::{EcParameters, EcPrivateKey};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Error, encode_pem, error::invalid};

/// Validity of the CA certificate in days. It is never renewed.
pub const CA_DAYS: i64 = 36_500;
/// Validity of server and client certificates, in days.
pub const LEAF_DAYS: i64 = 365;
/// A certificate with fewer days left is renewed.
pub const RENEWAL_DAYS: i64 = 30;
/// The CA's fixed `notBefore`, 2020-01-01. A CA dated by a clock that was ahead would be unusable
/// once the clock is corrected, and it cannot be renewed.
const CA_NOT_BEFORE: Timestamp = Timestamp::constant(1_577_836_800, 0);

/// Generates a CA and returns (certificate PEM, key PEM).
pub(super) fn generate_ca(name: &str, now: Timestamp) -> Result<(String, String), Error> {
    let key = generate_key()?;
    let mut params = CertificateParams::default();
    // A host without a battery-backed clock boots in 1970.
    set_validity(&mut params, CA_NOT_BEFORE, CA_NOT_BEFORE.max(now) + days(CA_DAYS));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    let certificate = params.self_signed(&key).map_err(invalid("CA certificate"))?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// Returns client certificate parameters with a placeholder subject, which the `subject` module
/// replaces.
pub(super) fn build_client_params(user: &str, now: Timestamp) -> Result<CertificateParams, Error> {
    if user.is_empty() {
        return Err(Error::Rejected("a client certificate needs a user name".into()));
    }
    let mut params = CertificateParams::default();
    set_leaf_validity(&mut params, now);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "client");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Returns server certificate parameters for the host names and addresses in `names`.
pub(super) fn build_server_params(
    names: &[String],
    now: Timestamp,
) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names.to_vec())
        .map_err(invalid(format!("server certificate for {}", names.join(", "))))?;
    set_leaf_validity(&mut params, now);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "piecework");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// Generates a key and signs a certificate for it. Returns (certificate PEM, key PEM).
pub(super) fn sign(
    params: &CertificateParams,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<(String, String), Error> {
    let key = generate_key()?;
    let certificate = params.signed_by(&key, issuer).map_err(invalid("certificate"))?;
    Ok((certificate.pem(), encode_sec1(&key).map_err(invalid("private key"))?))
}

/// Encodes a key as SEC1 PEM (RFC 5915), because Java clients assume that a PKCS #8 key is RSA.
fn encode_sec1(key: &KeyPair) -> pkcs8::Result<String> {
    let info = PrivateKeyInfoRef::try_from(key.serialized_der())?;
    let mut sec1 = EcPrivateKey::from_der(info.private_key.as_bytes())?;
    sec1.parameters = Some(EcParameters::NamedCurve(info.algorithm.parameters_oid()?));
    Ok(encode_pem("EC PRIVATE KEY", &sec1.to_der()?))
}

fn generate_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(invalid("private key"))
}

fn days(number: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * number)
}

/// Backdates the certificate by a day to tolerate clock skew.
fn set_leaf_validity(params: &mut CertificateParams, now: Timestamp) {
    set_validity(params, now + days(-1), now + days(LEAF_DAYS));
}

fn set_validity(params: &mut CertificateParams, not_before: Timestamp, not_after: Timestamp) {
    let date = |instant: Timestamp| {
        let day = instant.to_zoned(TimeZone::UTC).date();
        rcgen::date_time_ymd(
            i32::from(day.year()),
            day.month().unsigned_abs(),
            day.day().unsigned_abs(),
        )
    };
    params.not_before = date(not_before);
    params.not_after = date(not_after);
    params.use_authority_key_identifier_extension = true;
}

/// A certificate's validity period, as Unix timestamps in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValidityPeriod {
    not_before: i64,
    not_after: i64,
}

impl ValidityPeriod {
    pub(super) fn from_certificate(der: &[u8]) -> Result<Self, Error> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(invalid("certificate"))?;
        let validity = certificate.validity();
        Ok(ValidityPeriod {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        })
    }

    /// Returns whether fewer than `RENEWAL_DAYS` remain.
    pub(super) fn expires_soon(self, now: Timestamp) -> bool {
        self.not_after - now.as_second() < RENEWAL_DAYS * 24 * 3600
    }

    /// Returns whether the certificate expires soon, or is not yet valid because it was issued
    /// while the clock was ahead.
    pub(super) fn needs_renewal(self, now: Timestamp) -> bool {
        self.expires_soon(now) || now.as_second() < self.not_before
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rustls::{
        crypto::ring::sign::any_supported_type,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        sign::CertifiedKey,
    };

    use super::*;

    #[test]
    fn key_matches_certificate() {
        let (certificate, key) = generate_ca("ca", Timestamp::UNIX_EPOCH).unwrap();
        let issuer =
            Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(&key).unwrap()).unwrap();
        let (certificate, key) =
            sign(&build_client_params("me", Timestamp::UNIX_EPOCH).unwrap(), &issuer).unwrap();
        let der = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        assert!(matches!(der, PrivateKeyDer::Sec1(_)));
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
        CertifiedKey::new(chain, any_supported_type(&der).unwrap()).keys_match().unwrap();
    }

    #[test]
    fn ca_is_valid_regardless_of_clock_at_creation() {
        let now = CA_NOT_BEFORE + days(2500);
        for created_at in [Timestamp::UNIX_EPOCH, now, now + days(3000)] {
            let (certificate, _) = generate_ca("ca", created_at).unwrap();
            let period = ValidityPeriod::from_certificate(
                &CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap(),
            )
            .unwrap();
            assert!(!period.needs_renewal(now), "created at {created_at}");
        }
    }
}
