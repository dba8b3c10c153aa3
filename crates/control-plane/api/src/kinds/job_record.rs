//! The kinds that are served from the history archive instead of the store (spec/history.md).

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind, Scope, Subresource};
use crate::batch::{history, usage};

/// Describes `jobrecords` for routing, authorization and discovery. It is in none of the kind
/// lists, because garbage collection, quotas and OpenAPI do not apply to it.
pub static JOB_RECORD: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("JobRecord"),
    plural: Borrowed(history::RESOURCE),
    singular: Borrowed("jobrecord"),
    verbs: &["delete", "deletecollection", "get", "list"],
    subresources: &[
        Subresource { name: "attempts", verbs: &["create", "get"], response_kind: None },
        Subresource { name: "failures", verbs: &["get"], response_kind: None },
        Subresource {
            name: "inputs",
            verbs: &["get"],
            response_kind: Some(("", "v1", "ConfigMap")),
        },
        Subresource { name: "items", verbs: &["get"], response_kind: None },
        Subresource { name: "lease", verbs: &["update"], response_kind: None },
        Subresource { name: "log", verbs: &["get", "update"], response_kind: None },
        Subresource { name: "statistics", verbs: &["get"], response_kind: None },
    ],
    field_labels: &[("cronJob", "/cronJob"), ("outcome", "/outcome"), ("rerunOf", "/rerunOf")],
    ..DEFAULT_KIND
};

/// Describes `usage` for routing and authorization. Discovery omits it, because generic clients
/// would expect its rows to be objects.
pub static USAGE: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("Usage"),
    plural: Borrowed(usage::RESOURCE),
    singular: Borrowed(usage::RESOURCE),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..DEFAULT_KIND
};

/// Like [`USAGE`], for the storage of a team's members.
pub static STORAGE: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("Storage"),
    plural: Borrowed(usage::storage::RESOURCE),
    singular: Borrowed(usage::storage::RESOURCE),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..DEFAULT_KIND
};
