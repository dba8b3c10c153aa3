//! The annotations that change a command while it runs (docs/spec/extensions.md).
//!
//! Clients set them on the Job, and the Job controller passes them on to its active Pods.

use std::time::Duration;

use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use piecework_api::{InvalidValue, validation::MANY_COMPLETIONS};

use super::{ItemIndexes, batch::ITEM_TIMEOUT_ANNOTATION};

/// On a command or one of its batches: the items that must stop or never start. It only grows.
pub const CANCELLED_ITEMS_ANNOTATION: &str = "piecework.dev/cancelled-items";
/// On a command's batch: if `true`, it ends after its current item.
pub const BATCH_DRAIN_ANNOTATION: &str = "piecework.dev/batch-drain";

/// Parses the value of [`CANCELLED_ITEMS_ANNOTATION`].
///
/// # Errors
///
/// Returns a message if it is malformed, or lists more items than a Job's status can.
pub fn parse_cancelled(text: &str) -> Result<ItemIndexes, InvalidValue> {
    let items = ItemIndexes::parse(text).map_err(|error| InvalidValue::new(error.to_string()))?;
    if i64::from(items.len()) > MANY_COMPLETIONS {
        return Err(InvalidValue::new(format!(
            "at most {MANY_COMPLETIONS} items can be cancelled separately"
        )));
    }
    Ok(items)
}

/// Parses the value of [`ITEM_TIMEOUT_ANNOTATION`].
///
/// # Errors
///
/// Returns a message unless it is in the range of `activeDeadlineSeconds`.
pub fn parse_timeout(text: &str) -> Result<Duration, InvalidValue> {
    match text.parse::<i32>() {
        Ok(seconds @ 1..) => Ok(Duration::from_secs(seconds.unsigned_abs().into())),
        _ => Err(InvalidValue::new("must be a number of seconds from 1 to 2147483647")),
    }
}

/// Returns the cancelled items of a Job or Pod.
pub fn list_cancelled(metadata: &ObjectMeta) -> ItemIndexes {
    let text = metadata.annotations.as_ref().and_then(|all| all.get(CANCELLED_ITEMS_ANNOTATION));
    text.and_then(|text| parse_cancelled(text).ok()).unwrap_or_default()
}

/// Returns the timeout that replaces the `activeDeadlineSeconds` of a Job's template or of a Pod.
pub fn find_annotated_timeout(metadata: &ObjectMeta) -> Option<Duration> {
    parse_timeout(metadata.annotations.as_ref()?.get(ITEM_TIMEOUT_ANNOTATION)?).ok()
}

/// Returns how long each item of a Job may currently run.
pub fn find_timeout(job: &Job) -> Option<Duration> {
    find_annotated_timeout(&job.metadata).or_else(|| {
        let seconds = job.spec.as_ref()?.template.spec.as_ref()?.active_deadline_seconds?;
        Some(Duration::from_secs(seconds.unsigned_abs()))
    })
}
