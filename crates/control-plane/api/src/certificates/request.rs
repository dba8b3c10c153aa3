//! Parses PEM-encoded certificate requests (PKCS #10, RFC 2986) and verifies their self-signature.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::{Engine, engine::general_purpose::STANDARD};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer,
};

const BEGIN: &str = "-----BEGIN CERTIFICATE REQUEST-----";
const END: &str = "-----END CERTIFICATE REQUEST-----";

/// The subject and alternative names of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubjectNames {
    /// The subject's common name; empty when there is none.
    pub user: String,
    /// The subject's organizations.
    pub groups: Vec<String>,
    /// DNS subject alternative names.
    pub dns: Vec<String>,
    /// IP subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// True if there are alternative names of any other type.
    pub has_other_sans: bool,
}

/// A certificate request with a verified signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub names: SubjectNames,
    /// The subject's original DER encoding.
    pub subject: Vec<u8>,
    /// The DER-encoded `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
}

/// An error from parsing a certificate request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The input has no complete `CERTIFICATE REQUEST` block.
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    MissingBlock,
    /// The input has several PEM blocks.
    #[error("the certificate request must contain exactly one PEM block")]
    MultipleBlocks,
    /// The block is not valid base64.
    #[error("the PEM block is not base64: {0}")]
    Base64(base64::DecodeError),
    /// The block is not a DER-encoded PKCS #10 request.
    #[error("cannot parse the certificate request: {0}")]
    Malformed(String),
    /// The signature cannot be verified with the request's public key.
    #[error("invalid certificate request signature: {0}")]
    InvalidSignature(String),
    /// The subject is ambiguous.
    #[error("the certificate request has more than one common name")]
    MultipleCommonNames,
}

impl Request {
    /// Parses and verifies a PEM-encoded request.
    ///
    /// # Errors
    ///
    /// Fails unless `pem` is exactly one correctly signed request with at most one common name.
    pub fn parse(pem: &str) -> Result<Self, RequestError> {
        let der = decode_pem(pem)?;
        let (rest, request) = X509CertificationRequest::from_der(&der)
            .map_err(|error| RequestError::Malformed(error.to_string()))?;
        if !rest.is_empty() {
            return Err(RequestError::Malformed("trailing data".into()));
        }
        request
            .verify_signature()
            .map_err(|error| RequestError::InvalidSignature(error.to_string()))?;
        let info = &request.certification_request_info;
        // kubectl shows the approver the last common name, but the certificate would authenticate
        // as the first.
        if info.subject.iter_common_name().count() > 1 {
            return Err(RequestError::MultipleCommonNames);
        }
        let mut names = SubjectNames {
            user: info
                .subject
                .iter_common_name()
                .next()
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            groups: info
                .subject
                .iter_organization()
                .filter_map(|name| name.as_str().ok())
                .map(str::to_owned)
                .collect(),
            ..SubjectNames::default()
        };
        for extension in request.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(alternative) = extension {
                alternative.general_names.iter().for_each(|name| names.add(name));
            }
        }
        Ok(Request {
            names,
            subject: info.subject.as_raw().to_vec(),
            public_key: info.subject_pki.raw.to_vec(),
        })
    }
}

impl SubjectNames {
    fn add(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(name) => self.dns.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let ipv4 =
                    <[u8; 4]>::try_from(*bytes).map(|bytes| IpAddr::from(Ipv4Addr::from(bytes)));
                let address = ipv4.or_else(|_| {
                    <[u8; 16]>::try_from(*bytes).map(|bytes| IpAddr::from(Ipv6Addr::from(bytes)))
                });
                match address {
                    Ok(address) => self.addresses.push(address),
                    Err(_) => self.has_other_sans = true,
                }
            }
            _ => self.has_other_sans = true,
        }
    }
}

fn decode_pem(pem: &str) -> Result<Vec<u8>, RequestError> {
    // PEM parsers disagree on which blocks to skip, so with several blocks the approver could
    // review a different request from the one that is signed.
    if pem.matches("-----BEGIN").count() > 1 {
        return Err(RequestError::MultipleBlocks);
    }
    let (_, rest) = pem.split_once(BEGIN).ok_or(RequestError::MissingBlock)?;
    let (body, _) = rest.split_once(END).ok_or(RequestError::MissingBlock)?;
    let text: String = body.split_whitespace().collect();
    STANDARD.decode(text).map_err(RequestError::Base64)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// From `openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj
    /// "/O=system:nodes/CN=system:node:n1" -addext "subjectAltName=DNS:n1,IP:10.0.0.7"`.
    const FROM_OPENSSL: &str = include_str!("request_from_openssl.pem");

    #[test]
    fn parses_openssl_request() {
        let request = Request::parse(FROM_OPENSSL).unwrap();
        let expected = SubjectNames {
            user: "system:node:n1".into(),
            groups: vec!["system:nodes".into()],
            dns: vec!["n1".into()],
            addresses: vec![IpAddr::from([10, 0, 0, 7])],
            has_other_sans: false,
        };
        assert_eq!(request.names, expected);
        assert!(request.subject.len() > 20 && request.public_key.len() > 60);
    }

    #[test]
    fn rejects_invalid_requests() {
        let other = FROM_OPENSSL.replace("CERTIFICATE REQUEST", "CERTIFICATE");
        // Change the name but keep the original signature.
        let body: String = FROM_OPENSSL.lines().filter(|line| !line.starts_with("--")).collect();
        let mut bytes = STANDARD.decode(body).unwrap();
        let offset = bytes.windows(2).position(|pair| pair == b"n1").unwrap();
        bytes[offset + 1] = b'2';
        let forged = format!("{BEGIN}\n{}\n{END}\n", STANDARD.encode(bytes));
        for (text, expected) in [
            ("", "block type"),
            (other.as_str(), "block type"),
            (&format!("{BEGIN}\n!!\n{END}"), "base64"),
            (&format!("{BEGIN}\nAAAA\n{END}"), "cannot parse"),
            (&FROM_OPENSSL.repeat(2), "exactly one"),
            (&format!("{other}{FROM_OPENSSL}"), "exactly one"),
            (&forged, "signature"),
        ] {
            let error = Request::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
