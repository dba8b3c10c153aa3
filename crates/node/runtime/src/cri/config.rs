//! Converts `SandboxSpec` and `ContainerSpec` to CRI messages. Settings that CRI cannot express are
//! reported as errors.

use std::path::Path;

use super::proto::{self, StringMap};
use crate::{
    ContainerSpec, Error, Propagation, SandboxSpec, Seccomp,
    host::{
        cgroup::{CPU_PERIOD_MICROS, huge_pages::format_page_size},
        confinement,
    },
};

/// The label that identifies the owning data directory.
pub const ROOT_LABEL: &str = "piecework.dev/root";
/// The label with the node agent's container ID.
pub const ID_LABEL: &str = "piecework.dev/id";
/// The annotation with the image name from the Pod spec.
pub const IMAGE_ANNOTATION: &str = "piecework.dev/image";
/// The annotation that marks a container with a TTY. Attach requests must match it.
pub const TERMINAL_ANNOTATION: &str = "piecework.dev/terminal";
/// Holds [`ContainerSpec::max_log_bytes`].
pub const MAX_LOG_BYTES_ANNOTATION: &str = "piecework.dev/max-log-bytes";
/// The annotation with the serialized `SandboxSpec`, used after an agent restart.
pub const SPEC_ANNOTATION: &str = "piecework.dev/sandbox";
/// The labels expected by tools such as crictl.
const POD_LABELS: [&str; 3] =
    ["io.kubernetes.pod.name", "io.kubernetes.pod.namespace", POD_UID_LABEL];
/// The label with the node agent's sandbox ID.
pub const POD_UID_LABEL: &str = "io.kubernetes.pod.uid";
const CONTAINER_LABEL: &str = "io.kubernetes.container.name";

fn build_labels(root: &str, sandbox: &SandboxSpec) -> StringMap {
    let [name, namespace, uid] = POD_LABELS.map(str::to_owned);
    [
        (ROOT_LABEL.to_owned(), root.to_owned()),
        (name, sandbox.name.clone()),
        (namespace, sandbox.namespace.clone()),
        (uid, sandbox.id.clone()),
    ]
    .into()
}

fn build_namespace_options(spec: &SandboxSpec) -> proto::NamespaceOption {
    let select_mode = |host: bool| {
        if host { proto::NamespaceMode::Node as i32 } else { proto::NamespaceMode::Pod as i32 }
    };
    let pid = match (spec.host_pid, spec.share_processes) {
        (true, _) => proto::NamespaceMode::Node as i32,
        (false, true) => proto::NamespaceMode::Pod as i32,
        (false, false) => proto::NamespaceMode::Container as i32,
    };
    proto::NamespaceOption {
        network: select_mode(!spec.own_network),
        pid,
        ipc: select_mode(spec.host_ipc),
        target_id: String::new(),
    }
}

/// Makes the container join the PID namespace of the container with CRI ID `target`.
pub fn join_pid_namespace(config: &mut proto::ContainerConfig, target: String) {
    let security = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut());
    if let Some(namespaces) = security.and_then(|security| security.namespace_options.as_mut()) {
        namespaces.pid = proto::NamespaceMode::Target as i32;
        namespaces.target_id = target;
    }
}

/// Returns whether `container` is an exited attempt of `spec` older than the previous attempt.
pub fn is_stale_attempt(container: &proto::Container, spec: &ContainerSpec) -> bool {
    let is_older = |metadata: &proto::ContainerMetadata| {
        metadata.name == spec.name && metadata.attempt.saturating_add(1) < spec.attempt
    };
    container.labels.get(POD_UID_LABEL) == Some(&spec.sandbox)
        && container.metadata.as_ref().is_some_and(is_older)
        && ![proto::CONTAINER_CREATED, proto::CONTAINER_RUNNING].contains(&container.state)
}

