//! Certificates for keys of others: what a CertificateSigningRequest asked for and somebody approved.
//!
//! In: a parsed request, usages, a validity. Out: a certificate with the request's subject, alternative names and key. Never: an
//! authority's certificate; a usage that was not asked for; a private key.

use std::time::Duration;

use jiff::Timestamp;
use piecework_api::certificates::Request;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType, SubjectPublicKeyInfo,
};

use super::{Error, Pki, certificate_der, error::invalid, pem, subject};
use crate::{clock, identity::NODES_GROUP};

/// How far back a certificate begins, so that clocks may differ a little (upstream's).
const BACKDATE_SECONDS: i64 = 300;
/// The same for a node's usual ones: a clock that is set back by hours would cut it off.
const NODE_BACKDATE_SECONDS: i64 = 24 * 3600;
/// Longest and usual validity of what the API issues, in seconds: a year (upstream's).
pub const ISSUED_SECONDS: i64 = 365 * 24 * 3600;

impl Pki {
    /// The certificate (PEM) for a request that was approved. `seconds`: as asked for; a year is the most.
    ///
    /// # Errors
    /// What of the request cannot be put into a certificate.
    pub fn sign_request(&self, request: &Request, usages: &[String], seconds: Option<i64>) -> Result<String, Error> {
        let params = parameters(request, usages, seconds, clock::now())?;
        let key = SubjectPublicKeyInfo::from_der(&request.public_key).map_err(invalid("public key"))?;
        let signed = params.signed_by(&key, &self.issuer()?).map_err(invalid("certificate"))?;
        let authority = KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        let named = subject::replace_with(&certificate_der(&signed.pem())?, &request.subject, &authority)?;
        Ok(pem("CERTIFICATE", &named))
    }
}

fn parameters(request: &Request, usages: &[String], seconds: Option<i64>, now: Timestamp) -> Result<CertificateParams, Error> {
    if request.names.other {
        return Err(Error::Refused("alternative names other than DNS names and IP addresses are not issued".into()));
    }
    let mut params = CertificateParams::default();
    let instant = |second: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(second.max(0).unsigned_abs());
    // Not one of a few hours: renewals go by the share of its time that is over.
    let of_node = seconds.is_none() && request.names.groups.iter().any(|group| group == NODES_GROUP);
    params.not_before = instant(now.as_second() - if of_node { NODE_BACKDATE_SECONDS } else { BACKDATE_SECONDS });
    params.not_after = instant(now.as_second() + seconds.unwrap_or(ISSUED_SECONDS).min(ISSUED_SECONDS));
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "requested");
    for name in &request.names.dns {
        let name = name.clone().try_into().map_err(invalid(format!("DNS name {name:?}")))?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params.subject_alt_names.extend(request.names.addresses.iter().map(|address| SanType::IpAddress(*address)));
    for usage in usages {
        match usage.as_str() {
            "signing" | "digital signature" => add(&mut params.key_usages, KeyUsagePurpose::DigitalSignature),
            "content commitment" => add(&mut params.key_usages, KeyUsagePurpose::ContentCommitment),
            "key encipherment" => add(&mut params.key_usages, KeyUsagePurpose::KeyEncipherment),
            "key agreement" => add(&mut params.key_usages, KeyUsagePurpose::KeyAgreement),
            "data encipherment" => add(&mut params.key_usages, KeyUsagePurpose::DataEncipherment),
            "server auth" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::ServerAuth),
            "client auth" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::ClientAuth),
            "code signing" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::CodeSigning),
            "email protection" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::EmailProtection),
            "timestamping" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::TimeStamping),
            "ocsp signing" => add(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::OcspSigning),
            other => return Err(Error::Refused(format!("the usage {other:?} is not issued"))),
        }
    }
    Ok(params)
}

fn add<T: PartialEq>(list: &mut Vec<T>, usage: T) {
    if !list.contains(&usage) {
        list.push(usage);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;
    use crate::authn;

    #[test]
    fn what_is_signed_is_what_was_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(dir.path()).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut wanted = CertificateParams::new(vec!["n1".into(), "10.0.0.7".into()]).unwrap();
        wanted.distinguished_name = DistinguishedName::new();
        wanted.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        wanted.distinguished_name.push(DnType::CommonName, "system:node:n1");
        let request = Request::parse(&wanted.serialize_request(&key).unwrap().pem().unwrap()).unwrap();
        let usages = ["digital signature".to_owned(), "server auth".to_owned()];
        let text = pki.sign_request(&request, &usages, Some(3600)).unwrap();
        let der = certificate_der(&text).unwrap();
        let identity = authn::from_certificate(&der).unwrap();
        assert_eq!((identity.user.as_str(), identity.groups.as_slice()), ("system:node:n1", &["system:nodes".to_owned()][..]));
        let (_, parsed) = X509Certificate::from_der(&der).unwrap();
        assert_eq!(parsed.public_key().raw, request.public_key);
        assert_eq!(parsed.validity().not_after.timestamp() - parsed.validity().not_before.timestamp(), 3900);
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names.len(), 2);
        let extended = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(extended.server_auth && !extended.client_auth && !parsed.is_ca());
        let authority = certificate_der(&pki.ca_pem).unwrap();
        let (_, authority) = X509Certificate::from_der(&authority).unwrap();
        parsed.verify_signature(Some(authority.public_key())).unwrap();
        let now = clock::now();
        assert_eq!(now.as_second() - parameters(&request, &usages, None, now).unwrap().not_before.unix_timestamp(), 24 * 3600);
        assert!(pki.sign_request(&request, &["cert sign".to_owned()], None).is_err());
    }
}
