//! Admission plugins: rules that depend on other objects or on the requester.
//!
//! A create runs mutating webhooks, `mutate_early`, the kind's strategy, `mutate`, validation,
//! `check`, validating webhooks and finally quota charging. Quota is charged inside the write's
//! retry loop, because it commits in the same transaction as the object. The only change after
//! validation is allocation for an updated Service. The pure rules are in
//! `piecework_api::admission`.

pub(crate) mod certificates;
mod cluster_ips;
pub(crate) mod definition_names;
mod event_rate;
pub(crate) mod finalizers;
pub(crate) mod limit_ranges;
mod mountable_secrets;
pub(crate) mod namespace_lifecycle;
mod network_policies;
mod node_ports;
mod persistent_volumes;
mod pod_cidrs;
mod pod_security;
pub(crate) mod priorities;
pub(crate) mod quota;
mod runtime_classes;
pub(crate) mod service_account;
pub(crate) mod token_secret;
pub(crate) mod token_volume;
mod tolerations;
pub(crate) mod topology_labels;
mod volume_drivers;
pub(crate) mod webhooks;

use std::sync::{Arc, OnceLock};

use piecework_api::{
    defaults, kinds::Kind, node_port, status::Status, strategy::apply_pod_admission_defaults,
};
use piecework_batch_api::team::AccountId;
use piecework_content::Repository;
use piecework_json::Value;
use piecework_store::{Expect, Op};
use tokio::sync::MutexGuard;
pub use tolerations::NodeLossTolerations;

use self::{event_rate::EventRateLimit, quota::QuotaLocks, webhooks::Webhooks};
use crate::{
    authn::Authenticator,
    authz::{self, Attributes, Authorizer, ResourceAttributes, nodes},
    batch::{
        admission::{
            accounts, containers, interventions, job_account, job_webhooks, membership, parent_job,
            storage_budget, submitter, uploads,
        },
        content::Content,
    },
    cluster_info::ClusterInfo,
    error::{ApiError, ApiResult},
    identity::{Identity, is_control_plane},
    outbound::webhook_client::WebhookClient,
    random::Identifiers,
    storage::{Storage, lookup},
    strategy::{KindStrategy, Plugin},
};

/// The configuration, locks and lower layers that admission plugins use.
pub(crate) struct Admission {
    pub(crate) storage: Arc<Storage>,
    pub(crate) authenticator: Arc<Authenticator>,
    authorizer: Arc<Authorizer>,
    identifiers: Arc<Identifiers>,
    cluster: Arc<ClusterInfo>,
    /// Overrides the default tolerations of new Pods.
    pub(crate) tolerations: OnceLock<NodeLossTolerations>,
    /// Unset if this server runs no controllers.
    pub(crate) webhook_check: OnceLock<job_webhooks::WebhookCheck>,
    /// Unset if a node may be able to run every container.
    pub(crate) container_refusal: OnceLock<containers::ContainerRefusal>,
    /// Unset if this server stores no content.
    pub(crate) content: OnceLock<Arc<Content>>,
    /// Unset if this server runs as root.
    pub(crate) server_account: OnceLock<AccountId>,
    /// Whether this server shows the records of other servers' namespaces.
    pub(crate) shares_history: OnceLock<bool>,
    pub(crate) webhooks: Webhooks,
    event_rate: EventRateLimit,
    quota_locks: QuotaLocks,
    /// Serializes allocations of cluster IPs, node ports, Pod CIDRs and custom resource names.
    allocation_lock: tokio::sync::Mutex<()>,
}