/// Builds the sandbox configuration. The Pod's `cgroup` must already exist.
pub fn build_sandbox_config(
    root: &str,
    spec: &SandboxSpec,
    cgroup: &str,
) -> Result<proto::PodSandboxConfig, Error> {
    let specification =
        serde_json::to_string(spec).map_err(|error| Error::Failed(error.to_string()))?;
    Ok(proto::PodSandboxConfig {
        metadata: Some(proto::PodSandboxMetadata {
            name: spec.name.clone(),
            uid: spec.id.clone(),
            namespace: spec.namespace.clone(),
            attempt: 0,
        }),
        hostname: if spec.own_network { spec.hostname.clone() } else { String::new() },
        // Container log paths are given relative to the root.
        log_directory: "/".into(),
        labels: build_labels(root, spec),
        annotations: [(SPEC_ANNOTATION.to_owned(), specification)].into(),
        linux: Some(proto::LinuxPodSandboxConfig {
            cgroup_parent: cgroup.to_owned(),
            security_context: Some(proto::LinuxSandboxSecurityContext {
                namespace_options: Some(build_namespace_options(spec)),
                privileged: spec.privileged,
                seccomp: Some(proto::SecurityProfile::default()),
            }),
            sysctls: spec.sysctls.iter().cloned().collect(),
        }),
    })
}

/// Builds the container configuration. `sources` has the resolved host path of each mount in
/// `spec`, and `extra` has additional mounts.
///
/// # Errors
///
/// Returns [`Error::Unsupported`] for non-UTF-8 paths, rlimits and
/// `supplementalGroupsPolicy: Strict`.
pub fn build_container_config(
    root: &str,
    sandbox: &SandboxSpec,
    spec: &ContainerSpec,
    sources: &[std::path::PathBuf],
    extra: Vec<proto::Mount>,
) -> Result<proto::ContainerConfig, Error> {
    let path = |path: &Path| {
        path.to_str().map(str::to_owned).ok_or_else(|| {
            Error::Unsupported(format!(
                "the path {} is not UTF-8, which the container runtime needs",
                path.display()
            ))
        })
    };
    let mut mounts = extra;
    for (mount, source) in spec.mounts.iter().zip(sources) {
        mounts.push(proto::Mount {
            container_path: mount.target.clone(),
            host_path: path(source)?,
            readonly: mount.read_only,
            propagation: match mount.propagation {
                Propagation::Private => proto::MountPropagation::Private as i32,
                Propagation::HostToContainer => proto::MountPropagation::HostToContainer as i32,
                Propagation::Bidirectional => proto::MountPropagation::Bidirectional as i32,
            },
        });
    }
    if let Some(limit) = spec.rlimits.first() {
        return Err(Error::Unsupported(format!(
            "the limit {} is not supported with a CRI runtime",
            limit.kind
        )));
    }
    let mut labels = build_labels(root, sandbox);
    labels.insert(CONTAINER_LABEL.into(), spec.name.clone());
    labels.insert(ID_LABEL.into(), spec.id.clone());
    let terminal = spec.tty.then(|| (TERMINAL_ANNOTATION.to_owned(), String::new()));
    let max_log_bytes =
        spec.max_log_bytes.map(|bytes| (MAX_LOG_BYTES_ANNOTATION.to_owned(), bytes.to_string()));
    Ok(proto::ContainerConfig {
        metadata: Some(proto::ContainerMetadata { name: spec.name.clone(), attempt: spec.attempt }),
        image: Some(proto::ImageSpec { image: spec.image_id.clone() }),
        command: spec.args.clone(),
        working_dir: spec.working_dir.clone(),
        envs: spec
            .env
            .iter()
            .map(|(key, value)| proto::KeyValue { key: key.clone(), value: value.clone() })
            .collect(),
        mounts,
        labels,
        annotations: [(IMAGE_ANNOTATION.to_owned(), spec.image.clone())]
            .into_iter()
            .chain(terminal)
            .chain(max_log_bytes)
            .collect(),
        log_path: path(&spec.log_path)?.trim_start_matches('/').to_owned(),
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        tty: spec.tty,
        cdi_devices: spec
            .devices
            .names
            .iter()
            .map(|name| proto::CdiDevice { name: name.clone() })
            .collect(),
        linux: Some(proto::LinuxContainerConfig {
            resources: Some(build_resources(spec)),
            security_context: Some(build_security_context(sandbox, spec)?),
        }),
    })
}

