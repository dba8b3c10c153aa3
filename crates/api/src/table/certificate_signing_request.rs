//! CertificateSigningRequests, as `kubectl get csr` prints them.
//!
//! In: a request and the time. Out: its cells. Never: a look into the certificate.

use super::{AGE, Column, NAME, NONE, created, text};
use crate::{duration, meta};
use jiff::Timestamp;
use piecework_json::{Value, json};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    AGE,
    ("SignerName", "string", false, "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#signerName"),
    ("Requestor", "string", false, "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#request"),
    ("RequestedDuration", "string", false, "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#expirationSeconds"),
    ("Condition", "string", false, "io.k8s.api.certificates.v1.CertificateSigningRequestStatus#conditions"),
];

pub(super) fn cells(request: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &request["spec"];
    let wanted = spec["expirationSeconds"].as_i64().map_or_else(|| NONE.to_owned(), duration::human);
    vec![
        json!(meta::name(request)),
        created(request, now),
        json!(text(&spec["signerName"], NONE)),
        json!(text(&spec["username"], "")),
        json!(wanted),
        json!(condition(request)),
    ]
}

/// `Approved,Issued`, `Denied`, `Approved,Failed`, `Pending`.
fn condition(request: &Value) -> String {
    let conditions = request["status"]["conditions"].as_array();
    let has = |kind: &str| conditions.into_iter().flatten().any(|condition| condition["type"] == kind);
    let mut words = vec![match (has("Denied"), has("Approved")) {
        (true, _) => "Denied",
        (_, true) => "Approved",
        _ => "Pending",
    }];
    if has("Failed") {
        words.push("Failed");
    }
    if !text(&request["status"]["certificate"], "").is_empty() {
        words.push("Issued");
    }
    words.join(",")
}
