//! Labels a new Pod with the Job whose Pod owns it (spec/history.md 2).
//!
//! Nodes cannot read the owners of a Pod, and those are often gone before the Pod is.

use piecework_api::{kinds, meta};
use piecework_batch_api::history::{PARENT_JOB_LABEL, PARENT_JOB_UID_LABEL};
use piecework_json::Value;

use crate::{
    admission::AdmissionReview,
    storage::lookup,
    strategy::{HistoryRole, KindStrategy},
};

/// The most owners to follow, because they can form a cycle.
const MAX_OWNER_DEPTH: usize = 8;
/// The longest label value. A Job with a manual selector can have a longer name.
const MAX_LABEL_BYTES: usize = 63;

pub(crate) async fn mutate(review: &AdmissionReview<'_>, pod: &mut Value) {
    let mut object = pod.clone();
    let mut has_passed_pod = false;
    for _ in 0..MAX_OWNER_DEPTH {
        let first = || object["metadata"]["ownerReferences"].as_array()?.first();
        let Some(reference) = meta::controller(&object).or_else(first) else { break };
        let [api_version, kind, name, uid] = ["apiVersion", "kind", "name", "uid"]
            .map(|field| reference[field].as_str().unwrap_or_default());
        let Some(kind) = kinds::by_kind(api_version, kind) else { break };
        let role = KindStrategy::for_kind(kind).history;
        let is_job = role == Some(HistoryRole::Job);
        if is_job && (!has_passed_pod || name.len() > MAX_LABEL_BYTES) {
            break;
        }
        let owner = lookup::find(&review.admission.storage, kind, review.namespace, name).await;
        // A failed lookup only omits the labels, which are not worth refusing the Pod for.
        let owner = owner.ok().flatten();
        let Some(owner) = owner.filter(|owner| meta::uid(&owner.object) == uid) else { break };
        if is_job {
            pod["metadata"]["labels"][PARENT_JOB_LABEL] = Value::from(name.to_owned());
            pod["metadata"]["labels"][PARENT_JOB_UID_LABEL] = Value::from(uid.to_owned());
            break;
        }
        has_passed_pod |= role == Some(HistoryRole::Pod);
        object = owner.object.clone();
    }
}
