//! Finds a Job's Pods and reruns, and an object's Events, without scanning their namespace.
//!
//! The stored bytes are searched instead of parsed. That finds every match and sometimes more, so
//! the selectors must still be applied.

use memchr::{memchr, memmem};
use piecework_api::selector::Operator;
use piecework_batch_api::sweep::RERUN_OF_LABEL;
use piecework_store::{Page, Store};

use super::{
    keys::{EVENTS, JOBS, PODS},
    list_options::ListOptions,
};
use crate::error::ApiResult;

const JOB_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";

pub(super) fn register(store: &dyn Store) {
    store.add_index(PODS, extract_job_uids);
    store.add_index(JOBS, extract_original_uids);
    store.add_index(EVENTS, extract_involved_uids);
}

/// Returns the latest entries under `prefix` that may match, if an index covers the selectors.
pub(super) async fn list(
    store: &dyn Store,
    prefix: &str,
    options: &ListOptions,
) -> ApiResult<Option<Page>> {
    // Other values may be escaped in JSON, or match a missing field.
    match find_selected_uid(prefix, options).filter(|uid| uuid::Uuid::try_parse(uid).is_ok()) {
        Some(uid) => Ok(store.list_by_term(prefix, uid.as_bytes()).await?),
        None => Ok(None),
    }
}

fn find_selected_uid<'a>(prefix: &str, options: &'a ListOptions) -> Option<&'a String> {
    if prefix.starts_with(PODS) {
        find_label_value(options, JOB_UID_LABEL)
    } else if prefix.starts_with(JOBS) {
        find_label_value(options, RERUN_OF_LABEL)
    } else {
        let mut terms = options.fields.terms.iter();
        terms.find_map(|(field, equals, value)| {
            (*equals && field == "involvedObject.uid").then_some(value)
        })
    }
}

/// Returns the only value that the selector allows for the label `key`.
fn find_label_value<'a>(options: &'a ListOptions, key: &str) -> Option<&'a String> {
    let mut requirements = options.labels.requirements.iter();
    let requirement = requirements.find(|label| {
        label.key == key && label.operator == Operator::In && label.values.len() == 1
    });
    requirement?.values.first()
}

fn extract_original_uids(job: &[u8]) -> Vec<&[u8]> {
    find_strings_after(job, br#"/rerun-of":""#)
}

fn extract_job_uids(pod: &[u8]) -> Vec<&[u8]> {
    find_strings_after(pod, br#"/controller-uid":""#)
}

fn extract_involved_uids(event: &[u8]) -> Vec<&[u8]> {
    // Skips the Event's own UID.
    let start = memmem::find(event, br#""involvedObject":"#).unwrap_or_default();
    find_strings_after(&event[start..], br#""uid":""#)
}

/// Returns the text between each `marker` and the next quote.
fn find_strings_after<'a>(json: &'a [u8], marker: &[u8]) -> Vec<&'a [u8]> {
    let rests = memmem::find_iter(json, marker).map(|start| &json[start + marker.len()..]);
    rests.filter_map(|rest| rest.get(..memchr(b'"', rest)?)).collect()
}
