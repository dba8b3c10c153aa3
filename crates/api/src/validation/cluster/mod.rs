//! Validates Nodes, Namespaces, Leases, Events and CertificateSigningRequests.

pub mod certificate_signing_request;
pub mod event;
pub mod lease;
pub mod namespace;
pub mod node;
