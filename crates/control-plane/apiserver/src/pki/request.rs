//! Signs approved CertificateSigningRequests.
//!
//! The certificate has the request's subject, alternative names, key and usages. It is never a CA
//! certificate.

use std::time::Duration;

use jiff::Timestamp;
use piecework_api::certificates::Request;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType, SubjectPublicKeyInfo,
};

use super::{Error, Pki, encode_pem, error::invalid, parse_certificate_pem, subject};
use crate::{clock, identity::NODES_GROUP};

/// Seconds by which certificates are backdated to tolerate clock skew, as upstream.
const BACKDATE_SECONDS: i64 = 300;
/// The backdating of node certificates with the default lifetime, so that setting the clock back by
/// hours does not lock a node out.
const NODE_BACKDATE_SECONDS: i64 = 24 * 3600;
/// Default and maximum lifetime of certificates issued through the API, in seconds: one year, as
/// upstream.
pub const MAX_CERTIFICATE_SECONDS: i64 = 365 * 24 * 3600;

impl Pki {
    /// Signs an approved request and returns the certificate as PEM. `seconds` is the requested
    /// lifetime, capped at one year.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Rejected`] for an unsupported usage or type of alternative name, and
    /// [`Error::Invalid`] for a malformed key or name.
    pub fn sign_request(
        &self,
        request: &Request,
        usages: &[String],
        seconds: Option<i64>,
    ) -> Result<String, Error> {
        let params = build_params(request, usages, seconds, clock::now())?;
        let key =
            SubjectPublicKeyInfo::from_der(&request.public_key).map_err(invalid("public key"))?;
        let signed =
            params.signed_by(&key, &self.load_issuer()?).map_err(invalid("certificate"))?;
        let ca_key =
            KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        let der = subject::replace_with(
            &parse_certificate_pem(&signed.pem())?,
            &request.subject,
            &ca_key,
        )?;
        Ok(encode_pem("CERTIFICATE", &der))
    }
}

fn build_params(
    request: &Request,
    usages: &[String],
    seconds: Option<i64>,
    now: Timestamp,
) -> Result<CertificateParams, Error> {
    if request.names.has_other_sans {
        return Err(Error::Rejected(
            "alternative names other than DNS names and IP addresses are not supported".into(),
        ));
    }
    let mut params = CertificateParams::default();
    let instant = |second: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(second.max(0).unsigned_abs())
    };
    // Certificates with an explicit lifetime may be short, and renewal is based on the elapsed
    // fraction, so they get little backdating.
    let is_default_node_cert =
        seconds.is_none() && request.names.groups.iter().any(|group| group == NODES_GROUP);
    params.not_before = instant(
        now.as_second()
            - if is_default_node_cert { NODE_BACKDATE_SECONDS } else { BACKDATE_SECONDS },
    );
    params.not_after = instant(
        now.as_second() + seconds.unwrap_or(MAX_CERTIFICATE_SECONDS).min(MAX_CERTIFICATE_SECONDS),
    );
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "requested");
    for name in &request.names.dns {
        let name = name.clone().try_into().map_err(invalid(format!("DNS name {name:?}")))?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params
        .subject_alt_names
        .extend(request.names.addresses.iter().map(|address| SanType::IpAddress(*address)));
    for usage in usages {
        match usage.as_str() {
            "signing" | "digital signature" => {
                push_unique(&mut params.key_usages, KeyUsagePurpose::DigitalSignature)
            }
            "content commitment" => {
                push_unique(&mut params.key_usages, KeyUsagePurpose::ContentCommitment)
            }
            "key encipherment" => {
                push_unique(&mut params.key_usages, KeyUsagePurpose::KeyEncipherment)
            }
            "key agreement" => push_unique(&mut params.key_usages, KeyUsagePurpose::KeyAgreement),
            "data encipherment" => {
                push_unique(&mut params.key_usages, KeyUsagePurpose::DataEncipherment)
            }
            "server auth" => {
                push_unique(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::ServerAuth)
            }
            "client auth" => {
                push_unique(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::ClientAuth)
            }
            "code signing" => {
                push_unique(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::CodeSigning)
            }
            "email protection" => push_unique(
                &mut params.extended_key_usages,
                ExtendedKeyUsagePurpose::EmailProtection,
            ),
            "timestamping" => {
                push_unique(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::TimeStamping)
            }
            "ocsp signing" => {
                push_unique(&mut params.extended_key_usages, ExtendedKeyUsagePurpose::OcspSigning)
            }
            other => return Err(Error::Rejected(format!("unsupported usage {other:?}"))),
        }
    }
    Ok(params)
}

fn push_unique<T: PartialEq>(list: &mut Vec<T>, usage: T) {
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
    fn certificate_matches_request() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(dir.path()).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["n1".into(), "10.0.0.7".into()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, "system:node:n1");
        let request =
            Request::parse(&params.serialize_request(&key).unwrap().pem().unwrap()).unwrap();
        let usages = ["digital signature".to_owned(), "server auth".to_owned()];
        let text = pki.sign_request(&request, &usages, Some(3600)).unwrap();
        let der = parse_certificate_pem(&text).unwrap();
        let identity = authn::parse_certificate_identity(&der).unwrap();
        assert_eq!(
            (identity.user.as_str(), identity.groups.as_slice()),
            ("system:node:n1", &["system:nodes".to_owned()][..])
        );
        let (_, parsed) = X509Certificate::from_der(&der).unwrap();
        assert_eq!(parsed.public_key().raw, request.public_key);
        assert_eq!(
            parsed.validity().not_after.timestamp() - parsed.validity().not_before.timestamp(),
            3900
        );
        let names = parsed.subject_alternative_name().unwrap().unwrap();
        assert_eq!(names.value.general_names.len(), 2);
        let extended = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(extended.server_auth && !extended.client_auth && !parsed.is_ca());
        let ca = parse_certificate_pem(&pki.ca_pem).unwrap();
        let (_, ca) = X509Certificate::from_der(&ca).unwrap();
        parsed.verify_signature(Some(ca.public_key())).unwrap();
        let now = clock::now();
        assert_eq!(
            now.as_second()
                - build_params(&request, &usages, None, now).unwrap().not_before.unix_timestamp(),
            24 * 3600
        );
        assert!(pki.sign_request(&request, &["cert sign".to_owned()], None).is_err());
    }
}
