//! The Pods that a plan creates, as they wait for their stage.
//!
//! In: decoded Pods. Out: the bodies of their requests. Never: a decoded Pod kept while a worker waits: it can take a hundred times its
//! text, and all workers may wait with a plan at once (ADR 0031).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use piecework_client::metadata_only::Encoded;
use piecework_reconcile::job::{Plan, Stage, per_index::Failures};

#[derive(Default)]
pub struct NewPods {
    pub bodies: Vec<Encoded<Pod>>,
    /// Possible with a manual selector that is empty (spec/jobs.md 4.13): nobody could tell such Pods from any others.
    pub lack_labels: bool,
    /// One takes over the failures of its index.
    pub are_retries: bool,
}

impl NewPods {
    /// Leaves their stage empty; a plan has one at most.
    pub fn take(plan: &mut Plan) -> Result<Self, kube::Error> {
        let mut new = NewPods::default();
        for stage in &mut plan.stages {
            let Stage::CreatePods(pods) = stage else { continue };
            for pod in std::mem::take(pods) {
                new.lack_labels |= pod.metadata.labels.as_ref().is_none_or(BTreeMap::is_empty);
                new.are_retries |= Failures::of(&pod) != Failures::default();
                new.bodies.push(Encoded::of(&pod)?);
            }
        }
        Ok(new)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plan_keeps_its_stage_and_none_of_its_pods() {
        let failures = |count| json!({"labels": {"a": "b"}, "annotations": {"batch.kubernetes.io/job-index-failure-count": count}});
        for (metadata, lack_labels, are_retries) in [(failures("0"), false, false), (failures("1"), false, true), (json!({}), true, false)]
        {
            let pods = [json!({"metadata": metadata}), json!({"metadata": failures("0")})]
                .map(|pod| piecework_codec::from_value(pod).unwrap())
                .to_vec();
            let mut plan = Plan { stages: vec![Stage::CreatePods(pods)], ..Plan::default() };
            let new = NewPods::take(&mut plan).unwrap();
            assert_eq!((new.bodies.len(), new.lack_labels, new.are_retries), (2, lack_labels, are_retries), "{metadata}");
            assert!(matches!(&plan.stages[..], [Stage::CreatePods(pods)] if pods.capacity() == 0));
        }
    }
}
