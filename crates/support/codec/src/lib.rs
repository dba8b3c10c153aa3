//! JSON encoding and decoding of Kubernetes types, compiled once.
//!
//! The serde code of `k8s-openapi` is generic, so every crate that calls it compiles its own copy
//! for each serializer and deserializer type. [`Codec`] puts that code behind two non-generic
//! functions per type. Use it instead of `serde_json` for Kubernetes objects, and add new kinds to
//! the list at the end of this file.
//!
//! ```
//! use k8s_openapi::api::core::v1::Pod;
//! use piecework_codec::Codec;
//!
//! let pod = Pod::from_json(r#"{"metadata":{"name":"pi"}}"#)?;
//! let value = piecework_codec::to_value(&pod)?;
//! assert_eq!(value["metadata"]["name"].as_str(), Some("pi"));
//! # Ok::<(), serde_json::Error>(())
//! ```

use k8s_openapi::{api, apiextensions_apiserver::pkg::apis::apiextensions};
use piecework_json::Value;
use serde::Serialize;
use serde_json::Result;

/// Initial size of the output buffer, enough for most request bodies.
const INITIAL_BUFFER_BYTES: usize = 1024;

/// A type with precompiled JSON conversions.
pub trait Codec: Sized {
    /// Parses a JSON document.
    ///
    /// # Errors
    /// Fails if `text` is not valid JSON or does not match the type.
    fn from_json(text: &str) -> Result<Self>;

    /// Serializes to compact JSON.
    ///
    /// # Errors
    /// Fails if a field has no JSON representation.
    fn to_json(&self) -> Result<Vec<u8>>;
}

/// Converts a [`Value`] or a [`serde_json::Value`] to a typed object.
///
/// # Errors
/// Fails if the value does not match `T`.
pub fn from_value<T: Codec>(value: impl Serialize) -> Result<T> {
    T::from_json(&serde_json::to_string(&value)?)
}

/// Converts a typed object to a [`Value`].
///
/// # Errors
/// Fails if a field has no JSON representation.
pub fn to_value(object: &impl Codec) -> Result<Value> {
    piecework_json::from_slice(&object.to_json()?)
}

// `inline(never)` stops rustc from treating the wrappers as inlinable across crates, which would
// move code generation back into the callers.
macro_rules! impl_codec {
    ($($type:ty,)*) => {$(
        impl Codec for $type {
            #[inline(never)]
            fn from_json(text: &str) -> Result<Self> {
                serde_json::from_str(text)
            }

            #[inline(never)]
            fn to_json(&self) -> Result<Vec<u8>> {
                let mut buffer = Vec::with_capacity(INITIAL_BUFFER_BYTES);
                serde_json::to_writer(&mut buffer, self)?;
                Ok(buffer)
            }
        }
    )*};
}

impl_codec! {
    // Kinds.
    api::apps::v1::ControllerRevision,
    api::apps::v1::Deployment,
    api::apps::v1::ReplicaSet,
    api::apps::v1::StatefulSet,
    api::authentication::v1::SelfSubjectReview,
    api::authentication::v1::TokenRequest,
    api::authorization::v1::SubjectAccessReview,
    api::batch::v1::CronJob,
    api::batch::v1::Job,
    api::certificates::v1::CertificateSigningRequest,
    api::coordination::v1::Lease,
    api::core::v1::Binding,
    api::core::v1::ConfigMap,
    api::core::v1::Endpoints,
    api::core::v1::Event,
    api::core::v1::LimitRange,
    api::core::v1::Namespace,
    api::core::v1::Node,
    api::core::v1::PersistentVolume,
    api::core::v1::PersistentVolumeClaim,
    api::core::v1::Pod,
    api::core::v1::ReplicationController,
    api::core::v1::ResourceQuota,
    api::core::v1::Secret,
    api::core::v1::Service,
    api::core::v1::ServiceAccount,
    api::discovery::v1::EndpointSlice,
    api::networking::v1::NetworkPolicy,
    api::node::v1::RuntimeClass,
    api::policy::v1::PodDisruptionBudget,
    api::rbac::v1::ClusterRole,
    api::rbac::v1::Role,
    api::scheduling::v1::PriorityClass,
    api::storage::v1::StorageClass,
    apiextensions::v1::CustomResourceDefinition,
    // Parts of kinds.
    api::batch::v1::JobSpec,
    api::core::v1::Affinity,
    api::core::v1::Container,
    api::core::v1::PodSpec,
    api::core::v1::PodStatus,
    api::core::v1::PodTemplateSpec,
    api::core::v1::TopologySpreadConstraint,
    api::rbac::v1::PolicyRule,
    kube_core::ObjectMeta,
    // Untyped objects.
    kube_core::DynamicObject,
    kube_core::PartialObjectMeta,
    serde_json::Value,
}
