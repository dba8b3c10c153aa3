//! Certificate requests carry the name of who sent them, and only those may approve and sign who may do so for the signer (upstream's
//! plug-ins CertificateApproval, CertificateSigning and CertificateSubjectRestriction).
//!
//! In: a request on its way into the store, who writes it, which part. Out: the request with its author, or 403. Never: a decision about
//! the certificate itself (that is the controllers' business, or a person's).

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    certificates::{API_CLIENT, NODE_CLIENT, NODE_SERVING, Request},
    status::Status,
};
use piecework_json::{Value, json};

use super::{Admission, Review};
use crate::{
    authz::{self, Attributes, ResourceAttributes},
    error::Outcome,
    identity::{ALL_POWERFUL, Identity, node_name},
    request::subresource::Part,
    strategy::Plugin,
};

pub(crate) const GROUP: &str = "certificates.k8s.io";

/// Who asks is who sent it, whatever the body says.
pub(super) fn complete(review: &Review<'_>, object: &mut Value) {
    if !object["spec"].is_object() {
        return;
    }
    let Some(spec) = object["spec"].as_object_mut() else { return };
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    let by = review.by;
    spec.insert("username", json!(by.user));
    if !by.uid.is_empty() {
        spec.insert("uid", json!(by.uid));
    }
    spec.insert("groups", json!(by.groups));
    if !by.extra.is_empty() {
        spec.insert("extra", json!(by.extra));
    }
}

/// Of new requests: nobody asks to become all-powerful, and no node to become another.
pub(super) fn check(review: &Review<'_>, object: &Value) -> Outcome<()> {
    if review.old.is_some() {
        return Ok(());
    }
    let pem = object["spec"]["request"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
    // What does not parse was refused before.
    let Ok(Request { names, .. }) = Request::parse(&String::from_utf8_lossy(&pem)) else { return Ok(()) };
    let why = match object["spec"]["signerName"].as_str().unwrap_or_default() {
        API_CLIENT if names.groups.iter().any(|group| group == ALL_POWERFUL) => {
            format!("use of {API_CLIENT} signer with {ALL_POWERFUL} group is not allowed")
        }
        NODE_CLIENT | NODE_SERVING if node_name(review.by).is_some() && names.user != review.by.user => {
            format!("can only create a node CSR with CN={}", review.by.user)
        }
        _ => return Ok(()),
    };
    Err(Status::forbidden(review.kind, review.asked, &why).into())
}

/// Of changes: approval and signature need a right of their own, by signer.
pub(crate) async fn check_part(review: &Review<'_>, part: Part, new: &Value) -> Outcome<()> {
    let Some(old) = review.old.filter(|_| review.plugins().contains(&Plugin::CertificateRequest)) else { return Ok(()) };
    let verb = match part {
        Part::Approval => "approve",
        Part::Status if old["status"] != new["status"] => "sign",
        _ => return Ok(()),
    };
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    if may(review.admission, review.by, verb, signer).await? {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(Status::forbidden(review.kind, review.asked, &why).into())
}

/// For the signer itself, or for all of its domain.
async fn may(admission: &Admission, by: &Identity, verb: &str, signer: &str) -> Outcome<bool> {
    let domain = signer.split_once('/').map(|(domain, _)| format!("{domain}/*"));
    for name in [Some(signer.to_owned()), domain].into_iter().flatten() {
        let asked = ResourceAttributes {
            verb: verb.to_owned(),
            group: GROUP.to_owned(),
            resource: "signers".to_owned(),
            name,
            ..ResourceAttributes::default()
        };
        if authz::allowed(&admission.authorizer, by, &Attributes::Resource(asked)).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
