//! The server's certificate authority as the controllers use it.
//!
//! In: approved requests. Out: certificates. Never: the authority's key.

use std::fmt;

use piecework_api::certificates::Request;
use piecework_apiserver::pki::Pki;
use piecework_controllers::certificates::{Authority, SignError};

/// Signs with the authority of this server's data directory.
pub struct OwnAuthority {
    pub pki: Pki,
    /// Names and addresses in the API server's own certificate.
    pub reserved: Vec<String>,
}

impl fmt::Debug for OwnAuthority {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("OwnAuthority").field("reserved", &self.reserved).finish_non_exhaustive()
    }
}

impl Authority for OwnAuthority {
    fn sign(&self, request: &Request, usages: &[String], seconds: Option<i64>) -> Result<String, SignError> {
        self.pki.sign_request(request, usages, seconds).map_err(|error| SignError::Rejected(error.into()))
    }

    fn reserved(&self) -> Vec<String> {
        self.reserved.clone()
    }
}
