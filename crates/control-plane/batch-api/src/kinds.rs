//! The kinds of the batch product, which are not served from the store.
//!
//! They come from the history archive (spec/history.md) or the content store (spec/content.md), or
//! are computed on request (spec/scheduling.md).

use std::borrow::Cow::Borrowed;

use piecework_api::kinds::{DEFAULT_KIND, Kind, Scope, Subresource};

use crate::{history, usage};

/// Every kind of this module.
pub static ALL: [&Kind; 6] = [&JOB_RECORD, &QUEUE, &STORAGE, &USAGE, &BLOB, &TAG];

const BASE: Kind =
    Kind { group: Borrowed(history::GROUP), version: Borrowed(history::VERSION), ..DEFAULT_KIND };

/// Describes `jobrecords` for routing, authorization and discovery. It is in none of the kind
/// lists, because garbage collection, quotas and OpenAPI do not apply to it.
pub static JOB_RECORD: Kind = Kind {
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
    ..BASE
};

/// Describes `usage` for routing and authorization. Discovery omits it, because generic clients
/// would expect its rows to be objects.
pub static USAGE: Kind = Kind {
    kind: Borrowed("Usage"),
    plural: Borrowed(usage::RESOURCE),
    singular: Borrowed(usage::RESOURCE),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..BASE
};

/// Like [`USAGE`], for the storage of a team's members.
pub static STORAGE: Kind = Kind {
    kind: Borrowed("Storage"),
    plural: Borrowed(usage::storage::RESOURCE),
    singular: Borrowed(usage::storage::RESOURCE),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..BASE
};

/// Describes `queue` for routing and authorization. Discovery omits it, because it has no objects.
pub static QUEUE: Kind = Kind {
    kind: Borrowed("Queue"),
    plural: Borrowed("queue"),
    singular: Borrowed("queue"),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..BASE
};

/// Describes `blobs` for routing and authorization. Discovery omits it, because it has no objects.
pub static BLOB: Kind = Kind {
    kind: Borrowed("Blob"),
    plural: Borrowed("blobs"),
    singular: Borrowed("blob"),
    verbs: &["create", "get", "list", "update"],
    ..BASE
};

/// Like [`BLOB`], for `tags`.
pub static TAG: Kind = Kind {
    kind: Borrowed("Tag"),
    plural: Borrowed("tags"),
    singular: Borrowed("tag"),
    verbs: &["create", "delete", "get", "list"],
    ..BASE
};
