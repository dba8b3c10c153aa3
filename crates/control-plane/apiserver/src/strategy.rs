//! Server-side behavior that differs between kinds, as one table.
//!
//! A kind without a row gets [`DEFAULT`]. A kind with a Pod template at `spec.template` needs only
//! a row such as `("apps", "Deployment", WORKLOAD)`. Rows select hooks by enum and the layers
//! implement them, so this module depends on no layer. Defaulting and validation are in
//! `piecework_api`.

use piecework_api::{admission::priority, kinds::Kind};

/// The server-side properties and hooks of one kind.
pub(crate) struct KindStrategy {
    /// The admission plugins. Within each phase they run in this order.
    pub(crate) admission: &'static [Plugin],
    /// The part of an object that Pod Security admission and the rules for members check.
    pub(crate) pod_security: Option<PodSecurity>,
    pub(crate) quota: QuotaPolicy,
    pub(crate) node_restriction: Option<NodeRestriction>,
    pub(crate) escalation_check: Option<EscalationCheck>,
    /// Writes may be acknowledged before they are synced to disk.
    pub(crate) relaxed_durability: bool,
    /// The kind is served in several versions, so stored bytes cannot be sent as they are.
    pub(crate) converted_on_read: bool,
    /// Objects contain other objects: they receive default objects, are their own RBAC scope,
    /// and terminate through `spec.finalizers`.
    pub(crate) is_namespace: bool,
    /// Objects define custom resources: they hold names, and terminate through a finalizer.
    pub(crate) is_definition: bool,
    /// The garbage collector tracks the kind, so propagation policies apply to it.
    pub(crate) garbage_collected: bool,
    /// Returns the reason if the object with this name must not be deleted.
    pub(crate) deny_deletion: fn(&str) -> Option<&'static str>,
    /// Sent when a DELETE without a policy orphans dependents (spec/api.md 6.6, point 3).
    pub(crate) default_orphan_warning: Option<&'static str>,
    /// Sent in response to every authorized request for the kind.
    pub(crate) deprecation_warning: Option<&'static str>,
    /// Required for kinds with a `proxy` subresource.
    pub(crate) proxy_target: Option<ProxyTarget>,
    /// Required for kinds that are created but never stored.
    pub(crate) create_action: Option<CreateAction>,
    /// The effect of writes and removals on the history archive.
    pub(crate) history: Option<HistoryRole>,
    /// Objects are or create Pods, so the server records who submitted them.
    pub(crate) has_submitter: bool,
    /// Requests are served from the history archive instead of the store.
    pub(crate) served_from_archive: bool,
    /// Objects are measured by the node agents on request instead of stored.
    pub(crate) served_from_agents: bool,
    /// The response summarizes the Jobs and Pods of all namespaces.
    pub(crate) is_queue: bool,
    /// Requests are served from the content store.
    pub(crate) is_content: bool,
}

impl KindStrategy {
    pub(crate) fn for_kind(kind: &Kind) -> &'static Self {
        if kind.custom().is_some() {
            return &CUSTOM;
        }
        let row =
            STRATEGIES.iter().find(|(group, name, _)| *name == kind.kind && *group == kind.group);
        row.map_or(&DEFAULT, |(_, _, strategy)| strategy)
    }
}

/// Custom objects are pruned and defaulted on every read.
const CUSTOM: KindStrategy = KindStrategy { converted_on_read: true, ..DEFAULT };

const DEFAULT: KindStrategy = KindStrategy {
    admission: &[],
    pod_security: None,
    quota: QuotaPolicy::Charged,
    node_restriction: None,
    escalation_check: None,
    relaxed_durability: false,
    converted_on_read: false,
    is_namespace: false,
    is_definition: false,
    garbage_collected: true,
    deny_deletion: |_| None,
    default_orphan_warning: None,
    deprecation_warning: None,
    proxy_target: None,
    create_action: None,
    history: None,
    has_submitter: false,
    served_from_archive: false,
    served_from_agents: false,
    is_queue: false,
    is_content: false,
};

const WORKLOAD: KindStrategy = KindStrategy {
    pod_security: Some(PodSecurity::Template("/spec/template")),
    has_submitter: true,
    ..DEFAULT
};

const EVENT: KindStrategy = KindStrategy {
    admission: &[Plugin::EventRateLimit],
    quota: QuotaPolicy::Exempt,
    relaxed_durability: true,
    converted_on_read: true,
    garbage_collected: false,
    ..DEFAULT
};

