//! Tables of supported and unsupported fields. A test fails if a schema field is in neither.

use super::{
    RejectWhen::{self, *},
    Restriction,
};

const fn row(pattern: &'static str, when: RejectWhen, message: &'static str) -> Restriction {
    Restriction { pattern, when, message }
}

/// Applies to each Job or Pod field that has no row and is not in [`SUPPORTED_FIELDS`].
pub(super) const UNLISTED: Restriction = row("", Present, "does not support this field: remove it");

/// Unsupported fields of a Job's `spec`, excluding its template.
pub const JOB: &[Restriction] = &[
    row("scheduling.resourceClaims", Set, "does not allocate devices by claims"),
    row("scheduling.schedulingConstraints", Set, "does not place gangs by topology"),
];

/// Fields of a Job's `spec` with which a gang would bypass the scheduler.
pub(super) const GANG: &[Restriction] = &[
    row("template.spec.nodeName", Set, "must schedule a gang's Pods itself: use nodeSelector"),
    row(
        "template.spec.schedulerName",
        NotIn(&["default-scheduler"]),
        "places gangs only with its own scheduler",
    ),
];

const NO_ISOLATION: &str = "cannot apply this to a host process: remove it, or use an image";

/// Fields of a Pod's `spec` that need a container.
pub(super) const HOST_PROCESS: &[Restriction] = &[
    row(
        "containers[].image",
        NotIn(&[crate::reserved::HOST_PROCESS_IMAGE]),
        "cannot mix containers and host processes in one Pod",
    ),
    row("containers[].volumeMounts", Set, "cannot mount volumes for a host process"),
    row("containers[].securityContext.allowPrivilegeEscalation", Present, NO_ISOLATION),
    row("containers[].securityContext.capabilities", Set, NO_ISOLATION),
    row("containers[].securityContext.readOnlyRootFilesystem", Set, NO_ISOLATION),
    row("containers[].securityContext.seccompProfile", Set, NO_ISOLATION),
    row("dnsConfig", Set, NO_ISOLATION),
    row("hostAliases", Set, NO_ISOLATION),
    row("securityContext.seccompProfile", Set, NO_ISOLATION),
    row("securityContext.sysctls", Set, NO_ISOLATION),
    row("dnsPolicy", NotIn(&["ClusterFirst", "Default"]), NO_ISOLATION),
];

/// Unsupported fields of a Service's `spec`.
///
/// `loadBalancerIP`, `loadBalancerClass` and `loadBalancerSourceRanges` are accepted because they
/// only configure an external load balancer, whose absence shows as `<pending>`.
/// `trafficDistribution` is only a hint.
pub const SERVICE: &[Restriction] = &[
    row("externalIPs", Set, "exposes Services only on cluster and node addresses"),
    row(
        "ipFamilyPolicy",
        NotIn(&["SingleStack", "PreferDualStack"]),
        "does not support dual-stack Services",
    ),
];

/// Unsupported fields of a PersistentVolumeClaim's `spec`.
pub const CLAIM: &[Restriction] = &[
    row("dataSource", Present, "does not support volume data sources"),
    row("dataSourceRef", Present, "does not support volume data sources"),
    row("volumeAttributesClassName", Set, "has no VolumeAttributesClasses"),
    row("volumeMode", NotIn(&["Filesystem"]), "does not attach block devices"),
];

/// Unsupported fields of a PersistentVolume's `spec`.
pub const VOLUME: &[Restriction] = &[
    row("volumeAttributesClassName", Set, "has no VolumeAttributesClasses"),
    row("volumeMode", NotIn(&["Filesystem"]), "does not attach block devices"),
    row("local.fsType", Set, "mounts host directories, not block devices"),
    row("awsElasticBlockStore", Present, NO_PERSISTENT),
    row("azureDisk", Present, NO_PERSISTENT),
    row("azureFile", Present, NO_PERSISTENT),
    row("cephfs", Present, NO_PERSISTENT),
    row("cinder", Present, NO_PERSISTENT),
    row("csi", Present, NO_PERSISTENT),
    row("fc", Present, NO_PERSISTENT),
    row("flexVolume", Present, NO_PERSISTENT),
    row("flocker", Present, NO_PERSISTENT),
    row("gcePersistentDisk", Present, NO_PERSISTENT),
    row("glusterfs", Present, NO_PERSISTENT),
    row("iscsi", Present, NO_PERSISTENT),
    row("photonPersistentDisk", Present, NO_PERSISTENT),
    row("portworxVolume", Present, NO_PERSISTENT),
    row("quobyte", Present, NO_PERSISTENT),
    row("rbd", Present, NO_PERSISTENT),
    row("scaleIO", Present, NO_PERSISTENT),
    row("storageos", Present, NO_PERSISTENT),
    row("vsphereVolume", Present, NO_PERSISTENT),
];

