//! Lets the controllers sign approved certificate requests without exposing the CA key.

use std::fmt;

use piecework_api::certificates::Request;
use piecework_apiserver::pki::Pki;
use piecework_controllers::certificates::{CertificateSigner, SignError};

/// Signs with the CA in this server's data directory.
pub struct LocalSigner {
    pub pki: Pki,
    /// Names and addresses in the API server's own certificate.
    pub reserved: Vec<String>,
}

impl fmt::Debug for LocalSigner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LocalSigner")
            .field("reserved", &self.reserved)
            .finish_non_exhaustive()
    }
}

impl CertificateSigner for LocalSigner {
    fn sign(
        &self,
        request: &Request,
        usages: &[String],
        seconds: Option<i64>,
    ) -> Result<String, SignError> {
        self.pki
            .sign_request(request, usages, seconds)
            .map_err(|error| SignError::Rejected(error.into()))
    }

    fn reserved_names(&self) -> Vec<String> {
        self.reserved.clone()
    }
}