fn build_resources(spec: &ContainerSpec) -> proto::LinuxContainerResources {
    let requested = &spec.resources;
    let quota = requested.cpu_quota_micros.unwrap_or(0);
    proto::LinuxContainerResources {
        cpu_period: if quota > 0 { CPU_PERIOD_MICROS as i64 } else { 0 },
        cpu_quota: quota,
        hugepage_limits: requested
            .huge_page_limits
            .iter()
            .map(|(size, bytes)| proto::HugepageLimit {
                page_size: format_page_size(*size),
                limit: *bytes,
            })
            .collect(),
        cpu_shares: requested.cpu_shares.and_then(|shares| i64::try_from(shares).ok()).unwrap_or(0),
        memory_limit_in_bytes: requested.memory_limit_bytes.unwrap_or(0),
        oom_score_adj: requested.oom_score_adj.unwrap_or(0).into(),
    }
}

fn build_security_context(
    sandbox: &SandboxSpec,
    spec: &ContainerSpec,
) -> Result<proto::LinuxContainerSecurityContext, Error> {
    let security = &spec.security;
    let normalize = |names: &[String]| {
        names.iter().map(|name| name.to_uppercase().trim_start_matches("CAP_").to_owned()).collect()
    };
    let restricted_paths = |list: &[&str]| {
        if security.privileged || security.unmasked_proc {
            Vec::new()
        } else {
            list.iter().map(|path| (*path).to_owned()).collect()
        }
    };
    let (user, group) = spec
        .user
        .split_once(':')
        .map_or((spec.user.as_str(), None), |(user, group)| (user, Some(group)));
    // CRI has no field for a group name, so the user's primary group applies, as with the kubelet.
    let group = group.and_then(|group| group.parse::<i64>().ok());
    // containerd before version 2 silently ignores this setting.
    if security.strict_groups {
        return Err(Error::Unsupported(
            "supplementalGroupsPolicy Strict requires the embedded runtime".into(),
        ));
    }
    let unconfined = || proto::SecurityProfile {
        profile_type: proto::ProfileType::Unconfined as i32,
        localhost_ref: String::new(),
    };
    let uid = user.parse::<i64>().ok();
    let value = |value: Option<i64>| value.map(|value| proto::Int64Value { value });
    Ok(proto::LinuxContainerSecurityContext {
        capabilities: Some(proto::Capability {
            add_capabilities: normalize(&security.add_capabilities),
            drop_capabilities: normalize(&security.drop_capabilities),
        }),
        privileged: security.privileged,
        namespace_options: Some(build_namespace_options(sandbox)),
        run_as_user: value(uid),
        run_as_username: if uid.is_none() { user.to_owned() } else { String::new() },
        readonly_rootfs: security.read_only_root,
        supplemental_groups: spec.supplemental_groups.iter().copied().map(i64::from).collect(),
        no_new_privs: !security.allow_privilege_escalation,
        run_as_group: value(group),
        masked_paths: restricted_paths(confinement::MASKED_PATHS),
        readonly_paths: restricted_paths(confinement::READ_ONLY_PATHS),
        apparmor: security.without_app_armor.then(unconfined),
        seccomp: Some(match &security.seccomp {
            Seccomp::RuntimeDefault => proto::SecurityProfile::default(),
            Seccomp::Unconfined => unconfined(),
            Seccomp::Localhost(path) => proto::SecurityProfile {
                profile_type: proto::ProfileType::Localhost as i32,
                localhost_ref: path.display().to_string(),
            },
        }),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Mount, Resources, Security};

    #[test]
    fn the_previous_run_is_kept() {
        const EXITED: i32 = proto::ContainerState::Exited as i32;
        let spec = ContainerSpec {
            sandbox: "u".into(),
            name: "c".into(),
            attempt: 3,
            ..ContainerSpec::default()
        };
        let rows = [
            ("u", "c", 0, EXITED, true),
            ("u", "c", 1, EXITED, true),
            ("u", "c", 1, proto::CONTAINER_RUNNING, false),
            ("u", "c", 2, EXITED, false),
            ("u", "c", 3, EXITED, false),
            ("u", "d", 0, EXITED, false),
            ("v", "c", 0, EXITED, false),
        ];
        for (pod, name, attempt, state, stale) in rows {
            let container = proto::Container {
                metadata: Some(proto::ContainerMetadata { name: name.into(), attempt }),
                state,
                labels: [(POD_UID_LABEL.to_owned(), pod.to_owned())].into(),
                ..proto::Container::default()
            };
            assert_eq!(is_stale_attempt(&container, &spec), stale, "{container:?}");
        }
    }

    #[test]
    fn converts_specs_to_cri() {
        let sandbox_spec = SandboxSpec {
            id: "u".into(),
            name: "p".into(),
            namespace: "n".into(),
            own_network: true,
            ..SandboxSpec::default()
        };
        let spec = ContainerSpec {
            id: "u_c_2".into(),
            name: "c".into(),
            attempt: 2,
            image_id: "sha256:1".into(),
            args: vec!["sh".into(), "-c".into()],
            user: "1000:2000".into(),
            log_path: "/l/c/2.log".into(),
            mounts: vec![Mount {
                source: "/v".into(),
                target: "/t".into(),
                read_only: true,
                ..Mount::default()
            }],
            resources: Resources {
                cpu_quota_micros: Some(50_000),
                memory_limit_bytes: Some(1 << 20),
                ..Resources::default()
            },
            security: Security {
                add_capabilities: vec!["CAP_NET_ADMIN".into()],
                ..Security::default()
            },
            ..ContainerSpec::default()
        };
        let config =
            build_container_config("r", &sandbox_spec, &spec, &["/v".into()], Vec::new()).unwrap();
        assert_eq!(
            (
                config.log_path.as_str(),
                config.labels[ID_LABEL].as_str(),
                config.labels[ROOT_LABEL].as_str()
            ),
            ("l/c/2.log", "u_c_2", "r")
        );
        assert_eq!((config.mounts[0].host_path.as_str(), config.mounts[0].readonly), ("/v", true));
        let linux = config.linux.unwrap();
        let resources = linux.resources.unwrap();
        let security = linux.security_context.unwrap();
        assert_eq!(
            (resources.cpu_period, resources.cpu_quota, resources.memory_limit_in_bytes),
            (100_000, 50_000, 1 << 20)
        );
        assert_eq!(
            (security.run_as_user.unwrap().value, security.run_as_group.unwrap().value),
            (1000, 2000)
        );
        assert_eq!(
            (security.namespace_options.unwrap().pid, security.no_new_privs),
            (proto::NamespaceMode::Container as i32, true)
        );
        assert_eq!(security.capabilities.unwrap().add_capabilities, ["NET_ADMIN"]);
        assert!(security.masked_paths.contains(&"/proc/kcore".to_owned()));
        let named_group = ContainerSpec { user: "app:audio".into(), ..spec };
        let named_group = super::build_security_context(&sandbox_spec, &named_group).unwrap();
        assert!(named_group.run_as_username == "app" && named_group.run_as_group.is_none());
        let config = build_sandbox_config("r", &sandbox_spec, "/piecework/r/u").unwrap();
        let decoded: SandboxSpec =
            serde_json::from_str(&config.annotations[SPEC_ANNOTATION]).unwrap();
        assert_eq!(decoded.name, "p");
    }
}
