//! The summary of running and waiting work, which is computed on request (spec/scheduling.md).

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind, Scope};
use crate::batch::history;

/// Describes `queue` for routing and authorization. Discovery omits it, because it has no objects.
pub static QUEUE: Kind = Kind {
    group: Borrowed(history::GROUP),
    version: Borrowed(history::VERSION),
    kind: Borrowed("Queue"),
    plural: Borrowed("queue"),
    singular: Borrowed("queue"),
    scope: Scope::Cluster,
    verbs: &["list"],
    ..DEFAULT_KIND
};
