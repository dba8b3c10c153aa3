//! The kinds that are served from the content store (spec/content.md).
//!
//! They describe routing and authorization. Discovery omits them, because they have no objects.

use super::{DEFAULT_KIND, Kind};
use crate::history;

/// Describes `blobs`.
pub static BLOB: Kind = Kind {
    group: history::GROUP,
    version: history::VERSION,
    kind: "Blob",
    plural: "blobs",
    singular: "blob",
    verbs: &["create", "get", "list", "update"],
    ..DEFAULT_KIND
};

/// Describes `tags`.
pub static TAG: Kind = Kind {
    group: history::GROUP,
    version: history::VERSION,
    kind: "Tag",
    plural: "tags",
    singular: "tag",
    verbs: &["create", "delete", "get", "list"],
    ..DEFAULT_KIND
};