impl Admission {
    pub(crate) fn new(
        storage: Arc<Storage>,
        authenticator: Arc<Authenticator>,
        authorizer: Arc<Authorizer>,
        identifiers: Arc<Identifiers>,
        cluster: Arc<ClusterInfo>,
        webhook_client: Arc<WebhookClient>,
    ) -> Self {
        Admission {
            storage,
            authenticator,
            authorizer,
            identifiers,
            cluster,
            tolerations: OnceLock::new(),
            webhook_check: OnceLock::new(),
            container_refusal: OnceLock::new(),
            content: OnceLock::new(),
            server_account: OnceLock::new(),
            shares_history: OnceLock::new(),
            webhooks: Webhooks::new(webhook_client),
            event_rate: EventRateLimit::default(),
            quota_locks: QuotaLocks::default(),
            allocation_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Called after an object was removed. Frees the content of a Namespace.
    pub(crate) async fn observe_removal(&self, kind: &Kind, object: &Value) {
        if let Some(content) = self.content.get()
            && KindStrategy::for_kind(kind).is_namespace
        {
            Box::pin(content.request_collection(Some(piecework_api::meta::name(object)))).await;
        }
    }
}

/// The context of a write under admission.
pub(crate) struct AdmissionReview<'a> {
    pub(crate) admission: &'a Admission,
    pub(crate) requester: &'a Identity,
    pub(crate) kind: &'a Kind,
    pub(crate) namespace: Option<&'a str>,
    /// The name used in messages. For generated names this is the prefix, so that Events from
    /// repeated attempts are aggregated.
    pub(crate) display_name: &'a str,
    /// The stored object, or `None` on create.
    pub(crate) old: Option<&'a Value>,
    pub(crate) dry_run: bool,
    /// Starts empty. Lets the plugins share one read of the Namespace.
    pub(crate) namespace_cache: OnceLock<Option<Value>>,
    /// Starts empty. Protects the object's upload until the write has ended.
    pub(crate) upload: OnceLock<Repository>,
}

impl AdmissionReview<'_> {
    pub(crate) fn plugins(&self) -> &'static [Plugin] {
        KindStrategy::for_kind(self.kind).admission
    }

    pub(crate) fn forbid(&self, reason: &str) -> ApiError {
        Status::forbidden(self.kind, self.display_name, reason).into()
    }

    /// Returns whether the write creates `object` or changes the part at this JSON pointer.
    pub(crate) fn changes(&self, object: &Value, pointer: &str) -> bool {
        self.old.is_none_or(|old| old.pointer(pointer) != object.pointer(pointer))
    }

    pub(crate) async fn find_namespace(&self) -> ApiResult<Option<Value>> {
        let Some((kind, name)) = namespace_lifecycle::kind().zip(self.namespace) else {
            return Ok(None);
        };
        if let Some(cached) = self.namespace_cache.get() {
            return Ok(cached.clone());
        }
        let found = lookup::find(&self.admission.storage, kind, None, name).await?;
        Ok(self.namespace_cache.get_or_init(|| found.map(|stored| stored.object.clone())).clone())
    }

    /// Returns whether `user` has the verb `use` on a class, in the request's namespace.
    pub(crate) async fn may_use(
        &self,
        user: &Identity,
        group: &str,
        resource: &str,
        name: &str,
    ) -> ApiResult<bool> {
        let action = Attributes::Resource(ResourceAttributes {
            verb: "use".into(),
            group: group.into(),
            resource: resource.into(),
            namespace: self.namespace.unwrap_or_default().into(),
            name: name.into(),
            ..ResourceAttributes::default()
        });
        Ok(authz::check_access(&self.admission.authorizer, user, &action).await?.is_some())
    }

    /// Returns whether the requester could create the object in `kube-system`, as administrators
    /// and controllers can.
    pub(crate) async fn is_from_administrator(&self) -> ApiResult<bool> {
        // An operator can write to every namespace, but copies what its users ask for.
        if self.requester.in_group("system:serviceaccounts") && !is_control_plane(self.requester) {
            return Ok(false);
        }
        let action = Attributes::Resource(ResourceAttributes {
            verb: "create".into(),
            group: self.kind.group.to_string(),
            resource: self.kind.plural.to_string(),
            namespace: "kube-system".into(),
            ..ResourceAttributes::default()
        });
        let authorizer = &self.admission.authorizer;
        Ok(authz::check_access(authorizer, self.requester, &action).await?.is_some())
    }
}

/// Store key written by every allocation of a cluster IP, node port or Pod CIDR. If two servers
/// allocate concurrently, one conflicts and retries. All server versions must use the same key.
pub(crate) const ALLOCATION_KEY: &str = "/turns/services";