/// Unsupported fields of a Pod's or Pod template's `spec`.
pub const POD: &[Restriction] = &[
    // Containers.
    row("containers[].lifecycle.postStart.tcpSocket", Present, HOOK_TCP),
    row("containers[].lifecycle.postStart.httpGet.protocol", Present, NO_HTTP_PROTOCOL),
    row("containers[].lifecycle.preStop.httpGet.protocol", Present, NO_HTTP_PROTOCOL),
    row("containers[].livenessProbe.grpc.mode", Present, NO_GRPC_MODE),
    row("containers[].livenessProbe.httpGet.protocol", Present, NO_HTTP_PROTOCOL),
    row("containers[].readinessProbe.grpc.mode", Present, NO_GRPC_MODE),
    row("containers[].readinessProbe.httpGet.protocol", Present, NO_HTTP_PROTOCOL),
    row("containers[].startupProbe.grpc.mode", Present, NO_GRPC_MODE),
    row("containers[].startupProbe.httpGet.protocol", Present, NO_HTTP_PROTOCOL),
    row("containers[].volumeDevices", Set, "does not attach block devices"),
    row(
        "containers[].restartPolicyRules[].action",
        NotIn(&["Restart", "RestartAllContainers"]),
        "does not support this action",
    ),
    row(
        "containers[].resources.limits",
        ResourceNotIn(&["cpu", "memory", "ephemeral-storage", "hugepages-*"]),
        "does not limit this resource yet",
    ),
    row(
        "containers[].resources.requests",
        ResourceNotIn(&["cpu", "memory", "ephemeral-storage", "hugepages-*"]),
        "does not support this resource",
    ),
    row("containers[].volumeMounts[].bindMountOptions", Present, "does not support mount options"),
    row(
        "containers[].securityContext.appArmorProfile.type",
        NotIn(&["RuntimeDefault", "Unconfined"]),
        NO_APP_ARMOR,
    ),
    row("containers[].securityContext.appArmorProfile.localhostProfile", Set, NO_APP_ARMOR),
    // Volumes.
    row(
        "volumes[].emptyDir.medium",
        NotIn(&["Memory", "HugePages", "HugePages-*"]),
        "keeps emptyDir volumes on disk, in memory or in huge pages",
    ),
    row("volumes[].configMap.defaultUser", Set, "does not change the owner of volumes yet"),
    row("volumes[].configMap.items[].user", Set, "does not change the owner of volumes yet"),
    row("volumes[].secret.defaultUser", Set, "does not change the owner of volumes yet"),
    row("volumes[].secret.items[].user", Set, "does not change the owner of volumes yet"),
    row("volumes[].downwardAPI.defaultUser", Set, "does not change the owner of volumes yet"),
    row("volumes[].downwardAPI.items[].user", Set, "does not change the owner of volumes yet"),
    row("volumes[].projected.defaultUser", Set, "does not change the owner of volumes yet"),
    row(
        "volumes[].projected.sources[].configMap.items[].user",
        Set,
        "does not change the owner of volumes yet",
    ),
    row(
        "volumes[].projected.sources[].downwardAPI.items[].user",
        Set,
        "does not change the owner of volumes yet",
    ),
    row(
        "volumes[].projected.sources[].secret.items[].user",
        Set,
        "does not change the owner of volumes yet",
    ),
    row(
        "volumes[].projected.sources[].serviceAccountToken.user",
        Set,
        "does not change the owner of volumes yet",
    ),
    row("volumes[].projected.sources[].clusterTrustBundle", Present, "has no ClusterTrustBundles"),
    row(
        "volumes[].projected.sources[].podCertificate",
        Present,
        "does not issue certificates to Pods",
    ),
    row(
        "volumes[].ephemeral.volumeClaimTemplate.spec.dataSource",
        Present,
        "does not support volume data sources",
    ),
    row(
        "volumes[].ephemeral.volumeClaimTemplate.spec.dataSourceRef",
        Present,
        "does not support volume data sources",
    ),
    row(
        "volumes[].ephemeral.volumeClaimTemplate.spec.volumeAttributesClassName",
        Set,
        "has no VolumeAttributesClasses",
    ),
    row(
        "volumes[].ephemeral.volumeClaimTemplate.spec.volumeMode",
        NotIn(&["Filesystem"]),
        "does not attach block devices",
    ),
    // Pod-level settings.
    row("os.name", NotIn(&["linux"]), "runs Linux containers only"),
    row("resources.limits", ResourceNotIn(&["cpu", "memory"]), "does not limit this resource yet"),
    row("resources.requests", ResourceNotIn(&["cpu", "memory"]), "does not support this resource"),
    row("resources.claims", Set, "does not allocate devices by claims"),
    row("evictionResponders", Set, "does not support eviction responders"),
    row(
        "securityContext.appArmorProfile.type",
        NotIn(&["RuntimeDefault", "Unconfined"]),
        NO_APP_ARMOR,
    ),
    row("securityContext.appArmorProfile.localhostProfile", Set, NO_APP_ARMOR),
    row("securityContext.sysctls[].name", SysctlNotIn(SAFE_SYSCTLS), "supports only safe sysctls"),
    // Scheduling.
    row("schedulingGroup", Set, "has no PodGroups: use a Job's spec.scheduling"),
];

