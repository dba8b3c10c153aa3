//! The kinds that are served from the content store (spec/content.md).
//!
//! They describe routing and authorization. Discovery omits them, because they have no objects.

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind};
use crate::batch::history;

/// Describes `blobs`.
pub static BLOB: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("Blob"),
    plural: Borrowed("blobs"),
    singular: Borrowed("blob"),
    verbs: &["create", "get", "list", "update"],
    ..DEFAULT_KIND
};

/// Describes `tags`.
pub static TAG: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("Tag"),
    plural: Borrowed("tags"),
    singular: Borrowed("tag"),
    verbs: &["create", "delete", "get", "list"],
    ..DEFAULT_KIND
};
