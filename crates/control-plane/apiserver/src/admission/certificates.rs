//! CertificateSigningRequest admission: records the requester and authorizes approval and signing
//! per signer.
//!
//! Equivalent to upstream's `CertificateApproval`, `CertificateSigning` and
//! `CertificateSubjectRestriction` plugins.

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    certificates::{API_CLIENT, NODE_CLIENT, NODE_SERVING, Request},
    status::Status,
};
use piecework_json::{Value, json};

use super::{Admission, AdmissionReview};
use crate::{
    authz::{self, Attributes, ResourceAttributes},
    error::ApiResult,
    identity::{Identity, MASTERS_GROUP, node_name},
    request::subresource::ObjectPart,
    strategy::Plugin,
};

pub(crate) const GROUP: &str = "certificates.k8s.io";

/// Overwrites the requester fields with the authenticated identity.
pub(super) fn record_requester(review: &AdmissionReview<'_>, object: &mut Value) {
    if !object["spec"].is_object() {
        return;
    }
    let Some(spec) = object["spec"].as_object_mut() else { return };
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    let requester = review.requester;
    spec.insert("username", json!(requester.user));
    if !requester.uid.is_empty() {
        spec.insert("uid", json!(requester.uid));
    }
    spec.insert("groups", json!(requester.groups));
    if !requester.extra.is_empty() {
        spec.insert("extra", json!(requester.extra));
    }
}

/// Rejects new requests for `system:masters`, and requests by a node for another identity.
pub(super) fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    if review.old.is_some() {
        return Ok(());
    }
    let pem = object["spec"]["request"]
        .as_str()
        .and_then(|text| STANDARD.decode(text).ok())
        .unwrap_or_default();
    // Validation has already rejected malformed requests.
    let Ok(Request { names, .. }) = Request::parse(&String::from_utf8_lossy(&pem)) else {
        return Ok(());
    };
    let message = match object["spec"]["signerName"].as_str().unwrap_or_default() {
        API_CLIENT if names.groups.iter().any(|group| group == MASTERS_GROUP) => {
            format!("use of {API_CLIENT} signer with {MASTERS_GROUP} group is not allowed")
        }
        NODE_CLIENT | NODE_SERVING
            if node_name(review.requester).is_some() && names.user != review.requester.user =>
        {
            format!("can only create a node CSR with CN={}", review.requester.user)
        }
        _ => return Ok(()),
    };
    Err(Status::forbidden(review.kind, review.display_name, &message).into())
}

/// Authorizes approving or signing a request for its signer.
///
/// # Errors
///
/// Returns 403 if the user lacks the `approve` or `sign` permission.
pub(crate) async fn check_subresource(
    review: &AdmissionReview<'_>,
    part: ObjectPart,
    new: &Value,
) -> ApiResult<()> {
    let Some(old) = review.old.filter(|_| review.plugins().contains(&Plugin::CertificateRequest))
    else {
        return Ok(());
    };
    let verb = match part {
        ObjectPart::Approval => "approve",
        ObjectPart::Status if old["status"] != new["status"] => "sign",
        _ => return Ok(()),
    };
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    if is_authorized(review.admission, review.requester, verb, signer).await? {
        return Ok(());
    }
    let message = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(Status::forbidden(review.kind, review.display_name, &message).into())
}

/// Returns true if the verb is allowed on the signer or on its domain wildcard.
async fn is_authorized(
    admission: &Admission,
    requester: &Identity,
    verb: &str,
    signer: &str,
) -> ApiResult<bool> {
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in [Some(signer.to_owned()), domain].into_iter().flatten() {
        let attributes = ResourceAttributes {
            verb: verb.to_owned(),
            group: GROUP.to_owned(),
            resource: "signers".to_owned(),
            name,
            ..ResourceAttributes::default()
        };
        if authz::check_access(&admission.authorizer, requester, &Attributes::Resource(attributes))
            .await?
            .is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}