/// Holds the allocation lock until the object is stored. Creates acquire it before `mutate_early`.
pub(crate) struct AllocationGuard<'a> {
    /// Committed with the object. Fails if another server allocated in the meantime.
    pub(crate) op: Op,
    _guard: MutexGuard<'a, ()>,
}

/// Acquires the allocation lock, or returns `None` if the write allocates nothing. `old` is `None`
/// on create.
///
/// # Errors
///
/// Fails if the allocation key cannot be read from the store.
pub(crate) async fn lock_allocations<'a>(
    admission: &'a Admission,
    kind: &Kind,
    object: &Value,
    old: Option<&Value>,
) -> ApiResult<Option<AllocationGuard<'a>>> {
    let allocates = KindStrategy::for_kind(kind).admission.iter().any(|plugin| match plugin {
        Plugin::ClusterIp => cluster_ips::may_allocate(old),
        Plugin::NodePort => node_port::needs_allocation(object, old),
        Plugin::PodCidr => pod_cidrs::assigns_cidr(object, old),
        _ => false,
    });
    if !allocates {
        return Ok(None);
    }
    acquire_allocation_lock(admission).await.map(Some)
}

async fn acquire_allocation_lock(admission: &Admission) -> ApiResult<AllocationGuard<'_>> {
    let guard = admission.allocation_lock.lock().await;
    let (last, _) = admission.storage.store.get(ALLOCATION_KEY).await?;
    let expect = last.map_or(Expect::Absent, |entry| Expect::Revision(entry.mod_revision));
    let op = Op::Put {
        key: ALLOCATION_KEY.into(),
        expect,
        value: admission.identifiers.generate_uid().into(),
    };
    Ok(AllocationGuard { op, _guard: guard })
}

/// Takes the allocation lock again after a webhook call. Returns `None` if the values in `object`
/// are no longer free.
pub(crate) async fn confirm_allocations<'a>(
    review: &AdmissionReview<'a>,
    object: &mut Value,
) -> ApiResult<Option<AllocationGuard<'a>>> {
    let guard = acquire_allocation_lock(review.admission).await?;
    let is_free = allocate(review, object).await.is_ok() && check(review, object).await.is_ok();
    Ok(is_free.then_some(guard))
}

/// Runs the plugins whose results mutating webhooks see upstream. They run again afterwards.
async fn mutate_before_webhooks(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::ServiceAccount => {
                apply_pod_admission_defaults(object);
                let _ = service_account::mutate(review, object).await?;
            }
            _ => apply_policy_defaults(*plugin, review, object).await?,
        }
    }
    defaults::apply(review.kind, object);
    Ok(())
}

/// Runs `plugin` if it is one of those that fill in the defaults of a cluster or namespace.
async fn apply_policy_defaults(
    plugin: Plugin,
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<()> {
    match plugin {
        Plugin::Priority => priorities::mutate(review, object).await?,
        Plugin::RuntimeClass => runtime_classes::mutate(review, object).await?,
        Plugin::LimitRangeDefaults => limit_ranges::apply_defaults(review, object).await?,
        Plugin::VolumeClaim => persistent_volumes::mutate_claim(review, object).await?,
        Plugin::VolumeProtection => persistent_volumes::protect_volume(object),
        Plugin::DefaultTolerations => tolerations::mutate(review, object),
        _ => {}
    }
    Ok(())
}

/// Runs the plugins that must precede the strategy on a new, defaulted object, then allocates.
///
/// # Errors
///
/// Fails if a lookup fails or a plugin rejects the object.
pub(crate) async fn mutate_early(
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<()> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::AccountClaim => drop(accounts::annotate(review, object).await?),
            Plugin::AccountPod => accounts::confine_pod(review, object).await?,
            Plugin::AccountRequests => accounts::default_requests(object),
            Plugin::CertificateRequest => certificates::record_requester(review, object),
            Plugin::RunTimeDefaults => limit_ranges::apply_run_times(review, object).await?,
            Plugin::EventRateLimit => {
                review.admission.event_rate.admit(review.requester, object)?
            }
            _ => apply_policy_defaults(*plugin, review, object).await?,
        }
    }
    allocate(review, object).await
}