/// Namespaced sysctls that the kubelet and the Pod Security Standards allow by default.
pub const SAFE_SYSCTLS: &[&str] = &[
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
pub(super) const NO_APP_ARMOR: &str = "does not load AppArmor profiles";
const HOOK_TCP: &str =
    "does not support tcpSocket lifecycle hooks, which Kubernetes does not run either";
const NO_GRPC_MODE: &str = "always probes gRPC without TLS: remove the field";
const NO_HTTP_PROTOCOL: &str = "does not let probes and hooks choose a protocol: remove the field";
const NO_PERSISTENT: &str = "supports only hostPath, local and nfs PersistentVolumes";

/// The supported fields of each type that occurs in a Job's or Pod's `spec`, separated by spaces.
/// A row of [`JOB`] or [`POD`] takes precedence at its path.
///
/// There are no wildcards, so that a field that a newer schema adds is rejected until it is listed.
pub const SUPPORTED_FIELDS: &[(&str, &str)] = &[
    // Jobs.
    ("JobSchedulingConfiguration", "disruptionMode schedulingPolicy"),
    (
        "JobSpec",
        "activeDeadlineSeconds backoffLimit backoffLimitPerIndex completionMode completions \
         managedBy manualSelector maxFailedIndexes parallelism podFailurePolicy \
         podReplacementPolicy scheduling selector successPolicy suspend template \
         ttlSecondsAfterFinished",
    ),
    ("PodFailurePolicy", "rules"),
    ("PodFailurePolicyOnExitCodesRequirement", "containerName operator values"),
    ("PodFailurePolicyOnPodConditionsPattern", "status type"),
    ("PodFailurePolicyRule", "action onExitCodes onPodConditions"),
    ("PodTemplateSpec", "metadata spec"),
    ("SuccessPolicy", "rules"),
    ("SuccessPolicyRule", "succeededCount succeededIndexes"),
    ("WorkloadPodGroupDisruptionMode", "all single"),
    ("WorkloadPodGroupGangSchedulingPolicy", "minCount"),
    ("WorkloadPodGroupSchedulingPolicy", "basic gang"),
    // Metadata and references.
    ("LabelSelector", "matchExpressions matchLabels"),
    ("LabelSelectorRequirement", "key operator values"),
    ("LocalObjectReference", "name"),
    ("ManagedFieldsEntry", "apiVersion fieldsType fieldsV1 manager operation subresource time"),
    (
        "ObjectMeta",
        "annotations creationTimestamp deletionGracePeriodSeconds deletionTimestamp finalizers \
         generateName generation labels managedFields name namespace ownerReferences \
         resourceVersion selfLink uid",
    ),
    ("OwnerReference", "apiVersion blockOwnerDeletion controller kind name uid"),
    // A Pod with another `schedulerName` waits until that scheduler binds it.
    (
        "PodSpec",
        "activeDeadlineSeconds affinity automountServiceAccountToken containers dnsConfig \
         dnsPolicy enableServiceLinks ephemeralContainers hostAliases hostIPC hostNetwork hostPID \
         hostUsers hostname hostnameOverride imagePullSecrets initContainers nodeName \
         nodeSelector os overhead preemptionPolicy priority priorityClassName readinessGates \
         resourceClaims resources restartPolicy runtimeClassName schedulerName schedulingGates \
         securityContext serviceAccount serviceAccountName setHostnameAsFQDN \
         shareProcessNamespace subdomain terminationGracePeriodSeconds tolerations \
         topologySpreadConstraints volumes",
    ),
    // An ephemeral container also has the fields of a container. Validation rejects those that it
    // may not have.
    (
        "Container",
        "args command env envFrom image imagePullPolicy lifecycle livenessProbe name ports \
         readinessProbe resizePolicy resources restartPolicy restartPolicyRules securityContext \
         startupProbe stdin stdinOnce terminationMessagePath terminationMessagePolicy tty \
         volumeMounts workingDir",
    ),
    ("EphemeralContainer", "targetContainerName"),
    // Scheduling.
    ("Affinity", "nodeAffinity podAffinity podAntiAffinity"),
    (
        "NodeAffinity",
        "preferredDuringSchedulingIgnoredDuringExecution \
         requiredDuringSchedulingIgnoredDuringExecution",
    ),
    ("NodeSelector", "nodeSelectorTerms"),
    ("NodeSelectorRequirement", "key operator values"),
    ("NodeSelectorTerm", "matchExpressions matchFields"),
    (
        "PodAffinity",
        "preferredDuringSchedulingIgnoredDuringExecution \
         requiredDuringSchedulingIgnoredDuringExecution",
    ),
    (
        "PodAffinityTerm",
        "labelSelector matchLabelKeys mismatchLabelKeys namespaceSelector namespaces topologyKey",
    ),
    (
        "PodAntiAffinity",
        "preferredDuringSchedulingIgnoredDuringExecution \
         requiredDuringSchedulingIgnoredDuringExecution",
    ),
    ("PodSchedulingGate", "name"),
    ("PreferredSchedulingTerm", "preference weight"),
    ("Toleration", "effect key operator tolerationSeconds value"),
    (
        "TopologySpreadConstraint",
        "labelSelector matchLabelKeys maxSkew minDomains nodeAffinityPolicy nodeTaintsPolicy \
         topologyKey whenUnsatisfiable",
    ),
    ("WeightedPodAffinityTerm", "podAffinityTerm weight"),
    // Other parts of Pods and containers.
    ("Capabilities", "add drop"),
    ("ConfigMapEnvSource", "name optional"),
    ("ConfigMapKeySelector", "key name optional"),
    ("ContainerPort", "containerPort hostIP hostPort name protocol"),
    ("ContainerRestartRule", "exitCodes"),
    ("ContainerRestartRuleOnExitCodes", "operator values"),
    ("EnvFromSource", "configMapRef prefix secretRef"),
    ("EnvVar", "name value valueFrom"),
    ("EnvVarSource", "configMapKeyRef fieldRef fileKeyRef resourceFieldRef secretKeyRef"),
    ("ExecAction", "command"),
    ("FileKeySelector", "key optional path volumeName"),
    ("GRPCAction", "port service"),
    ("HTTPGetAction", "host httpHeaders path port scheme"),
    ("HTTPHeader", "name value"),
    ("HostAlias", "hostnames ip"),
    ("Lifecycle", "postStart preStop stopSignal"),
    ("ObjectFieldSelector", "apiVersion fieldPath"),
    ("PodDNSConfig", "nameservers options searches"),
    ("PodDNSConfigOption", "name value"),
    ("PodReadinessGate", "conditionType"),
    (
        "PodSecurityContext",
        "appArmorProfile fsGroup fsGroupChangePolicy runAsGroup runAsNonRoot runAsUser \
         seLinuxChangePolicy seLinuxOptions seccompProfile supplementalGroups \
         supplementalGroupsPolicy sysctls windowsOptions",
    ),
    (
        "Probe",
        "exec failureThreshold grpc httpGet initialDelaySeconds periodSeconds successThreshold \
         tcpSocket terminationGracePeriodSeconds timeoutSeconds",
    ),
    ("ResourceFieldSelector", "containerName divisor resource"),
    ("ResourceRequirements", "claims"),
    ("SeccompProfile", "localhostProfile type"),
    ("SecretEnvSource", "name optional"),
    ("SecretKeySelector", "key name optional"),
    (
        "SecurityContext",
        "allowPrivilegeEscalation appArmorProfile capabilities privileged procMount \
         readOnlyRootFilesystem runAsGroup runAsNonRoot runAsUser seLinuxOptions seccompProfile \
         windowsOptions",
    ),
    ("SleepAction", "seconds"),
    ("Sysctl", "value"),
    ("TCPSocketAction", "host port"),
    // The Pod stays unschedulable, as on a cluster that lacks its claims.
    ("PodResourceClaim", "name resourceClaimName resourceClaimTemplateName"),
    ("ResourceClaim", "name request"),
    // No effect, as on a Linux node without SELinux.
    ("SELinuxOptions", "level role type user"),
    (
        "WindowsSecurityContextOptions",
        "gmsaCredentialSpec gmsaCredentialSpecName hostProcess runAsUserName",
    ),
    // No effect, because in-place resize is not implemented.
    ("ContainerResizePolicy", "resourceName restartPolicy"),
    // A `tcpSocket` hook fails when it runs, as on a kubelet, which does not affect the container.
    ("LifecycleHandler", "exec httpGet sleep tcpSocket"),
    // Volumes.
    ("ConfigMapProjection", "items name optional"),
    ("ConfigMapVolumeSource", "defaultMode items name optional"),
    ("DownwardAPIProjection", "items"),
    ("DownwardAPIVolumeFile", "fieldRef mode path resourceFieldRef"),
    ("DownwardAPIVolumeSource", "defaultMode items"),
    ("EmptyDirVolumeSource", "mode sizeLimit"),
    ("EphemeralVolumeSource", "volumeClaimTemplate"),
    ("HostPathVolumeSource", "path type"),
    ("ImageVolumeSource", "pullPolicy reference"),
    ("KeyToPath", "key mode path"),
    ("NFSVolumeSource", "path readOnly server"),
    ("PersistentVolumeClaimSpec", "accessModes resources selector storageClassName volumeName"),
    ("PersistentVolumeClaimTemplate", "metadata spec"),
    ("PersistentVolumeClaimVolumeSource", "claimName readOnly"),
    ("ProjectedVolumeSource", "defaultMode sources"),
    ("SecretProjection", "items name optional"),
    ("SecretVolumeSource", "defaultMode items optional secretName"),
    ("ServiceAccountTokenProjection", "audience expirationSeconds path"),
    (
        "Volume",
        "awsElasticBlockStore azureDisk azureFile cephfs cinder configMap csi downwardAPI \
         emptyDir ephemeral fc flexVolume flocker gcePersistentDisk gitRepo glusterfs hostPath \
         image iscsi name nfs persistentVolumeClaim photonPersistentDisk portworxVolume projected \
         quobyte rbd scaleIO secret storageos vsphereVolume",
    ),
    (
        "VolumeMount",
        "mountPath mountPropagation name readOnly recursiveReadOnly subPath subPathExpr",
    ),
    ("VolumeProjection", "configMap downwardAPI secret serviceAccountToken"),
    ("VolumeResourceRequirements", "limits requests"),
    // A node mounts a directory in place of these.
    ("AWSElasticBlockStoreVolumeSource", "fsType partition readOnly volumeID"),
    ("AzureDiskVolumeSource", "cachingMode diskName diskURI fsType kind readOnly"),
    ("AzureFileVolumeSource", "readOnly secretName shareName"),
    ("CSIVolumeSource", "driver fsType nodePublishSecretRef readOnly volumeAttributes"),
    ("CephFSVolumeSource", "monitors path readOnly secretFile secretRef user"),
    ("CinderVolumeSource", "fsType readOnly secretRef volumeID"),
    ("FCVolumeSource", "fsType lun readOnly targetWWNs wwids"),
    ("FlexVolumeSource", "driver fsType options readOnly secretRef"),
    ("FlockerVolumeSource", "datasetName datasetUUID"),
    ("GCEPersistentDiskVolumeSource", "fsType partition pdName readOnly"),
    ("GitRepoVolumeSource", "directory repository revision"),
    ("GlusterfsVolumeSource", "endpoints path readOnly"),
    (
        "ISCSIVolumeSource",
        "chapAuthDiscovery chapAuthSession fsType initiatorName iqn iscsiInterface lun portals \
         readOnly secretRef targetPortal",
    ),
    ("PhotonPersistentDiskVolumeSource", "fsType pdID"),
    ("PortworxVolumeSource", "fsType readOnly volumeID"),
    ("QuobyteVolumeSource", "group readOnly registry tenant user volume"),
    ("RBDVolumeSource", "fsType image keyring monitors pool readOnly secretRef user"),
    (
        "ScaleIOVolumeSource",
        "fsType gateway protectionDomain readOnly secretRef sslEnabled storageMode storagePool \
         system volumeName",
    ),
    ("StorageOSVolumeSource", "fsType readOnly secretRef volumeName volumeNamespace"),
    ("VsphereVirtualDiskVolumeSource", "fsType storagePolicyID storagePolicyName volumePath"),
];
