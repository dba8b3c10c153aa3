//! Object references.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Resource;

/// Builds a reference for an Event or Binding, including the UID and resource version.
pub fn object_reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    ObjectReference {
        resource_version: object.meta().resource_version.clone(),
        ..object.object_ref(&())
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::batch::v1::Job;

    use super::*;

    #[test]
    fn object_reference_sets_all_fields() {
        let mut job = Job::default();
        job.metadata.name = Some("pi".into());
        job.metadata.namespace = Some("ns".into());
        job.metadata.uid = Some("u1".into());
        job.metadata.resource_version = Some("7".into());
        let reference = object_reference(&job);
        assert_eq!(reference.api_version.as_deref(), Some("batch/v1"));
        assert_eq!(reference.kind.as_deref(), Some("Job"));
        assert_eq!(reference.namespace.as_deref(), Some("ns"));
        assert_eq!(reference.name.as_deref(), Some("pi"));
        assert_eq!(reference.uid.as_deref(), Some("u1"));
        assert_eq!(reference.resource_version.as_deref(), Some("7"));
    }
}
