//! Table output for CertificateSigningRequests.

use jiff::Timestamp;
use piecework_api::{duration, meta};
use piecework_json::{Value, json};

use super::{AGE, Column, NAME, NONE, build_age_cell, text_or};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    AGE,
    (
        "SignerName",
        "string",
        false,
        "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#signerName",
    ),
    (
        "Requestor",
        "string",
        false,
        "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#request",
    ),
    (
        "RequestedDuration",
        "string",
        false,
        "io.k8s.api.certificates.v1.CertificateSigningRequestSpec#expirationSeconds",
    ),
    (
        "Condition",
        "string",
        false,
        "io.k8s.api.certificates.v1.CertificateSigningRequestStatus#conditions",
    ),
];

pub(super) fn build_cells(request: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &request["spec"];
    let requested =
        spec["expirationSeconds"].as_i64().map_or_else(|| NONE.to_owned(), duration::format_human);
    vec![
        json!(meta::name(request)),
        build_age_cell(request, now),
        json!(text_or(&spec["signerName"], NONE)),
        json!(text_or(&spec["username"], "")),
        json!(requested),
        json!(format_conditions(request)),
    ]
}

/// Summarizes the conditions, such as `Approved,Issued`, `Denied` or `Pending`.
fn format_conditions(request: &Value) -> String {
    let conditions = request["status"]["conditions"].as_array();
    let has =
        |kind: &str| conditions.into_iter().flatten().any(|condition| condition["type"] == kind);
    let mut states = vec![match (has("Denied"), has("Approved")) {
        (true, _) => "Denied",
        (_, true) => "Approved",
        _ => "Pending",
    }];
    if has("Failed") {
        states.push("Failed");
    }
    if !text_or(&request["status"]["certificate"], "").is_empty() {
        states.push("Issued");
    }
    states.join(",")
}
