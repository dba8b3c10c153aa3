//! Objects that our types cannot hold. Kubernetes' own API server stores some, as with a time in the last hours of the year 9999.
//!
//! In: the text of a Job, CronJob or Pod. Out: the object, or else little more than its metadata: no template, no schedule. Never: a list
//! that fails for one of them: whoever may create a Job could stop all others.

use super::cached_pods;
use k8s_openapi::api::core::v1::Pod;
use kube::Resource;
use piecework_client::informer::{
    decoding::{self, METADATA},
    object_key,
};
use piecework_codec::Codec;
use piecework_json::Projection::{self, All, AllBut, Nothing, Only};

const OF_POD: Projection =
    Only(&[("metadata", AllBut(&[("deletionTimestamp", Nothing), ("managedFields", Nothing)])), ("status", Only(&[("phase", All)]))]);

pub fn whole<K: Resource<DynamicType = ()> + Codec>(text: &str) -> serde_json::Result<K> {
    decoding::whole(text).or_else(|error| rest(text, Only(&[METADATA]), &error))
}

/// It still counts for its Job, which would otherwise make another.
pub fn pod(text: &str) -> serde_json::Result<Pod> {
    cached_pods::decode(text).or_else(|error| rest(text, OF_POD, &error))
}

fn rest<K: Resource<DynamicType = ()> + Codec>(text: &str, safe: Projection, error: &serde_json::Error) -> serde_json::Result<K> {
    let object: K = decoding::decode(text, safe)?;
    tracing::warn!("little of {} {} can be read: {error}", K::kind(&()), object_key(object.meta()));
    Ok(object)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use k8s_openapi::api::batch::v1::{CronJob, Job};
    use serde_json::json;

    #[test]
    fn what_cannot_be_read_asks_for_nothing() {
        for (time, is_read) in [("2026-01-01T00:00:00Z", true), ("9999-12-31T23:59:59Z", false)] {
            let template = json!({"metadata": {"creationTimestamp": time}});
            let job: Job = whole(&json!({"metadata": {"name": "a"}, "spec": {"template": template}}).to_string()).unwrap();
            assert_eq!((job.metadata.name.as_deref(), job.spec.is_some()), (Some("a"), is_read));
            let spec = json!({"schedule": "@daily", "jobTemplate": template});
            let cron_job: CronJob = whole(&json!({"metadata": {"name": "a"}, "spec": spec}).to_string()).unwrap();
            assert_eq!(!cron_job.spec.schedule.is_empty(), is_read);
            let status =
                pod(&json!({"metadata": {}, "status": {"phase": "Failed", "startTime": time}}).to_string()).unwrap().status.unwrap();
            assert_eq!((status.phase.as_deref(), status.start_time.is_some()), (Some("Failed"), is_read));
        }
    }
}
