//! Serializes a plan's new Pods before the plan is applied.
//!
//! A decoded Pod can be a hundred times larger than its JSON, and every worker may be holding a
//! plan while it waits (ADR 0031).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use piecework_client::metadata_only::Encoded;
use piecework_reconcile::job::{Plan, Stage, per_index::IndexFailures};

/// The request bodies of a `CreatePods` stage.
#[derive(Default)]
pub struct NewPods {
    pub bodies: Vec<Encoded<Pod>>,
    /// Some Pod has no labels, which an empty manual selector allows (spec/jobs.md 4.13).
    pub has_unlabeled: bool,
    /// Some Pod inherits the failure count of its index.
    pub has_retries: bool,
}

impl NewPods {
    /// Moves the Pods out of the plan's single `CreatePods` stage, leaving it empty.
    pub fn take(plan: &mut Plan) -> Result<Self, kube::Error> {
        let mut new_pods = NewPods::default();
        for stage in &mut plan.stages {
            let Stage::CreatePods(pods) = stage else { continue };
            for pod in std::mem::take(pods) {
                new_pods.has_unlabeled |=
                    pod.metadata.labels.as_ref().is_none_or(BTreeMap::is_empty);
                new_pods.has_retries |= IndexFailures::from_pod(&pod) != IndexFailures::default();
                new_pods.bodies.push(Encoded::new(&pod)?);
            }
        }
        Ok(new_pods)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn take_leaves_empty_stage() {
        let failures = |count| {
            json!({
                "labels": {"a": "b"},
                "annotations": {"batch.kubernetes.io/job-index-failure-count": count},
            })
        };
        for (metadata, has_unlabeled, has_retries) in
            [(failures("0"), false, false), (failures("1"), false, true), (json!({}), true, false)]
        {
            let pods = [json!({"metadata": metadata}), json!({"metadata": failures("0")})]
                .map(|pod| piecework_codec::from_value(pod).unwrap())
                .to_vec();
            let mut plan = Plan { stages: vec![Stage::CreatePods(pods)], ..Plan::default() };
            let new = NewPods::take(&mut plan).unwrap();
            assert_eq!(
                (new.bodies.len(), new.has_unlabeled, new.has_retries),
                (2, has_unlabeled, has_retries),
                "{metadata}"
            );
            assert!(matches!(&plan.stages[..], [Stage::CreatePods(pods)] if pods.capacity() == 0));
        }
    }
}
