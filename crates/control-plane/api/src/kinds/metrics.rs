//! The kinds of `metrics.k8s.io`, which are measured on request instead of stored.

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind, Scope};
use crate::metrics::GROUP;

/// Describes the kinds for routing, authorization and discovery, preferred version first. Garbage
/// collection, quotas and OpenAPI do not apply to them.
pub static METRICS_KINDS: [Kind; 4] = [
    NODE_METRICS,
    POD_METRICS,
    Kind { version: Borrowed("v1beta1"), is_older_version: true, ..NODE_METRICS },
    Kind { version: Borrowed("v1beta1"), is_older_version: true, ..POD_METRICS },
];

const POD_METRICS: Kind = Kind {
    group: Borrowed(GROUP),
    kind: Borrowed("PodMetrics"),
    plural: Borrowed("pods"),
    singular: Borrowed("podmetrics"),
    verbs: &["get", "list"],
    ..DEFAULT_KIND
};

const NODE_METRICS: Kind = Kind {
    kind: Borrowed("NodeMetrics"),
    plural: Borrowed("nodes"),
    singular: Borrowed("nodemetrics"),
    scope: Scope::Cluster,
    ..POD_METRICS
};
