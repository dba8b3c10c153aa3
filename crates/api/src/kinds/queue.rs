//! The summary of running and waiting work, which is computed on request (spec/scheduling.md).

use super::{DEFAULT_KIND, Kind, Scope};
use crate::history;

/// Describes `queue` for routing and authorization. Discovery omits it, because it has no objects.
pub static QUEUE: Kind = Kind {
    group: history::GROUP,
    version: history::VERSION,
    kind: "Queue",
    plural: "queue",
    singular: "queue",
    scope: Scope::Cluster,
    verbs: &["list"],
    ..DEFAULT_KIND
};
