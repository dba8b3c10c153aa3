//! Conditions that keep a workload from running, with their remedies.

use piecework_api::{
    admission::quota::QuotaError,
    messages::{MissingKey, MissingObject, WebhookRejection, rejection::RejectionReason},
    status::Status,
};

use crate::{Argument, Remedy, text::quote};

/// Something that keeps an object from being created or its Pods from starting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// What is wrong.
    pub cause: Cause,
    /// The path of the responsible field from the root of its object, such as
    /// `spec.template.spec.volumes[0].csi`. Empty for the object as a whole.
    pub field: String,
    /// Describes the cause without naming the blocked object.
    pub message: String,
    /// Replaces the usual remedy of the cause.
    pub remedy: Option<Box<Remedy>>,
}

/// The class of a [`Blocker`], with the data needed to remove it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The API does not serve the object's kind.
    UnsupportedKind,
    /// The object may be work that a run cannot follow, and is only skipped on request.
    UnsupportedWork,
    /// The kind or a field is unknown and is probably misspelled.
    Misspelled {
        /// The most similar valid name.
        suggestion: Option<String>,
    },
    /// The object has a removed API version, or fields that another cluster generated.
    NeedsConversion,
    /// An earlier Job of the run has the same name.
    RepeatedJobName,
    /// The API rejects the field, or the Pods made from the template.
    Rejected,
    /// The source of a volume cannot be mounted here.
    UnusableVolume {
        /// The name of the Pod's volume, or of the claim for a PersistentVolume.
        name: String,
    },
    /// A referenced object does not exist. If namespaced, it is in the referrer's namespace.
    MissingObject {
        /// Such as `Secret`, `ServiceAccount` or `PersistentVolumeClaim`.
        kind: String,
        /// The name of the object.
        name: String,
    },
    /// A ConfigMap or Secret lacks a required key.
    MissingKey {
        /// `ConfigMap` or `Secret`.
        kind: String,
        /// The name of the object.
        name: String,
    },
    /// No volume can be bound to a claim or provisioned for it. The field is the
    /// `storageClassName` of the claim or claim template, whether or not it is set.
    UnboundClaim {
        /// The name of the claim, ephemeral volume or claim template.
        claim: String,
        /// The storage class after defaulting.
        storage_class: Option<String>,
    },
    /// The node does not satisfy the field, which is `nodeName`, `nodeSelector`,
    /// `affinity.nodeAffinity`, `affinity.podAffinity`, `affinity.podAntiAffinity` or
    /// `topologySpreadConstraints` of a Pod spec.
    Placement,
    /// One Pod requests more than it can ever get. Amounts are in millicores for `cpu`, and
    /// otherwise in bytes or devices.
    InsufficientResource {
        /// Such as `cpu`, `memory` or `nvidia.com/gpu`.
        resource: String,
        /// The effective request of the whole Pod.
        requested: i64,
        /// A request with which each Pod of the template fits beside the services.
        available: i64,
    },
    /// `schedulerName` names a scheduler that does not run here.
    ForeignScheduler,
    /// Nothing removes the `schedulingGates`.
    SchedulingGates,
    /// `spec.managedBy` names a controller that does not run here.
    ForeignController,
    /// The Job is suspended.
    Suspended,
    /// The Job's parallelism is 0.
    ZeroParallelism,
    /// A ResourceQuota does not admit the Pod.
    Quota,
    /// The scheduler rejects the Pod for another reason, such as a host port.
    Unschedulable {
        /// Whether a node has a taint that the Pod does not tolerate.
        has_taint: bool,
    },
    /// An image cannot be pulled.
    Image,
    /// The node cannot set up the Pod or one of its containers.
    CannotStart,
}

impl Blocker {
    /// Creates a blocker from its parts.
    pub fn new(cause: Cause, field: impl Into<String>, message: impl Into<String>) -> Self {
        Self { cause, field: field.into(), message: message.into(), remedy: None }
    }

    /// Sets the advice, and the arguments that the report adds to its command line.
    #[must_use]
    pub fn with_remedy(
        mut self,
        help: impl Into<String>,
        arguments: impl IntoIterator<Item = Argument>,
    ) -> Self {
        let arguments = Vec::from_iter(arguments);
        self.remedy = Some(Box::new(Remedy { help: help.into(), arguments }));
        self
    }

    /// Creates the blocker for a reference to an object that does not exist.
    pub fn from_missing_object(kind: &str, name: &str, field: &str) -> Self {
        let cause = Cause::MissingObject { kind: kind.into(), name: name.into() };
        Self::new(cause, field, format!("{kind} {name:?} not found"))
    }

    /// Classifies a component's error message. Unrecognized messages get the cause `fallback`.
    pub fn from_message(fallback: Cause, field: &str, message: &str) -> Self {
        let message = Status::strip_forbidden_prefix(message);
        if let Some(MissingObject(kind, name)) = MissingObject::parse(message) {
            return Self::from_missing_object(kind.as_str(), name, field);
        }
        let missing_key = MissingKey::parse(message).map(|missing| Cause::MissingKey {
            kind: missing.kind.as_str().into(),
            name: missing.object.map_or("", |(_, name)| name).into(),
        });
        let quota = QuotaError::parse_exceeded_quota(message).map(|_| Cause::Quota);
        Self::new(missing_key.or(quota).unwrap_or(fallback), field, message)
    }

