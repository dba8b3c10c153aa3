//! The caches that all shells share, one watch per kind.
//!
//! In: a client. Out: informers to add handlers to before they run, caches to read. Never: a second watch of the same kind.

mod cached_pods;
mod fallback;
mod finished_jobs;

use crate::{
    Tasks,
    registry::{self, OnlyMetadata},
};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, Job},
        coordination::v1::Lease,
        core::v1::{
            ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ResourceQuota, Secret, Service,
            ServiceAccount,
        },
        discovery::v1::EndpointSlice,
        policy::v1::PodDisruptionBudget,
        rbac::v1::ClusterRole,
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Client, api::ListParams};
use piecework_api::{kinds::Kind, pod};
use piecework_client::Api;
use piecework_client::informer::{Cache, Informer};
use piecework_reconcile::{job::pods::settled, ownership};

/// Index of Pods by the UID of the Job that controls them, without successes that it has counted.
pub const BY_JOB: &str = "job";
/// Index of Pods and disruption budgets by namespace.
pub const BY_NAMESPACE: &str = "namespace";
/// Index of Pods that have not ended by the node they are bound to.
pub const BY_NODE: &str = "node";
/// Index of volumes by "namespace/name" of the claim that they are set aside for, or by [`NOBODY`].
pub const BY_CLAIM_REFERENCE: &str = "claim reference";
/// See [`BY_CLAIM_REFERENCE`].
pub const NOBODY: &str = "";
/// Index of any object by the UIDs of its owners.
pub const BY_OWNER: &str = "owner";

/// What an informer can follow.
pub trait Followed: kube::Resource + Clone + piecework_codec::Codec + std::fmt::Debug + Send + Sync + 'static {}

impl<K: kube::Resource + Clone + piecework_codec::Codec + std::fmt::Debug + Send + Sync + 'static> Followed for K {}

pub struct Watched<K> {
    pub kind: &'static Kind,
    pub informer: Informer<K>,
    pub cache: Cache<K>,
}

/// Makes one informer for each row, in the order of the rows. None can be left out of what is done with all of them.
macro_rules! informers {
    ($($name:ident: $kind:ty,)*) => {
        pub struct Informers {
            $(pub $name: Watched<$kind>,)*
            /// Every other kind that is served, metadata only.
            others: Vec<Watched<OnlyMetadata>>,
        }

        impl Informers {
            fn without_indexes(client: &Client) -> Self {
                let mut rest: Vec<&Kind> = registry::followed().collect();
                Informers {
                    $($name: Watched::new(client, &mut rest),)*
                    others: rest
                        .into_iter()
                        .map(|kind| Watched::of(kind, Api::all_with(client.clone(), &registry::resource(kind))))
                        .collect(),
                }
            }

            /// In the same order each time.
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
}

/// What is done with every kind, whatever its type.
pub trait Visitor {
    fn visit<K: Followed>(&mut self, watched: &mut Watched<K>);
}

impl<K> Watched<K>
where
    K: Followed,
{
    /// Takes the kind out of `rest`: what is left there has no informer of its own type.
    fn new(client: &Client, rest: &mut Vec<&'static Kind>) -> Self
    where
        K: kube::Resource<DynamicType = ()>,
    {
        let place = rest.iter().position(|kind| kind.group == K::group(&()) && kind.kind == K::kind(&()));
        let kind = rest.remove(place.expect("controllers follow kinds that are served, each once"));
        Self::of(kind, Api::all(client.clone()))
    }

    fn of(kind: &'static Kind, api: Api<K>) -> Self {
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

fn owner_uids(meta: &ObjectMeta) -> Vec<String> {
    meta.owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()
}

/// What the index [`BY_CLAIM_REFERENCE`] has for the volume.
pub fn claim_reference(volume: &PersistentVolume) -> String {
    let Some(claim) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return NOBODY.to_owned() };
    format!("{}/{}", claim.namespace.as_deref().unwrap_or_default(), claim.name.as_deref().unwrap_or_default())
}

impl Informers {
    pub fn new(client: &Client) -> Self {
        let mut informers = Self::without_indexes(client);
        informers.cron_jobs.informer.set_decoder(fallback::whole);
        informers.jobs.informer.set_decoder(fallback::whole);
        informers.jobs.informer.set_transform(finished_jobs::reduce);
        let pods = &mut informers.pods.informer;
        pods.set_decoder(fallback::pod);
        pods.set_transform(cached_pods::reduce);
        pods.add_index(BY_JOB, |pod: &Pod| {
            let owner = ownership::controller(&pod.metadata).filter(|owner| owner.kind == "Job" && !settled(pod));
            owner.map(|owner| owner.uid.clone()).into_iter().collect()
        });
        pods.add_index(BY_NODE, |pod: &Pod| pod::node(pod).filter(|_| !pod::has_ended(pod)).map(str::to_owned).into_iter().collect());
        pods.add_index(BY_NAMESPACE, |pod: &Pod| pod.metadata.namespace.iter().cloned().collect());
        informers.volumes.informer.add_index(BY_CLAIM_REFERENCE, |volume: &PersistentVolume| vec![claim_reference(volume)]);
        informers
    }

    /// Follows no more than the Job controller needs: a foreign server may allow no more. What only shortens a wait (accounts, quotas) is
    /// not there.
    pub fn run_jobs(mut self, tasks: &mut Tasks) {
        self.pods.informer.set_transform(cached_pods::reduce_for_jobs);
        self.jobs.run(tasks);
        self.pods.run(tasks);
    }

    /// The same for Jobs and CronJobs.
    pub fn run_workloads(mut self, tasks: &mut Tasks) {
        self.pods.informer.set_transform(cached_pods::reduce_for_jobs);
        self.jobs.run(tasks);
        self.pods.run(tasks);
        self.cron_jobs.run(tasks);
    }
}
