//! The machine against which a workload is checked.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, Pod, Secret};

use crate::error::RunError;

/// The objects that a Pod may refer to.
pub struct PodReferences<'a> {
    pub config_maps: &'a [Arc<ConfigMap>],
    pub secrets: &'a [Arc<Secret>],
    /// The bound volumes of the Pod's namespace, by claim name.
    pub volumes: &'a BTreeMap<String, PersistentVolume>,
    /// The handler of the Pod's RuntimeClass.
    pub runtime_handler: Option<&'a str>,
}

/// The machine on which a workload would run.
pub trait CheckHost {
    /// Starts an empty API server without controllers, and returns an administrator's client.
    fn start_server(
        &self,
        with_history: bool,
    ) -> LocalBoxFuture<'_, Result<kube::Client, RunError>>;

    /// Returns the Node that the agent would register.
    fn node(&self) -> &Arc<Node>;

    /// Returns the errors that the agent would report for `pod`, as pairs of field and message.
    fn inspect_pod(&self, pod: &Pod, references: &PodReferences<'_>) -> Vec<(String, String)>;
}
