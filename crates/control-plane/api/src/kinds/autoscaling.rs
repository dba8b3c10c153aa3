//! The registry rows of the `autoscaling` group.

use std::borrow::Cow::Borrowed;

use piecework_json::json;

use super::{DEFAULT_KIND, DEFAULT_STRATEGY, Kind, STATUS, Strategy};
use crate::{defaults, validation::policy::autoscaler};

const WARNING: &str = "the HorizontalPodAutoscaler is stored, but nothing acts on it: piecework \
    does not autoscale; set replicas or use kubectl scale";

const STRATEGY: Strategy = Strategy {
    apply_defaults: defaults::autoscaler::apply_to_v2,
    prepare_create: |object, _| object["status"] = json!({"desiredReplicas": 0}),
    warn_on_create: |_| vec![WARNING.to_owned()],
    warn_on_update: |_, spec_changed| Vec::from_iter(spec_changed.then(|| WARNING.to_owned())),
    validate: |new, _, errors| autoscaler::validate(new, errors),
    ..DEFAULT_STRATEGY
};

pub(super) const AUTOSCALER_V2: Kind = Kind {
    group: Borrowed("autoscaling"),
    version: Borrowed("v2"),
    kind: Borrowed("HorizontalPodAutoscaler"),
    plural: Borrowed("horizontalpodautoscalers"),
    singular: Borrowed("horizontalpodautoscaler"),
    short_names: &["hpa"],
    categories: &["all"],
    definition: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    subresources: &[STATUS],
    has_generation: true,
    strategy: &STRATEGY,
    ..DEFAULT_KIND
};

pub(super) const AUTOSCALER_V1: Kind = Kind {
    version: Borrowed("v1"),
    definition: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler",
    is_older_version: true,
    strategy: &Strategy {
        apply_defaults: defaults::autoscaler::apply_to_v1,
        prepare_create: |object, _| {
            object["status"] = json!({"currentReplicas": 0, "desiredReplicas": 0})
        },
        validate: autoscaler::validate_v1,
        validate_status: |_, old, errors| autoscaler::reject_lossy_update(old, errors),
        ..STRATEGY
    },
    ..AUTOSCALER_V2
};
