//! The informers shared by all controllers, one per kind.
//!
//! Jobs and their waiting Pods are packed (ADR 0052), so avoid reading all of them.

mod cached_pods;
pub mod definitions;
mod fallback;
mod finished_jobs;

use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, Deployment, ReplicaSet, StatefulSet},
        batch::v1::{CronJob, Job},
        coordination::v1::Lease,
        core::v1::{
            ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
            ReplicationController, ResourceQuota, Secret, Service, ServiceAccount,
        },
        discovery::v1::EndpointSlice,
        policy::v1::PodDisruptionBudget,
        rbac::v1::ClusterRole,
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Client, api::ListParams};
use piecework_api::{kinds::Kind, owner::GroupKind, pod};
use piecework_client::{
    Api,
    informer::{Cache, Informer, PackingPolicy},
};
use piecework_reconcile::{batch::dependencies, job::pods::is_settled, ownership};

use crate::{
    Tasks, limits,
    registry::{self, OnlyMetadata, ServedKind},
};

/// Index of Pods by the UID of their controlling Job, excluding counted successes.
pub const BY_JOB: &str = "job";
/// Index of Pods and disruption budgets by namespace.
pub const BY_NAMESPACE: &str = "namespace";
/// Index of non-terminal Pods by node.
pub const BY_NODE: &str = "node";
/// Index of volumes by the `namespace/name` of their claim, or by [`UNCLAIMED`].
pub const BY_CLAIM_REFERENCE: &str = "claim reference";
/// The [`BY_CLAIM_REFERENCE`] value of volumes without a claim.
pub const UNCLAIMED: &str = "";
/// Index of any object by the UIDs of its owners.
pub const BY_OWNER: &str = "owner";

/// The bounds that an informer requires of a kind.
pub trait Watchable:
    kube::Resource + Clone + piecework_codec::Codec + std::fmt::Debug + Send + Sync + 'static
{
}

impl<K: kube::Resource + Clone + piecework_codec::Codec + std::fmt::Debug + Send + Sync + 'static>
    Watchable for K
{
}

/// The informer and cache of one kind.
pub struct Watched<K> {
    pub kind: ServedKind,
    pub informer: Informer<K>,
    pub cache: Cache<K>,
}

/// Defines `Informers` with one field per row, so that operations on all informers cannot miss one.
macro_rules! informers {
    ($($name:ident: $kind:ty,)*) => {
        pub struct Informers {
            $(pub $name: Watched<$kind>,)*
            /// Metadata-only informers for all other built-in kinds.
            others: Vec<Watched<OnlyMetadata>>,
        }

        impl Informers {
            fn without_indexes(client: &Client) -> Self {
                let mut rest: Vec<&Kind> = registry::watched_kinds().collect();
                Informers {
                    $($name: Watched::new(client, &mut rest),)*
                    others: rest
                        .into_iter()
                        .map(|kind| Watched::metadata_only(client, ServedKind::from_built_in(kind)))
                        .collect(),
                }
            }

            /// Visits every informer in a fixed order.
            pub fn each(&mut self, visitor: &mut impl Visitor) {
                $(visitor.visit(&mut self.$name);)*
                self.others.iter_mut().for_each(|other| visitor.visit(other));
            }

            pub fn run(self, tasks: &mut Tasks) {
                $(self.$name.run(tasks);)*
                self.others.into_iter().for_each(|other| other.run(tasks));
            }
        }
    };
}

informers! {
    jobs: Job,
    cron_jobs: CronJob,
    pods: Pod,
    nodes: Node,
    leases: Lease,
    namespaces: Namespace,
    config_maps: ConfigMap,
    secrets: Secret,
    service_accounts: ServiceAccount,
    cluster_roles: ClusterRole,
    disruption_budgets: PodDisruptionBudget,
    quotas: ResourceQuota,
    services: Service,
    endpoints: Endpoints,
    endpoint_slices: EndpointSlice,
    claims: PersistentVolumeClaim,
    volumes: PersistentVolume,
    storage_classes: StorageClass,
    deployments: Deployment,
    replica_sets: ReplicaSet,
    replication_controllers: ReplicationController,
    stateful_sets: StatefulSet,
    controller_revisions: ControllerRevision,
    definitions: definitions::CustomResourceDefinition,
}

/// An operation that is generic over the kind.
pub trait Visitor {
    /// Applies the operation to the informer of one kind.
    fn visit<K: Watchable>(&mut self, watched: &mut Watched<K>);
}

