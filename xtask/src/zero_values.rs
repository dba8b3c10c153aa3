//! Lists the optional scalar fields for which zero means "not set", such as `hostPort` but not
//! `backoffLimit`.
//!
//! Protobuf bodies include these fields even when they are zero (spec/api.md 1.1), while typed
//! clients omit them from JSON. A decoder must therefore drop exactly these zeros. The lists follow
//! the API reference and the Go types: a zero is kept if the field is a pointer or lacks
//! `omitempty`.

/// Optional integers whose zero means "not set", except for [`KEPT_INTEGERS`].
const INTEGERS: &[&str] = &[
    "active",
    "availableReplicas",
    "code",
    "count",
    "currentReplicas",
    "deprecatedCount",
    "failed",
    "failureThreshold",
    "fullyLabeledReplicas",
    "generation",
    "healthCheckNodePort",
    "hostPort",
    "initialDelaySeconds",
    "minReadySeconds",
    "nodePort",
    "number",
    "observedGeneration",
    "partition",
    "periodSeconds",
    "readyReplicas",
    "replicas",
    "retryAfterSeconds",
    "signal",
    "sizeBytes",
    "succeeded",
    "successThreshold",
    "timeoutSeconds",
    "unavailableReplicas",
    "updatedReplicas",
];

/// Fields named in [`INTEGERS`] that keep a zero, as (definition suffix, field).
const KEPT_INTEGERS: &[(&str, &str)] = &[
    ("ClientIPConfig", "timeoutSeconds"),
    ("DeploymentSpec", "replicas"),
    ("HorizontalPodAutoscalerCondition", "observedGeneration"),
    ("HorizontalPodAutoscalerStatus", "observedGeneration"),
    ("ReplicaSetSpec", "replicas"),
    ("ReplicationControllerSpec", "replicas"),
    ("RollingUpdateStatefulSetStrategy", "partition"),
    ("StatefulSetSpec", "replicas"),
    ("StatefulSetStatus", "availableReplicas"),
];

/// Optional booleans whose `false` means "not set".
const BOOLEANS: &[&str] = &[
    "authenticated",
    "chapAuthDiscovery",
    "chapAuthSession",
    "denied",
    "globalDefault",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "paused",
    "publishNotReadyAddresses",
    "readOnly",
    "sslEnabled",
    "stdin",
    "stdinOnce",
    "tty",
    "unschedulable",
];

