//! The controllers of the kinds that keep Pods running (spec/workloads.md).
//!
//! The caches only decide whether there is work. A sync that would write reads its objects from the
//! API and plans again, so neither a stale cache nor a restart can create surplus Pods.

mod dependents;
mod deployment;
mod replica_set;
pub mod scales;
mod stateful_set;

use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use kube::{Client, Resource};
use piecework_client::{
    Api,
    clock::Clock,
    owner::object_reference,
    recorder::{EventNote, EventType, Recorder},
    workqueue::Workqueue,
};
use piecework_fairness::flow_id;

use crate::{
    Tasks,
    informers::{Informers, Watchable},
    worker::CONFLICT_RETRY,
};

/// A typed kind whose objects have a namespace.
trait Namespaced: Watchable + Resource<DynamicType = (), Scope = NamespaceResourceScope> {}

impl<K: Watchable + Resource<DynamicType = (), Scope = NamespaceResourceScope>> Namespaced for K {}

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    tasks: &mut Tasks,
) {
    let build_context = |component| Context {
        client: client.clone(),
        recorder: Recorder::new(client.clone(), component, clock.clone()),
        clock: clock.clone(),
    };
    let context = build_context("replicaset-controller");
    replica_set::start(informers, |all| &mut all.replica_sets, context, tasks);
    let context = build_context("replication-controller");
    replica_set::start(informers, |all| &mut all.replication_controllers, context, tasks);
    deployment::start(informers, build_context("deployment-controller"), tasks);
    stateful_set::start(informers, build_context("statefulset-controller"), tasks);
}

/// A controller's access to the API and the time.
struct Context {
    client: Client,
    recorder: Recorder,
    clock: Arc<dyn Clock>,
}

impl Context {
    /// Returns the API of kind `K` in the namespace of `owner`.
    fn api<K: Namespaced>(&self, owner: &impl Namespaced) -> Api<K> {
        Api::namespaced(self.client.clone(), owner.meta().namespace.as_deref().unwrap_or_default())
    }

    fn publish(
        &self,
        owner: &impl Namespaced,
        event_type: EventType,
        reason: &str,
        message: String,
    ) {
        let object = object_reference(owner);
        self.recorder.publish(EventNote { object, event_type, reason: reason.into(), message });
    }
}

/// Creates a queue of object keys that is fair between namespaces.
fn create_queue(tasks: &mut Tasks) -> Workqueue<String> {
    let queue = Workqueue::fair(CONFLICT_RETRY, |key: &String| {
        [flow_id(key.split_once('/').map(|(namespace, _)| namespace)), 0]
    });
    tasks.requeue_on_clock_jump(&queue);
    queue
}