impl<K> Watched<K>
where
    K: Watchable,
{
    /// Creates a typed informer and removes its kind from `rest`.
    fn new(client: &Client, rest: &mut Vec<&'static Kind>) -> Self
    where
        K: kube::Resource<DynamicType = ()>,
    {
        let index =
            rest.iter().position(|kind| kind.group == K::group(&()) && kind.kind == K::kind(&()));
        let kind = rest.remove(index.expect("each typed informer has a distinct served kind"));
        Self::with_api(ServedKind::from_built_in(kind), Api::all(client.clone()))
    }

    fn with_api(kind: ServedKind, api: Api<K>) -> Self {
        let (mut informer, cache) = Informer::new(api, ListParams::default());
        informer.add_index(BY_OWNER, |object: &K| owner_uids(object.meta()));
        Watched { kind, informer, cache }
    }

    fn run(self, tasks: &mut Tasks) {
        let informer = self.informer;
        tasks.spawn(async move {
            informer.run().await;
        });
    }
}

impl Watched<OnlyMetadata> {
    /// Creates an informer for the metadata of a kind, without starting it.
    pub fn metadata_only(client: &Client, kind: ServedKind) -> Self {
        let api = Api::all_with(client.clone(), &kind.resource);
        Self::with_api(kind, api)
    }
}

fn build_packing_policy<K>(is_packable: fn(&K) -> bool, recent_objects: usize) -> PackingPolicy<K> {
    PackingPolicy { is_packable, recent_objects, max_group_size: limits::MAX_PACKED_GROUP_SIZE }
}

fn owner_uids(meta: &ObjectMeta) -> Vec<String> {
    meta.owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()
}

/// Returns the volume's [`BY_CLAIM_REFERENCE`] value.
pub fn format_claim_reference(volume: &PersistentVolume) -> String {
    let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else {
        return UNCLAIMED.to_owned();
    };
    format!(
        "{}/{}",
        claim.namespace.as_deref().unwrap_or_default(),
        claim.name.as_deref().unwrap_or_default()
    )
}

impl Informers {
    /// Creates informers with the default limit.
    #[cfg(test)]
    pub fn new(client: &Client) -> Self {
        Self::with_decoded_limit(client, limits::RECENT_DECODED_OBJECTS)
    }

    /// Creates all informers with the shared decoders and indexes, without starting them. `limit`
    /// is [`crate::Options::recent_decoded_objects`].
    pub fn with_decoded_limit(client: &Client, limit: usize) -> Self {
        let mut informers = Self::without_indexes(client);
        informers.definitions.informer.set_decoder(definitions::decode);
        informers.cron_jobs.informer.set_decoder(fallback::decode_object);
        informers.jobs.informer.set_decoder(fallback::decode_object);
        informers.jobs.informer.set_transform(finished_jobs::strip);
        // Each search for a dependency cycle may read all Jobs that wait for others.
        let is_independent = |job: &Job| dependencies::find_pending(job).is_empty();
        informers.jobs.informer.set_packing(build_packing_policy(is_independent, limit));
        let pods = &mut informers.pods.informer;
        pods.set_packing(build_packing_policy(cached_pods::is_waiting, limit));
        pods.set_decoder(fallback::decode_pod);
        pods.set_transform(cached_pods::strip);
        pods.add_index(BY_JOB, |pod: &Pod| {
            let owner = ownership::controller(&pod.metadata)
                .filter(|owner| GroupKind::JOB.matches(owner) && !is_settled(pod));
            owner.map(|owner| owner.uid.clone()).into_iter().collect()
        });
        pods.add_index(BY_NODE, |pod: &Pod| {
            pod::node(pod)
                .filter(|_| !pod::has_terminated(pod))
                .map(str::to_owned)
                .into_iter()
                .collect()
        });
        pods.add_index(BY_NAMESPACE, |pod: &Pod| pod.metadata.namespace.iter().cloned().collect());
        informers.volumes.informer.add_index(BY_CLAIM_REFERENCE, |volume: &PersistentVolume| {
            vec![format_claim_reference(volume)]
        });
        informers
    }

    /// Spawns only the Job and Pod informers, since an external cluster may not permit more.
    /// ServiceAccounts and quotas would only shorten retries.
    pub fn run_jobs(mut self, tasks: &mut Tasks) {
        self.pods.informer.set_transform(cached_pods::strip_for_jobs);
        self.jobs.run(tasks);
        self.pods.run(tasks);
    }

    /// Like [`Self::run_jobs`], plus the CronJob informer.
    pub fn run_workloads(mut self, tasks: &mut Tasks) {
        self.pods.informer.set_transform(cached_pods::strip_for_jobs);
        self.jobs.run(tasks);
        self.pods.run(tasks);
        self.cron_jobs.run(tasks);
    }
}