/// Rows of API group, kind and strategy.
static STRATEGIES: &[(&str, &str, KindStrategy)] = &[
    (
        "",
        "ConfigMap",
        KindStrategy {
            admission: &[Plugin::InputStorage],
            history: Some(HistoryRole::Input),
            ..DEFAULT
        },
    ),
    ("", "Endpoints", KindStrategy { deprecation_warning: Some(ENDPOINTS_WARNING), ..DEFAULT }),
    ("", "Event", EVENT),
    (
        "",
        "Namespace",
        KindStrategy {
            admission: &[Plugin::AccountNamespace],
            is_namespace: true,
            history: Some(HistoryRole::Namespace),
            pod_security: Some(PodSecurity::NamespaceLabels),
            deny_deletion: protect_system_namespaces,
            ..DEFAULT
        },
    ),
    (
        "",
        "Node",
        KindStrategy {
            admission: &[Plugin::PodCidr],
            node_restriction: Some(NodeRestriction::Node),
            proxy_target: Some(ProxyTarget::NodeAgent),
            ..DEFAULT
        },
    ),
    ("", "PersistentVolume", KindStrategy { admission: &[Plugin::VolumeProtection], ..DEFAULT }),
    (
        "",
        "PersistentVolumeClaim",
        KindStrategy {
            admission: &[Plugin::AccountClaim, Plugin::LimitRanger, Plugin::VolumeClaim],
            ..DEFAULT
        },
    ),
    (
        "",
        "Pod",
        KindStrategy {
            admission: &[
                Plugin::Priority,
                Plugin::RuntimeClass,
                Plugin::AccountPod,
                Plugin::LimitRangeDefaults,
                Plugin::AccountRequests,
                Plugin::DefaultTolerations,
                Plugin::ServiceAccount,
                Plugin::TopologyLabels,
                Plugin::ParentJob,
                Plugin::BarePodUpload,
                Plugin::Membership,
                Plugin::PodStorage,
                Plugin::LimitRanger,
                Plugin::MountableSecrets,
            ],
            pod_security: Some(PodSecurity::Pod),
            node_restriction: Some(NodeRestriction::Pod),
            proxy_target: Some(ProxyTarget::Pod),
            history: Some(HistoryRole::Pod),
            has_submitter: true,
            ..DEFAULT
        },
    ),
    ("", "ReplicationController", WORKLOAD),
    ("", "ResourceQuota", KindStrategy { quota: QuotaPolicy::ChargedToOthers, ..DEFAULT }),
    ("", "Secret", KindStrategy { admission: &[Plugin::TokenSecret], ..DEFAULT }),
    (
        "",
        "Service",
        KindStrategy {
            admission: &[Plugin::AccountService, Plugin::ClusterIp, Plugin::NodePort],
            proxy_target: Some(ProxyTarget::ServiceEndpoint),
            ..DEFAULT
        },
    ),
    (
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        KindStrategy { is_definition: true, ..DEFAULT },
    ),
    ("apps", "Deployment", WORKLOAD),
    ("apps", "ReplicaSet", WORKLOAD),
    ("apps", "StatefulSet", WORKLOAD),
    ("autoscaling", "HorizontalPodAutoscaler", KindStrategy { converted_on_read: true, ..DEFAULT }),
    (
        "batch",
        "CronJob",
        KindStrategy {
            admission: &[
                Plugin::Intervention,
                Plugin::JobWebhook("/spec/jobTemplate"),
                Plugin::RunTime("/spec/jobTemplate"),
                Plugin::Upload("/spec/jobTemplate"),
            ],
            pod_security: Some(PodSecurity::Template("/spec/jobTemplate/spec/template")),
            has_submitter: true,
            ..DEFAULT
        },
    ),
    (
        "batch",
        "Job",
        KindStrategy {
            admission: &[
                Plugin::AccountJob,
                Plugin::Intervention,
                Plugin::JobWebhook(""),
                Plugin::RunTimeDefaults,
                Plugin::RunTime(""),
                Plugin::JobStorage,
                Plugin::Upload(""),
            ],
            default_orphan_warning: Some(JOB_ORPHAN_WARNING),
            history: Some(HistoryRole::Job),
            ..WORKLOAD
        },
    ),
    (
        "certificates.k8s.io",
        "CertificateSigningRequest",
        KindStrategy { admission: &[Plugin::CertificateRequest], ..DEFAULT },
    ),
    (
        "coordination.k8s.io",
        "Lease",
        KindStrategy {
            relaxed_durability: true,
            node_restriction: Some(NodeRestriction::Lease),
            ..DEFAULT
        },
    ),
    ("events.k8s.io", "Event", EVENT),
    ("metrics.k8s.io", "NodeMetrics", KindStrategy { served_from_agents: true, ..DEFAULT }),
    ("metrics.k8s.io", "PodMetrics", KindStrategy { served_from_agents: true, ..DEFAULT }),
    (
        "networking.k8s.io",
        "NetworkPolicy",
        KindStrategy { admission: &[Plugin::NetworkPolicy], ..DEFAULT },
    ),
    ("piecework.dev", "Blob", KindStrategy { is_content: true, ..DEFAULT }),
    ("piecework.dev", "Tag", KindStrategy { is_content: true, ..DEFAULT }),
    ("piecework.dev", "JobRecord", KindStrategy { served_from_archive: true, ..DEFAULT }),
    ("piecework.dev", "Storage", KindStrategy { served_from_archive: true, ..DEFAULT }),
    ("piecework.dev", "Usage", KindStrategy { served_from_archive: true, ..DEFAULT }),
    ("piecework.dev", "Queue", KindStrategy { is_queue: true, ..DEFAULT }),
    (
        "policy",
        "PodDisruptionBudget",
        KindStrategy { admission: &[Plugin::AccountBudget], ..DEFAULT },
    ),
    (
        "rbac.authorization.k8s.io",
        "ClusterRole",
        KindStrategy { escalation_check: Some(EscalationCheck::ClusterRole), ..DEFAULT },
    ),
    (
        "rbac.authorization.k8s.io",
        "ClusterRoleBinding",
        KindStrategy { escalation_check: Some(EscalationCheck::Binding), ..DEFAULT },
    ),
    (
        "rbac.authorization.k8s.io",
        "Role",
        KindStrategy { escalation_check: Some(EscalationCheck::Role), ..DEFAULT },
    ),
    (
        "rbac.authorization.k8s.io",
        "RoleBinding",
        KindStrategy { escalation_check: Some(EscalationCheck::Binding), ..DEFAULT },
    ),
    (
        "scheduling.k8s.io",
        "PriorityClass",
        KindStrategy {
            admission: &[Plugin::SingleDefaultPriority],
            deny_deletion: protect_system_priority_classes,
            ..DEFAULT
        },
    ),
    ("", "Binding", KindStrategy { create_action: Some(CreateAction::Bind), ..DEFAULT }),
    (
        "authentication.k8s.io",
        "SelfSubjectReview",
        KindStrategy { create_action: Some(CreateAction::ReviewSelf), ..DEFAULT },
    ),
    (
        "authentication.k8s.io",
        "TokenReview",
        KindStrategy { create_action: Some(CreateAction::ReviewToken), ..DEFAULT },
    ),
    (
        "authorization.k8s.io",
        "LocalSubjectAccessReview",
        KindStrategy { create_action: Some(CreateAction::ReviewSubjectAccess), ..DEFAULT },
    ),
    (
        "authorization.k8s.io",
        "SelfSubjectAccessReview",
        KindStrategy { create_action: Some(CreateAction::ReviewOwnAccess), ..DEFAULT },
    ),
    (
        "authorization.k8s.io",
        "SelfSubjectRulesReview",
        KindStrategy { create_action: Some(CreateAction::ReviewOwnRules), ..DEFAULT },
    ),
    (
        "authorization.k8s.io",
        "SubjectAccessReview",
        KindStrategy { create_action: Some(CreateAction::ReviewSubjectAccess), ..DEFAULT },
    ),
];

