//! Rejects the query parameters that the history API does not know (spec/history.md 3).
//!
//! Kubernetes ignores them, but here a misspelled or removed filter would return, or purge, more
//! than its caller has asked for.

use piecework_api::status::Status;
use piecework_batch_api::kinds::{JOB_RECORD, STORAGE, USAGE};

use crate::{
    error::ApiResult,
    request::{path::ResourcePath, query::Query},
};

/// The options that kubectl and the client libraries may add to a request for any resource.
const STANDARD: &[&str] = &[
    "allowWatchBookmarks",
    "continue",
    "dryRun",
    "fieldManager",
    "fieldValidation",
    "force",
    "gracePeriodSeconds",
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "includeObject",
    "limit",
    "orphanDependents",
    "pretty",
    "propagationPolicy",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "timeout",
    "timeoutSeconds",
    "watch",
];

/// Fails with a 400 that names the first parameter which has no meaning for `path`.
pub(super) fn reject_unknown(path: &ResourcePath, query: &Query) -> ApiResult<()> {
    let own = list_own(path);
    let Some(name) = query.keys().find(|name| !own.contains(name) && !STANDARD.contains(name))
    else {
        return Ok(());
    };
    let advice =
        if own.is_empty() { "remove it".into() } else { format!("use {}", own.join(", ")) };
    Err(Status::bad_request(format!("unknown query parameter {name:?}; {advice}")).into())
}

fn list_own(path: &ResourcePath) -> Vec<&'static str> {
    match (&path.name, path.subresource.as_deref()) {
        _ if std::ptr::eq(&*path.kind, &USAGE) => vec!["since", "until"],
        _ if std::ptr::eq(&*path.kind, &STORAGE) => Vec::new(),
        (None, _) => {
            let fields = JOB_RECORD.field_labels.iter().map(|(field, _)| *field);
            ["labelSelector", "fieldSelector"].into_iter().chain(fields).collect()
        }
        (_, Some("attempts" | "log")) => {
            vec!["attempt", "container", "failed", "format", "index", "order", "pod", "synced"]
        }
        (_, Some("items")) => vec!["after", "files", "indexes", "summary", "wait"],
        (_, Some("inputs")) => vec!["chunk"],
        _ => Vec::new(),
    }
}