/// Optional strings that keep an empty value, as (definition suffix, field).
const KEPT_STRINGS: &[(&str, &str)] = &[
    ("AppArmorProfile", "localhostProfile"),
    ("AzureDiskVolumeSource", "cachingMode"),
    ("AzureDiskVolumeSource", "fsType"),
    ("AzureDiskVolumeSource", "kind"),
    ("AzureFilePersistentVolumeSource", "secretNamespace"),
    ("CSIVolumeSource", "fsType"),
    ("ClusterTrustBundleProjection", "name"),
    ("ClusterTrustBundleProjection", "signerName"),
    ("Container", "restartPolicy"),
    ("ContainerStatus", "stopSignal"),
    ("CronJobSpec", "timeZone"),
    ("DeleteOptions", "propagationPolicy"),
    ("Endpoint", "hostname"),
    ("Endpoint", "nodeName"),
    ("Endpoint", "zone"),
    ("EndpointAddress", "nodeName"),
    ("EndpointPort", "appProtocol"),
    ("discovery.v1.EndpointPort", "name"),
    ("discovery.v1.EndpointPort", "protocol"),
    ("Event", "reportingComponent"),
    ("core.v1.Event", "reportingInstance"),
    ("GRPCAction", "mode"),
    ("GRPCAction", "service"),
    ("GlusterfsPersistentVolumeSource", "endpointsNamespace"),
    ("HPAScalingRules", "selectPolicy"),
    ("HTTPGetAction", "protocol"),
    ("HostPathVolumeSource", "type"),
    ("ISCSIPersistentVolumeSource", "initiatorName"),
    ("ISCSIVolumeSource", "initiatorName"),
    ("IngressClassParametersReference", "apiGroup"),
    ("IngressClassParametersReference", "namespace"),
    ("IngressClassParametersReference", "scope"),
    ("IngressPortStatus", "error"),
    ("IngressSpec", "ingressClassName"),
    ("JobSpec", "completionMode"),
    ("JobSpec", "managedBy"),
    ("JobSpec", "podReplacementPolicy"),
    ("JobStatus", "failedIndexes"),
    ("LeaseSpec", "holderIdentity"),
    ("LeaseSpec", "preferredHolder"),
    ("LeaseSpec", "strategy"),
    ("Lifecycle", "stopSignal"),
    ("LoadBalancerIngress", "ipMode"),
    ("LocalVolumeSource", "fsType"),
    ("NetworkPolicyPort", "protocol"),
    ("NodeRuntimeHandler", "name"),
    ("PersistentVolumeClaimSpec", "storageClassName"),
    ("PersistentVolumeClaimSpec", "volumeAttributesClassName"),
    ("PersistentVolumeClaimSpec", "volumeMode"),
    ("PersistentVolumeClaimStatus", "currentVolumeAttributesClassName"),
    ("PersistentVolumeSpec", "volumeAttributesClassName"),
    ("PersistentVolumeSpec", "volumeMode"),
    ("PodDNSConfigOption", "value"),
    ("PodDisruptionBudgetSpec", "unhealthyPodEvictionPolicy"),
    ("PodFailurePolicyOnExitCodesRequirement", "containerName"),
    ("PodFailurePolicyOnPodConditionsPattern", "status"),
    ("PodResourceClaim", "resourceClaimName"),
    ("PodResourceClaim", "resourceClaimTemplateName"),
    ("PodResourceClaimStatus", "resourceClaimName"),
    ("PodSchedulingGroup", "podGroupName"),
    ("PodSecurityContext", "fsGroupChangePolicy"),
    ("PodSecurityContext", "seLinuxChangePolicy"),
    ("PodSecurityContext", "supplementalGroupsPolicy"),
    ("PodSpec", "hostnameOverride"),
    ("PodSpec", "preemptionPolicy"),
    ("PodSpec", "runtimeClassName"),
    ("PortStatus", "error"),
    ("Preconditions", "resourceVersion"),
    ("Preconditions", "uid"),
    ("PriorityClass", "preemptionPolicy"),
    ("ResourceHealth", "message"),
    ("RoleRef", "apiGroup"),
    ("SeccompProfile", "localhostProfile"),
    ("SecurityContext", "procMount"),
    ("ServicePort", "appProtocol"),
    ("ServiceSpec", "internalTrafficPolicy"),
    ("ServiceSpec", "ipFamilyPolicy"),
    ("ServiceSpec", "loadBalancerClass"),
    ("ServiceSpec", "trafficDistribution"),
    ("StatefulSetSpec", "serviceName"),
    ("StorageClass", "reclaimPolicy"),
    ("StorageClass", "volumeBindingMode"),
    ("SuccessPolicyRule", "succeededIndexes"),
    ("TokenRequestStatus", "token"),
    ("TopologySpreadConstraint", "nodeAffinityPolicy"),
    ("TopologySpreadConstraint", "nodeTaintsPolicy"),
    ("TypedLocalObjectReference", "apiGroup"),
    ("TypedObjectReference", "apiGroup"),
    ("TypedObjectReference", "namespace"),
    ("VolumeMount", "mountPropagation"),
    ("VolumeMount", "recursiveReadOnly"),
    ("VolumeMountStatus", "recursiveReadOnly"),
    ("WindowsSecurityContextOptions", "gmsaCredentialSpec"),
    ("WindowsSecurityContextOptions", "gmsaCredentialSpecName"),
    ("WindowsSecurityContextOptions", "runAsUserName"),
    ("WorkloadPodGroupResourceClaim", "resourceClaimName"),
    ("WorkloadPodGroupResourceClaim", "resourceClaimTemplateName"),
];

/// Returns whether a zero in this optional field means that it is absent. `scalar` is `string`,
/// `int32`, `int64` or `bool`.
pub fn zero_is_absent(definition: &str, field: &str, scalar: &str) -> bool {
    let short = definition.rsplit('.').next().unwrap_or(definition);
    match scalar {
        "string" => !KEPT_STRINGS
            .iter()
            .any(|(suffix, name)| *name == field && definition.ends_with(&format!(".{suffix}"))),
        "int32" | "int64" => INTEGERS.contains(&field) && !KEPT_INTEGERS.contains(&(short, field)),
        "bool" => {
            BOOLEANS.contains(&field)
                && !matches!(
                    (short, field),
                    ("AzureDiskVolumeSource" | "CSIVolumeSource", "readOnly")
                )
        }
        _ => false,
    }
}
