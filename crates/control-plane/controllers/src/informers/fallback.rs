//! Decoders that fall back to metadata for objects that the typed structs cannot represent.
//!
//! kube-apiserver accepts some, such as timestamps late in the year 9999. Without a fallback, one
//! such object would fail the whole list and stop all Jobs.

use k8s_openapi::api::core::v1::Pod;
use kube::Resource;
use piecework_client::informer::{
    decoding::{self, METADATA},
    object_key,
};
use piecework_codec::Codec;
use piecework_json::Projection::{self, All, AllBut, Nothing, Only};

use super::cached_pods;

const MINIMAL_POD_FIELDS: Projection = Only(&[
    ("metadata", AllBut(&[("deletionTimestamp", Nothing), ("managedFields", Nothing)])),
    ("status", Only(&[("phase", All)])),
]);

/// Decodes a Job or CronJob, falling back to its metadata.
pub fn decode_object<K: Resource<DynamicType = ()> + Codec>(text: &str) -> serde_json::Result<K> {
    decoding::decode_full(text).or_else(|error| decode_partial(text, Only(&[METADATA]), &error))
}

/// Decodes a Pod, falling back to its metadata and phase so that its Job does not replace it.
pub fn decode_pod(text: &str) -> serde_json::Result<Pod> {
    cached_pods::decode(text).or_else(|error| decode_partial(text, MINIMAL_POD_FIELDS, &error))
}

fn decode_partial<K: Resource<DynamicType = ()> + Codec>(
    text: &str,
    projection: Projection,
    error: &serde_json::Error,
) -> serde_json::Result<K> {
    let object: K = decoding::decode(text, projection)?;
    tracing::warn!(
        "failed to decode {} {}; using only its metadata: {error}",
        K::kind(&()),
        object_key(object.meta())
    );
    Ok(object)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::batch::v1::{CronJob, Job};
    use serde_json::json;

    use super::*;

    #[test]
    fn falls_back_for_unrepresentable_timestamps() {
        for (time, is_decoded) in [("2026-01-01T00:00:00Z", true), ("9999-12-31T23:59:59Z", false)]
        {
            let template = json!({"metadata": {"creationTimestamp": time}});
            let job: Job = decode_object(
                &json!({"metadata": {"name": "a"}, "spec": {"template": template}}).to_string(),
            )
            .unwrap();
            assert_eq!((job.metadata.name.as_deref(), job.spec.is_some()), (Some("a"), is_decoded));
            let spec = json!({"schedule": "@daily", "jobTemplate": template});
            let cron_job: CronJob =
                decode_object(&json!({"metadata": {"name": "a"}, "spec": spec}).to_string())
                    .unwrap();
            assert_eq!(!cron_job.spec.schedule.is_empty(), is_decoded);
            let status = decode_pod(
                &json!({"metadata": {}, "status": {"phase": "Failed", "startTime": time}})
                    .to_string(),
            )
            .unwrap()
            .status
            .unwrap();
            assert_eq!(
                (status.phase.as_deref(), status.start_time.is_some()),
                (Some("Failed"), is_decoded)
            );
        }
    }
}
