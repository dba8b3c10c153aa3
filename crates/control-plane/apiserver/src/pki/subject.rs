//! Sets the subject of a certificate to one user and any number of groups.
//!
//! Kubernetes encodes each group as an `O` attribute, but `rcgen` allows only one value per
//! attribute type. Certificates are therefore issued with a placeholder subject, which this module
//! replaces before signing them again.
//!
//! All other fields stay opaque. `x509_cert::Certificate` cannot represent dates before 1970, which
//! a host with an unset clock produces (test `issues_client_certificates_with_an_unset_clock`).

use rcgen::{KeyPair, SigningKey};
use x509_cert::{
    attr::AttributeTypeAndValue,
    der::{
        self, Any, Decode, Encode, ErrorKind,
        asn1::{BitStringRef, Utf8StringRef},
        oid::db::rfc4519::{COMMON_NAME, ORGANIZATION_NAME},
    },
    name::RdnSequence,
};

use super::{Error, error::invalid};

/// Maximum number of groups in a client certificate, so that it fits into a TLS handshake.
pub const MAX_GROUPS: usize = 64;

/// Position of `subject` among the fields of a version 3 `TBSCertificate` (RFC 5280, 4.1).
const SUBJECT_INDEX: usize = 5;

/// Signs `certificate` (DER) again with one `O` per group and `CN=user` as its subject.
pub(super) fn replace(
    certificate: &[u8],
    user: &str,
    groups: &[&str],
    key: &KeyPair,
) -> Result<Vec<u8>, Error> {
    if groups.len() > MAX_GROUPS {
        return Err(Error::Rejected(format!(
            "a client certificate holds at most {MAX_GROUPS} groups"
        )));
    }
    let subject = encode_subject(user, groups).map_err(invalid("certificate subject"))?;
    replace_with(certificate, &subject, key)
}

/// Signs `certificate` (DER) again with `subject`, a DER-encoded `Name` that is copied verbatim.
pub(super) fn replace_with(
    certificate: &[u8],
    subject: &[u8],
    key: &KeyPair,
) -> Result<Vec<u8>, Error> {
    let fields = Vec::<Any>::from_der(certificate).map_err(invalid("certificate"))?;
    let Ok([tbs, algorithm, _signature]) = <[Any; 3]>::try_from(fields) else {
        return Err(invalid("certificate")("expected three fields"));
    };
    let tbs = encode_tbs(&tbs, subject).map_err(invalid("certificate"))?;
    let signature = key.sign(&tbs).map_err(invalid("certificate"))?;
    encode_certificate(&tbs, algorithm, &signature).map_err(invalid("certificate"))
}

fn encode_subject(user: &str, groups: &[&str]) -> der::Result<Vec<u8>> {
    let organizations = groups.iter().map(|group| (ORGANIZATION_NAME, *group));
    let mut subject = RdnSequence::default();
    for (oid, value) in organizations.chain([(COMMON_NAME, user)]) {
        let value = Any::encode_from(&Utf8StringRef::new(value)?)?;
        subject.push(vec![AttributeTypeAndValue { oid, value }].try_into()?);
    }
    subject.to_der()
}

/// Encodes the to-be-signed part of a certificate with a new subject.
fn encode_tbs(tbs: &Any, subject: &[u8]) -> der::Result<Vec<u8>> {
    let mut fields: Vec<Any> = tbs.decode_as()?;
    *fields.get_mut(SUBJECT_INDEX).ok_or(ErrorKind::Failed)? = Any::from_der(subject)?;
    fields.to_der()
}

fn encode_certificate(tbs: &[u8], algorithm: Any, signature: &[u8]) -> der::Result<Vec<u8>> {
    let signature = Any::encode_from(&BitStringRef::from_bytes(signature)?)?;
    [Any::from_der(tbs)?, algorithm, signature].to_der()
}