/// Allocates cluster IPs and node ports. The caller must hold the allocation lock.
///
/// # Errors
///
/// Fails if a lookup fails, a requested value is unavailable or the range is full.
pub(crate) async fn allocate(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::ClusterIp => cluster_ips::allocate(review, object).await?,
            Plugin::NodePort => node_ports::allocate(review, object).await?,
            _ => {}
        }
    }
    Ok(())
}

/// Reports whether a new object refers to a default object that its namespace lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum NamespaceDefaults {
    Sufficient,
    /// The caller must create the default ServiceAccount and the root CA ConfigMap.
    Missing,
}

/// Fills in the fields of a new object that come from other objects. Runs before validation.
///
/// # Errors
///
/// Fails if a lookup fails or a plugin rejects the object.
pub(crate) async fn mutate(
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<NamespaceDefaults> {
    let mut namespace_defaults = NamespaceDefaults::Sufficient;
    for plugin in review.plugins() {
        match plugin {
            Plugin::ServiceAccount => {
                namespace_defaults = service_account::mutate(review, object).await?
            }
            Plugin::AccountJob => job_account::mutate(review, object).await?,
            Plugin::Intervention => interventions::clear(object),
            Plugin::ParentJob => parent_job::mutate(review, object).await,
            Plugin::TokenSecret => token_secret::mutate(review, object).await?,
            Plugin::TopologyLabels => {
                let labels = topology_labels::read_from_node(
                    &review.admission.storage,
                    object["spec"]["nodeName"].as_str().unwrap_or_default(),
                )
                .await?;
                topology_labels::copy(&labels, object);
            }
            _ => {}
        }
    }
    submitter::mutate(review, object).await?;
    defaults::apply(review.kind, object);
    Ok(namespace_defaults)
}

/// Runs the validating plugins on a new or updated object and returns warnings.
///
/// # Errors
///
/// Fails if a lookup fails or a plugin denies the write.
pub(crate) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<Vec<String>> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::AccountBudget => accounts::check_budget(review, object).await?,
            Plugin::AccountClaim => accounts::check_claim(review, object).await?,
            Plugin::AccountNamespace => accounts::check_namespace(review, object).await?,
            Plugin::AccountPod => accounts::check_pod(review, object).await?,
            Plugin::AccountService => accounts::check_service(review, object).await?,
            Plugin::LimitRanger if review.old.is_none() => {
                limit_ranges::check(review, object).await?
            }
            Plugin::RunTime(path) => limit_ranges::check_run_time(review, object, path).await?,
            Plugin::JobWebhook(path) => job_webhooks::check(review, object, path)?,
            Plugin::BarePodUpload if piecework_api::meta::controller(object).is_none() => {
                Box::pin(uploads::check(review, object, "")).await?
            }
            Plugin::Upload(path) => Box::pin(uploads::check(review, object, path)).await?,
            Plugin::Membership if review.old.is_none() => membership::check(review).await?,
            Plugin::PodStorage if review.old.is_none() => storage_budget::check_pod(review).await?,
            Plugin::JobStorage if review.old.is_none() => {
                storage_budget::check_record(review).await?
            }
            Plugin::InputStorage if storage_budget::is_new_input(review, object) => {
                storage_budget::check_record(review).await?
            }
            Plugin::MountableSecrets => mountable_secrets::check(review, object).await?,
            Plugin::VolumeClaim => persistent_volumes::check(review, object).await?,
            Plugin::SingleDefaultPriority => {
                priorities::check_single_default(review, object).await?
            }
            Plugin::CertificateRequest => certificates::check(review, object)?,
            Plugin::NetworkPolicy => network_policies::check(review, object).await?,
            Plugin::PodCidr => pod_cidrs::check(review, object).await?,
            _ => {}
        }
    }
    nodes::check_write(review.requester, review.kind, review.old, object)?;
    authz::check_escalation(
        &review.admission.authorizer,
        review.requester,
        review.kind,
        review.old,
        object,
    )
    .await?;
    containers::check(review, object)?;
    accounts::check_template(review, object).await?;
    priorities::check_system_class(review, object).await?;
    let mut warnings = pod_security::check(review, object).await?;
    warnings.extend(volume_drivers::warn(review, object).await?);
    Ok(warnings)
}
