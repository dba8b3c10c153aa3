//! Validates Nodes, Namespaces, Leases, Events, APIServices and CertificateSigningRequests.

pub mod api_service;
pub mod certificate_signing_request;
pub mod event;
pub mod lease;
pub mod namespace;
pub mod node;