    /// Says how a user of `piecework run` can remove the blocker.
    pub fn suggest_remedy(&self) -> String {
        if let Some(remedy) = &self.remedy {
            return remedy.help.clone();
        }
        match &self.cause {
            Cause::UnsupportedKind => "remove the object, or skip it with --adapt".into(),
            Cause::Misspelled { suggestion: Some(name) } => format!("did you mean {name:?}?"),
            Cause::UnsupportedWork => {
                "apply it and its operator under `piecework with` and wait for it there".into()
            }
            Cause::Misspelled { suggestion: None } => "check its indentation, or remove it".into(),
            Cause::RepeatedJobName => "pass only one of them, or rename it with --adapt".into(),
            Cause::NeedsConversion => "convert the object with --adapt".into(),
            Cause::Rejected => suggest_correction(&self.message).into(),
            Cause::UnusableVolume { name } => {
                format!("use a local directory with --volume {}=DIR", quote(name))
            }
            Cause::MissingObject { kind, name } => suggest_source(kind, name),
            Cause::MissingKey { kind, .. } => {
                format!("add the key to the {kind}, or mark the reference as optional")
            }
            Cause::UnboundClaim { claim, .. } => {
                format!("use a local directory with --adapt or --volume {}=DIR", quote(claim))
            }
            Cause::InsufficientResource { resource, .. } => match resource.as_str() {
                "cpu" | "memory" => "lower the request, or cap it with --adapt".into(),
                _ => format!("lower the request, or use a machine with enough {resource}"),
            },
            Cause::Placement
            | Cause::ForeignScheduler
            | Cause::SchedulingGates
            | Cause::ForeignController
            | Cause::Suspended => "remove the field, or drop it with --adapt".into(),
            Cause::ZeroParallelism => "set it to 1 or more".into(),
            Cause::Quota => "raise the ResourceQuota, or request less".into(),
            Cause::Unschedulable { has_taint: true } => {
                "free disk space in the data directory or memory, or tolerate the taint".into()
            }
            Cause::Unschedulable { .. } => {
                "change the Pods so that they fit on this machine".into()
            }
            Cause::Image => "check the image's name, registry and credentials, or load it with \
                             `piecework image import`"
                .into(),
            Cause::CannotStart => {
                "correct the Pod, or provide what it needs on this machine".into()
            }
        }
    }
}

/// Chooses the remedy for a rejection by the API.
fn suggest_correction(message: &str) -> &'static str {
    use RejectionReason::*;
    if let Some(WebhookRejection::CallFailed { .. }) = WebhookRejection::parse(message) {
        return "repair the webhook's server, or leave its configuration out with --skip";
    }
    match RejectionReason::parse(message) {
        Some(AlreadyExists) => {
            "the input defines it twice; rename one, or pass only one of the files"
        }
        Some(Unimplemented) => "remove the field if the workload can run without it",
        Some(Required) => "set the field",
        Some(UnsupportedValue) => "use one of the supported values",
        Some(Immutable) => "delete the existing object first, or use a different name",
        Some(PodSecurity) => "change the Pod to meet the security level of its namespace",
        Some(NoContainers) => "fix this host, or run the program with --host",
        None => "correct the manifest",
    }
}

fn suggest_source(kind: &str, name: &str) -> String {
    let name = quote(name);
    let alternative = match kind {
        "Secret" => format!(", or supply it with --secret {name}=SOURCE"),
        "ConfigMap" => format!(", or supply it with --configmap {name}=SOURCE"),
        "PersistentVolumeClaim" => {
            format!(", or use a local directory with --adapt or --volume {name}=DIR")
        }
        "ServiceAccount" | "PriorityClass" => ", or create it with --adapt".into(),
        _ => String::new(),
    };
    format!("pass a file that defines it{alternative}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_get_specific_remedies() {
        let suggest = |message| Blocker::new(Cause::Rejected, "", message).suggest_remedy();
        assert!(suggest("jobs.batch \"a\" already exists").contains("rename one"));
        assert!(suggest("spec.a: Forbidden: piecework has no a").contains("remove the field"));
    }

    #[test]
    fn classifies_messages() {
        let key =
            |kind: &str, name: &str| Cause::MissingKey { kind: kind.into(), name: name.into() };
        for (message, expected) in [
            ("couldn't find key k in Secret default/s", key("Secret", "s")),
            ("configmap references non-existent config key: k", key("ConfigMap", "")),
            ("pods \"p\" is forbidden: exceeded quota: q", Cause::Quota),
            ("secret \"s\" is too large", Cause::CannotStart),
        ] {
            assert_eq!(Blocker::from_message(Cause::CannotStart, "", message).cause, expected);
        }
    }
}
