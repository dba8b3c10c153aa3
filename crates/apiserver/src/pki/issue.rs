//! What certificates say.
//!
//! In: names and the present instant. Out: certificate parameters, signed PEM. Never: a file; a key kept.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pkcs8::{
    PrivateKeyInfoRef,
    der::{Decode, Encode},
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256,
};
use sec1::{EcParameters, EcPrivateKey};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Error, error::invalid, pem};

/// Validity of the CA's certificate, in days; nothing renews it.
pub const CA_DAYS: i64 = 36_500;
/// Validity of server and client certificates, in days.
pub const LEAF_DAYS: i64 = 365;
/// A certificate with fewer days left is renewed.
pub const RENEWAL_DAYS: i64 = 30;
/// 2020-01-01. An authority that began with a clock that was ahead could not be used once the clock is right, and nobody can renew it.
const AUTHORITY_BEGINS: Timestamp = Timestamp::constant(1_577_836_800, 0);

/// A new CA: (certificate PEM, key PEM).
pub(super) fn authority(name: &str, now: Timestamp) -> Result<(String, String), Error> {
    let key = generate()?;
    let mut params = CertificateParams::default();
    // A machine without a battery begins in 1970.
    validity(&mut params, AUTHORITY_BEGINS, AUTHORITY_BEGINS.max(now) + days(CA_DAYS));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    let certificate = params.self_signed(&key).map_err(invalid("CA certificate"))?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// A client, whose names are filled in afterwards (`subject`).
pub(super) fn client(user: &str, now: Timestamp) -> Result<CertificateParams, Error> {
    if user.is_empty() {
        return Err(Error::Refused("a client certificate needs a user name".into()));
    }
    let mut params = CertificateParams::default();
    leaf_validity(&mut params, now);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "client");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// A server that answers under `names` (host names and addresses).
pub(super) fn server(names: &[String], now: Timestamp) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names.to_vec()).map_err(invalid(format!("server certificate for {}", names.join(", "))))?;
    leaf_validity(&mut params, now);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "piecework");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// Signs for a new key: (certificate PEM, key PEM).
pub(super) fn sign(params: &CertificateParams, issuer: &Issuer<'_, KeyPair>) -> Result<(String, String), Error> {
    let key = generate()?;
    let certificate = params.signed_by(&key, issuer).map_err(invalid("certificate"))?;
    Ok((certificate.pem(), encode_sec1(&key).map_err(invalid("private key"))?))
}

/// Encodes a key as SEC1 PEM (RFC 5915), because Java clients assume that a PKCS #8 key is RSA.
fn encode_sec1(key: &KeyPair) -> pkcs8::Result<String> {
    let info = PrivateKeyInfoRef::try_from(key.serialized_der())?;
    let mut sec1 = EcPrivateKey::from_der(info.private_key.as_bytes())?;
    sec1.parameters = Some(EcParameters::NamedCurve(info.algorithm.parameters_oid()?));
    Ok(pem("EC PRIVATE KEY", &sec1.to_der()?))
}

fn generate() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(invalid("private key"))
}

fn days(number: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * number)
}

/// From yesterday on, so that clocks may differ a little.
fn leaf_validity(params: &mut CertificateParams, now: Timestamp) {
    validity(params, now + days(-1), now + days(LEAF_DAYS));
}

fn validity(params: &mut CertificateParams, begin: Timestamp, end: Timestamp) {
    let date = |instant: Timestamp| {
        let day = instant.to_zoned(TimeZone::UTC).date();
        rcgen::date_time_ymd(i32::from(day.year()), day.month().unsigned_abs(), day.day().unsigned_abs())
    };
    params.not_before = date(begin);
    params.not_after = date(end);
    params.use_authority_key_identifier_extension = true;
}

/// From when until when a certificate is good, in seconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    begin: i64,
    end: i64,
}

impl Period {
    pub(super) fn of(der: &[u8]) -> Result<Self, Error> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(invalid("certificate"))?;
        let validity = certificate.validity();
        Ok(Period { begin: validity.not_before.timestamp(), end: validity.not_after.timestamp() })
    }

    /// Whether fewer than `RENEWAL_DAYS` are left.
    pub(super) fn ends_soon(self, now: Timestamp) -> bool {
        self.end - now.as_second() < RENEWAL_DAYS * 24 * 3600
    }

    /// Whether the certificate is to be issued again: also when it has not begun, as the clock was ahead then.
    pub(super) fn is_due(self, now: Timestamp) -> bool {
        self.ends_soon(now) || now.as_second() < self.begin
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use rustls::{
        crypto::ring::sign::any_supported_type,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        sign::CertifiedKey,
    };

    #[test]
    fn keys_are_of_their_certificates() {
        let (certificate, key) = authority("ca", Timestamp::UNIX_EPOCH).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(&key).unwrap()).unwrap();
        let (certificate, key) = sign(&client("me", Timestamp::UNIX_EPOCH).unwrap(), &issuer).unwrap();
        let der = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        assert!(matches!(der, PrivateKeyDer::Sec1(_)));
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
        CertifiedKey::new(chain, any_supported_type(&der).unwrap()).keys_match().unwrap();
    }

    #[test]
    fn an_authority_is_good_whatever_the_clock_said_when_it_was_made() {
        let right = AUTHORITY_BEGINS + days(2500);
        for made in [Timestamp::UNIX_EPOCH, right, right + days(3000)] {
            let (certificate, _) = authority("ca", made).unwrap();
            let period = Period::of(&CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()).unwrap();
            assert!(!period.is_due(right), "made at {made}");
        }
    }
}