const ENDPOINTS_WARNING: &str =
    "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
const JOB_ORPHAN_WARNING: &str = "child pods are preserved by default when jobs are deleted; set \
    propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this \
    warning";

/// Protects the namespaces listed in spec/api.md 10.
fn protect_system_namespaces(name: &str) -> Option<&'static str> {
    matches!(
        name,
        "default" | "kube-system" | "kube-public" | piecework_batch_api::team::policy::NAMESPACE
    )
    .then_some("this namespace may not be deleted")
}

fn protect_system_priority_classes(name: &str) -> Option<&'static str> {
    let is_system_class = priority::SYSTEM_CLASSES.iter().any(|(class, _, _)| *class == name);
    is_system_class.then_some("this is a system priority class and cannot be deleted")
}

/// An admission plugin. The `admission` module assigns each to one or more phases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plugin {
    /// Rejects a member's PodDisruptionBudget.
    AccountBudget,
    /// Keeps a member's claim from binding the volumes of others.
    AccountClaim,
    /// Records a Job's account, and keeps its reruns to it.
    AccountJob,
    /// Keeps a namespace with unconfined Pods from getting an account.
    AccountNamespace,
    /// Confines a Pod to the account of its namespace.
    AccountPod,
    /// Gives a member's Pod the requests that no LimitRange has supplied.
    AccountRequests,
    /// Rejects a member's node ports.
    AccountService,
    /// Records the requester and restricts subjects, approval and signing.
    CertificateRequest,
    /// Allocates a cluster IP.
    ClusterIp,
    /// Checks the webhook of the Job or Job template at this JSON pointer.
    JobWebhook(&'static str),
    /// Checks the upload of the Job or Job template at this JSON pointer.
    Upload(&'static str),
    /// Checks the upload of a Pod that has no controller.
    BarePodUpload,
    /// Adds tolerations for nodes that are not ready or unreachable.
    DefaultTolerations,
    /// Limits the rate of Normal Events from nodes.
    EventRateLimit,
    /// Records who holds or cancels a Job or CronJob, and enforces holds.
    Intervention,
    /// Rejects a NetworkPolicy that a node cannot enforce.
    NetworkPolicy,
    /// Applies default container requests and limits.
    LimitRangeDefaults,
    /// Rejects new objects that violate a LimitRange.
    LimitRanger,
    /// Limits a Pod to the Secrets that its ServiceAccount lists.
    MountableSecrets,
    /// Allocates node ports.
    NodePort,
    /// Rejects overlapping Pod CIDRs.
    PodCidr,
    /// Resolves `priorityClassName`.
    Priority,
    /// Checks the time limit of the Job at this JSON pointer against the maximum run time.
    RunTime(&'static str),
    /// Gives a Job the default run time.
    RunTimeDefaults,
    /// Resolves `runtimeClassName`.
    RuntimeClass,
    /// Adds the token volume and image pull secrets.
    ServiceAccount,
    /// Rejects a second default PriorityClass.
    SingleDefaultPriority,
    /// Populates ServiceAccount token Secrets.
    TokenSecret,
    /// Labels a Pod with the Job whose Pod owns it.
    ParentJob,
    /// Rejects the new Pods of an account that has left the team.
    Membership,
    /// Rejects the new Pods of a member who is over their storage budget.
    PodStorage,
    /// Rejects the new Jobs of a member whose results exceed their storage budget.
    JobStorage,
    /// The same for the ConfigMaps that hold a Job's inputs.
    InputStorage,
    /// Copies the zone and region labels of the node.
    TopologyLabels,
    /// Sets the default StorageClass and the protection finalizer, and checks expansion.
    VolumeClaim,
    /// Adds the protection finalizer to a PersistentVolume.
    VolumeProtection,
}

/// The subject of Pod Security admission.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PodSecurity {
    /// The object is a Pod; violations of the enforced level are rejected.
    Pod,
    /// The Pod template at this JSON pointer; violations produce warnings.
    Template(&'static str),
    /// The labels that configure the levels.
    NamespaceLabels,
}

/// Controls how ResourceQuotas count a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuotaPolicy {
    Charged,
    /// Objects are quotas, and a quota is not charged for itself.
    ChargedToOthers,
    Exempt,
}

/// The rule set that limits writes by node agents.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRestriction {
    Node,
    Pod,
    Lease,
}

