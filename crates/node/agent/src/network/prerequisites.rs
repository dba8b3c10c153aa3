//! Checks the cluster prerequisites of the Pod network.
//!
//! The agent also does the work of kube-proxy and of a network plugin, so it reads more than
//! kube-apiserver's Node authorizer allows. The Node stays NotReady until those reads succeed.

use std::fmt::Debug;

use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use kube::{Client, Resource, api::ListParams};
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    error_log::format_api_error,
};
use piecework_codec::Codec;
use tokio::sync::watch;

use super::routes;
use crate::{
    Options,
    limits::{NODE_RETRY_BASE, NODE_RETRY_CAP},
};

/// Why the Node must stay NotReady.
#[derive(Debug, thiserror::Error)]
enum PrerequisiteError {
    #[error(
        "the agent is forbidden to list {resource}; \
         apply piecework's deploy/agent/rbac.yaml to the cluster"
    )]
    Forbidden { resource: String },
    #[error("failed to list {resource}: {}", format_api_error(source))]
    List { resource: String, source: Box<kube::Error> },
    #[error("failed to get the Node: {}", format_api_error(.0))]
    GetNode(Box<kube::Error>),
    #[error("the Node has no IPv4 spec.podCIDR yet (--wait-for-pod-cidr)")]
    NoPodCidr,
}

/// The checks that apply to one node.
pub(crate) struct Prerequisites {
    client: Client,
    node: String,
    needs_services: bool,
    needs_routes: bool,
    needs_pod_cidr: bool,
}

impl Prerequisites {
    pub(crate) fn new(options: &Options, client: Client) -> Self {
        Prerequisites {
            client,
            node: options.node_name.clone(),
            needs_services: options.cluster.is_some(),
            needs_routes: options.cluster.is_some() && !options.registration.address.is_loopback(),
            needs_pod_cidr: options.registration.wait_for_pod_cidr,
        }
    }

    /// Runs the checks once and publishes the first failure, or `None`, as the NotReady message.
    pub(crate) async fn report(&self, not_ready: &watch::Sender<Option<String>>) {
        let message = self.check().await.err().map(|reason| format!("Pods cannot start: {reason}"));
        if not_ready.send_replace(message.clone()) != message
            && let Some(message) = message
        {
            tracing::warn!("this node is not ready: {message}");
        }
    }

    /// Repeats [`Self::report`] for as long as its last run failed.
    pub(crate) async fn wait(&self, not_ready: &watch::Sender<Option<String>>) {
        let mut backoff = Backoff::new(RetryLimits { base: NODE_RETRY_BASE, cap: NODE_RETRY_CAP });
        while not_ready.borrow().is_some() {
            tokio::time::sleep(backoff.record_failure()).await;
            self.report(not_ready).await;
        }
    }

    async fn check(&self) -> Result<(), PrerequisiteError> {
        if self.needs_services {
            self.check_list::<Service>().await?;
            self.check_list::<EndpointSlice>().await?;
        }
        if self.needs_routes {
            self.check_list::<Node>().await?;
        }
        if self.needs_pod_cidr {
            let node = Api::<Node>::all(self.client.clone()).get_opt(&self.node).await;
            let node = node.map_err(|error| PrerequisiteError::GetNode(error.into()))?;
            node.as_ref().and_then(routes::pod_cidr).ok_or(PrerequisiteError::NoPodCidr)?;
        }
        Ok(())
    }

    async fn check_list<K: Resource<DynamicType = ()> + Clone + Codec + Debug>(
        &self,
    ) -> Result<(), PrerequisiteError> {
        let resource = K::plural(&()).into_owned();
        match Api::<K>::all(self.client.clone()).list(&ListParams::default().limit(1)).await {
            Ok(_) => Ok(()),
            // `sync` tolerates kinds that the server does not serve.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                Err(PrerequisiteError::Forbidden { resource })
            }
            Err(error) => Err(PrerequisiteError::List { resource, source: error.into() }),
        }
    }
}
