//! Enforces NetworkPolicies on the built-in Pod network (ADR 0045).
//!
//! A sandbox is ready only when the packet filter reflects a list of the policies that was
//! requested after the sandbox was created.

mod compile;
mod peers;
mod sync;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use piecework_api::pod::has_terminated;
use piecework_client::{
    error_log::format_api_error,
    informer::{Delta, Informer},
};
use piecework_runtime::{ContainerState, SandboxStatus};
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use self::compile::{Endpoint, Endpoints, PodIdentity};
pub use self::sync::run;
use crate::limits::POLICY_WAIT;

/// Why a Pod's NetworkPolicies are not in force. All Pods that wait for a sync get its error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PolicyError {
    #[error("timed out listing NetworkPolicies")]
    ListTimedOut,
    #[error("failed to read NetworkPolicies: {}", format_api_error(.0))]
    List(Arc<kube::Error>),
    #[error("timed out applying NetworkPolicies")]
    ApplyTimedOut,
    #[error("failed to apply NetworkPolicies: {0}")]
    Apply(Arc<piecework_runtime::Error>),
    #[error(
        "NetworkPolicy {policy} selects the Pod, but node {node:?} cannot enforce \
         NetworkPolicies: {reason}"
    )]
    Unenforceable { policy: String, node: String, reason: String },
}

/// The handle through which Pod workers and informers reach the sync loop.
#[derive(Default)]
pub struct PolicyEnforcer {
    state: Mutex<EnforcerState>,
    /// Wakes the loop at once, because a Pod is waiting.
    requested: Notify,
    /// Wakes the loop at a limited rate.
    changed: Notify,
}

#[derive(Default)]
struct EnforcerState {
    /// The sandboxes on the Pod network. Their addresses reach the Pod status only later.
    local: Endpoints,
    /// Addresses of new sandboxes, which may have a previous Pod's tracked connections.
    reassigned: BTreeSet<Ipv4Addr>,
    requests: Vec<StartRequest>,
    /// Whether a policy or namespace has changed since the last list.
    is_outdated: bool,
}

/// A Pod that waits for its rules.
struct StartRequest {
    pod: Arc<PodIdentity>,
    reply: oneshot::Sender<Result<(), PolicyError>>,
}

impl PolicyEnforcer {
    /// Updates the rules when the labels of one of this node's Pods change.
    pub fn watch_labels(self: &Arc<Self>, informer: &mut Informer<Pod>) {
        let enforcer = Arc::clone(self);
        informer.add_handler(move |delta| {
            if let Delta::Updated { old, new } = delta
                && old.metadata.labels != new.metadata.labels
                && !has_terminated(new)
            {
                enforcer.changed.notify_one();
            }
        });
    }

    /// Registers the sandboxes of a previous run. Call this before the Pod informer starts.
    pub fn adopt(&self, sandboxes: &[SandboxStatus]) {
        self.state.lock().local.extend(sandboxes.iter().filter_map(|sandbox| {
            Some((parse_address(sandbox)?, Endpoint { uid: sandbox.id.clone(), identity: None }))
        }));
    }

    /// Waits until all policies that exist now apply to the sandbox.
    ///
    /// # Errors
    ///
    /// Fails if the policies cannot be read or programmed in time, or if one selects the Pod and
    /// this node cannot enforce it. No container may start then.
    pub async fn protect(&self, pod: &Pod, sandbox: &SandboxStatus) -> Result<(), PolicyError> {
        let pod = Arc::new(PodIdentity::from_pod(pod));
        let (reply, result) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if let Some(address) = parse_address(sandbox) {
                let uid = sandbox.id.clone();
                let identity = Some(Arc::clone(&pod));
                state.local.retain(|_, endpoint| endpoint.uid != uid);
                state.local.insert(address, Endpoint { uid, identity });
                let mut states = sandbox.containers.values().map(|container| &container.state);
                if !states.any(|state| matches!(state, ContainerState::Running { .. })) {
                    state.reassigned.insert(address);
                }
            }
            state.requests.retain(|request| !request.reply.is_closed());
            state.requests.push(StartRequest { pod, reply });
        }
        self.requested.notify_one();
        match timeout(POLICY_WAIT, result).await {
            Ok(Ok(result)) => result,
            _ => Err(PolicyError::ApplyTimedOut),
        }
    }

    /// Drops the rules of a removed sandbox.
    pub fn forget(&self, uid: &str) {
        self.state.lock().local.retain(|_, endpoint| endpoint.uid != uid);
        self.changed.notify_one();
    }

    fn mark_outdated(&self) {
        self.state.lock().is_outdated = true;
        self.changed.notify_one();
    }
}

fn parse_address(sandbox: &SandboxStatus) -> Option<Ipv4Addr> {
    sandbox.ip.as_deref()?.parse().ok()
}
