//! Keeps a team member who is over a storage budget from adding to it.

use piecework_api::admission::quota::QuotaError;
use piecework_batch_api::{
    items::INPUTS_LABEL,
    usage::storage::{MemberStorage, StorageKind},
};
use piecework_json::Value;

use super::accounts::find_account;
use crate::{admission::AdmissionReview, error::ApiResult};

/// Rejects a Pod as a quota does, so that its Job waits.
pub(crate) async fn check_pod(review: &AdmissionReview<'_>) -> ApiResult<()> {
    check(review, MemberStorage::used_bytes).await
}

/// Rejects an object that the history would record, once results alone exceed the budget. Even a
/// Job that waits has a record.
pub(crate) async fn check_record(review: &AdmissionReview<'_>) -> ApiResult<()> {
    check(review, |member| member.server.get(&StorageKind::Results).copied().unwrap_or(0)).await
}

/// Returns whether the write makes a ConfigMap one of the inputs that the history copies.
pub(crate) fn is_new_input(review: &AdmissionReview<'_>, config_map: &Value) -> bool {
    config_map["metadata"]["labels"][INPUTS_LABEL].is_string()
        && review.changes(config_map, "/metadata/labels")
}

async fn check(review: &AdmissionReview<'_>, measure: fn(&MemberStorage) -> u64) -> ApiResult<()> {
    if let (Some(content), Some(namespace)) = (review.admission.content.get(), review.namespace)
        // Usually cached, so other namespaces cost no read.
        && find_account(review).await?.is_some()
        && let Some(member) = Box::pin(content.find_member(namespace)).await?
        && let Some(part) = member.split_by_budget().find(|part| measure(part) > part.budget_bytes)
    {
        return Err(review.forbid(&QuotaError::OverBudget(part.describe()).to_string()));
    }
    Ok(())
}