/// The RBAC privilege escalation check that applies to writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EscalationCheck {
    Role,
    /// Also checks label changes, because labels control aggregation.
    ClusterRole,
    Binding,
}

/// The destination of the `proxy` subresource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyTarget {
    NodeAgent,
    Pod,
    ServiceEndpoint,
}

/// What the history archive does with objects of a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HistoryRole {
    /// Each object has a record.
    Job,
    /// The status supplies the attempts that no node has reported.
    Pod,
    /// Labelled objects are copied as the inputs of their Jobs.
    Input,
    /// Removal erases the records in it.
    Namespace,
}

/// The effect of a POST to a kind that is never stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CreateAction {
    Bind,
    ReviewOwnAccess,
    ReviewOwnRules,
    ReviewSelf,
    ReviewSubjectAccess,
    ReviewToken,
}

#[cfg(test)]
mod tests {
    use piecework_api::kinds;

    use super::*;

    #[test]
    fn each_row_names_a_distinct_served_kind() {
        for (group, name, strategy) in STRATEGIES {
            let mut served = kinds::served_kinds()
                .chain(kinds::create_only_kinds())
                .chain(piecework_batch_api::kinds::ALL)
                .chain(&kinds::METRICS_KINDS);
            let kind = served.find(|kind| kind.group == *group && kind.kind == *name).expect(name);
            assert!(
                std::ptr::eq(KindStrategy::for_kind(kind), strategy),
                "duplicate row for {name}"
            );
        }
    }

    #[test]
    fn required_hooks_are_set() {
        for kind in kinds::create_only_kinds() {
            assert!(KindStrategy::for_kind(kind).create_action.is_some(), "{}", kind.kind);
        }
        for kind in kinds::served_kinds().filter(|kind| kind.subresource("proxy").is_some()) {
            assert!(KindStrategy::for_kind(kind).proxy_target.is_some(), "{}", kind.kind);
        }
        for kind in kinds::served_kinds().filter(|kind| kind.group == "rbac.authorization.k8s.io") {
            assert!(KindStrategy::for_kind(kind).escalation_check.is_some(), "{}", kind.kind);
        }
    }
}
