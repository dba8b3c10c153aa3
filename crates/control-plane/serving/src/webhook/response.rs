//! Checks a webhook's response, which is untrusted, and applies its patch.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    messages::WebhookRejection,
    names,
    status::{Details, MAX_REPORTED_ERRORS, Status, abbreviate},
    text::truncate,
};
use piecework_json::Value;
use serde::Deserialize;

use super::{Phase, Webhook, empty_structs};
use crate::patch::{self, PatchType};

/// Maximum size of a response. It fits a patch as large as a request body, in base64.
pub const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Maximum size to which patches can grow an object, so that those of many webhooks do not add up.
const MAX_PATCHED_BYTES: usize = 8 << 20;
/// Length to which the reason for a denial is cut. Controllers copy it to Events and conditions.
const MAX_DENIAL_BYTES: usize = 16 << 10;

// Every field is optional, because servers send null for those that they leave unset.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireReview {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<WireResponse>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireResponse {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<WireStatus>,
    patch: Option<String>,
    patch_type: Option<String>,
    warnings: Option<Vec<String>>,
    audit_annotations: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
struct WireStatus {
    code: Option<i32>,
    message: Option<String>,
    reason: Option<String>,
    details: Option<Value>,
}

/// The valid answer of a webhook.
#[derive(Debug)]
pub struct AdmissionResponse {
    /// The error for the client, unless the request is allowed.
    pub denial: Option<Status>,
    pub warnings: Vec<String>,
    /// Keys lack the webhook's name, which the audit log puts before them.
    pub audit_annotations: BTreeMap<String, String>,
    patch: Vec<Value>,
}

/// Why a webhook's answer cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    /// The body is not the `AdmissionReview` that answers the request.
    #[error("received invalid webhook response: {}", abbreviate(.0))]
    Invalid(String),
    /// Its patch is not a JSON patch in Base64.
    #[error("received undecodable patch in webhook response: {}", abbreviate(.0))]
    UndecodablePatch(String),
    /// Its patch does not apply, or gives an object that is not allowed.
    #[error("cannot apply its patch: {}", abbreviate(.0))]
    InapplicablePatch(String),
}

impl AdmissionResponse {
    /// Parses the answer of `webhook` to the review with this `uid`.
    ///
    /// # Errors
    ///
    /// Returns the reason why the call counts as failed.
    pub fn parse(webhook: &Webhook, uid: &str, body: &[u8]) -> Result<Self, ResponseError> {
        let response = decode(webhook, uid, body).map_err(ResponseError::Invalid)?;
        let is_allowed = response.allowed == Some(true);
        let patch = match response.patch.filter(|_| is_allowed && webhook.phase == Phase::Mutating)
        {
            Some(patch) => decode_patch(&patch).map_err(ResponseError::UndecodablePatch)?,
            None => Vec::new(),
        };
        let mut audit_annotations = response.audit_annotations.unwrap_or_default();
        audit_annotations
            .retain(|key, _| !key.contains('/') && names::validate_qualified_name(key).is_empty());
        let status = response.status.unwrap_or_default();
        Ok(AdmissionResponse {
            denial: (!is_allowed).then(|| build_denial(&webhook.name, status)),
            warnings: response.warnings.unwrap_or_default(),
            audit_annotations,
            patch,
        })
    }

    /// Returns the patched object, which the caller must decode, or `None` if there is no patch.
    ///
    /// # Errors
    ///
    /// Returns the reason if the patch does not apply or exceeds a limit.
    pub fn apply_patch(self, object: &Value) -> Result<Option<Value>, ResponseError> {
        if self.patch.is_empty() {
            return Ok(None);
        }
        if object.is_null() {
            return Err(ResponseError::InapplicablePatch(
                "modifying the object is not supported for this operation".into(),
            ));
        }
        let sent = empty_structs::add(object);
        let mut patched = patch::apply("", sent.clone(), PatchType::Json, Value::Array(self.patch))
            .map_err(|status| {
                let cause = status.details.and_then(|mut details| details.causes.pop());
                ResponseError::InapplicablePatch(
                    cause.map_or(status.message, |cause| cause.message),
                )
            })?;
        if ["apiVersion", "kind"].into_iter().any(|field| patched[field] != object[field]) {
            return Err(ResponseError::InapplicablePatch(
                "apiVersion and kind must not change".into(),
            ));
        }
        if patched.to_string().len() > MAX_PATCHED_BYTES {
            return Err(ResponseError::InapplicablePatch(format!(
                "the object would exceed {MAX_PATCHED_BYTES} bytes"
            )));
        }
        empty_structs::remove(&mut patched, &sent, object);
        Ok(Some(patched))
    }
}

fn decode(webhook: &Webhook, uid: &str, body: &[u8]) -> Result<WireResponse, String> {
    let review: WireReview = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let mut response = review.response.ok_or("webhook response was absent")?;
    response.patch.take_if(|patch| patch.is_empty());
    let expected = &webhook.review_version;
    // That version requires none of the following.
    if expected.ends_with("/v1beta1") {
        return Ok(response);
    }
    let actual_uid = response.uid.as_deref().unwrap_or_default();
    if actual_uid != uid {
        return Err(format!("expected response.uid={uid:?}, got {actual_uid:?}"));
    }
    let version = review.api_version.unwrap_or_default();
    let kind = review.kind.unwrap_or_default();
    if version != *expected || kind != "AdmissionReview" {
        return Err(format!(
            "expected webhook response of {expected}, Kind=AdmissionReview, got {version}, \
             Kind={kind}"
        ));
    }
    let reason = match (webhook.phase, response.patch.is_some(), response.patch_type.as_deref()) {
        (_, false, None) | (Phase::Mutating, true, Some("JSONPatch")) => return Ok(response),
        (Phase::Validating, true, _) => "validating webhook may not return response.patch",
        (Phase::Validating, false, _) => "validating webhook may not return response.patchType",
        (_, true, None) => "webhook returned response.patch but not response.patchType",
        (_, false, _) => "webhook returned response.patchType but not response.patch",
        _ => "response.patchType must be JSONPatch",
    };
    Err(reason.into())
}

fn decode_patch(encoded: &str) -> Result<Vec<Value>, String> {
    let bytes =
        STANDARD.decode(encoded.replace(['\r', '\n'], "")).map_err(|error| error.to_string())?;
    match piecework_json::from_slice(&bytes).map_err(|error| error.to_string())? {
        // Go encodes an empty list as null.
        Value::Null => Ok(Vec::new()),
        Value::Array(operations) => Ok(operations),
        _ => Err("it is not a list of operations".into()),
    }
}

fn build_denial(webhook: &str, status: WireStatus) -> Status {
    let code = status.code.and_then(|code| u16::try_from(code).ok());
    let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
    let reason = status.reason.unwrap_or_default();
    let message = status.message.as_deref().filter(|text| !text.is_empty()).unwrap_or(&reason);
    let rejection =
        WebhookRejection::Denied { webhook, reason: truncate(message, MAX_DENIAL_BYTES) };
    let details: Option<Details> = status
        .details
        .filter(|details| details["causes"].get(MAX_REPORTED_ERRORS).is_none())
        .and_then(|details| piecework_json::from_value(&details).ok());
    Status { details, ..Status::failure(code, &abbreviate(&reason), rejection.to_string()) }
}
