//! What to run: sandboxes (one per Pod) and containers, with every value resolved.
//!
//! In: written by the node agent. Out: stored as JSON next to the sandbox and read by the shim.
//! Never: holds Kubernetes objects, references to secrets, or anything still to be looked up outside the image.
//!
//! Every structure has defaults, so that a record which an older version wrote can still be read.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Error, error::Context as _};

/// The shared surroundings of a Pod's containers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxSpec {
    /// Unique and stable: the Pod's uid.
    pub id: String,
    pub namespace: String,
    pub name: String,
    pub hostname: String,
    /// What follows the host name in `/etc/hosts` (`subdomain.namespace.svc.zone`); `None`: the Pod has no name in the DNS.
    pub domain: Option<String>,
    /// false: the host's network namespace.
    pub own_network: bool,
    /// The host's process namespace: the containers see and may signal every process of the machine.
    pub host_pid: bool,
    /// The host's System V IPC and POSIX message queues.
    pub host_ipc: bool,
    /// One process namespace for all containers of the Pod. Without effect with `host_pid`.
    pub share_processes: bool,
    /// One `/dev/shm` for all containers of the Pod and all their runs; otherwise each run has its own. Without effect with `host_ipc`.
    /// The `/etc` files are shared under the same condition, also with `host_ipc`.
    pub share_memory: bool,
    /// One of its containers is privileged.
    pub privileged: bool,
    /// Kernel parameters of the Pod's own namespaces, `net.ipv4.ip_forward` = `1`.
    pub sysctls: Vec<(String, String)>,
    /// Content of `/etc/resolv.conf`; `None`: the host's, without servers on its loopback.
    pub resolv_conf: Option<String>,
    /// Lines that follow the Pod's own in `/etc/hosts`, without line ends.
    pub hosts: Vec<String>,
    /// Limits of the whole Pod (cgroup parent of its containers).
    pub resources: Resources,
}

/// Limits for one cgroup; `None` leaves the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per 100 ms period.
    pub cpu_quota_micros: Option<i64>,
    pub memory_limit_bytes: Option<i64>,
    pub pids_limit: Option<i64>,
    pub oom_score_adj: Option<i32>,
}

/// One container to run once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Unique per attempt: `<pod uid>/<container name>/<attempt>` flattened by the agent into one path-safe word.
    pub id: String,
    pub sandbox: String,
    pub name: String,
    pub attempt: u32,
    /// Unpacked image layers, lowest first.
    pub layers: Vec<PathBuf>,
    pub image: String,
    pub image_id: String,
    /// Program and arguments, resolved (`command`/`args`/image entrypoint, `$(VAR)` expanded).
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: String,
    /// User from the Pod or the image config: name or number, optional `:group`. Resolved inside the root filesystem by the runtime.
    pub user: String,
    pub supplemental_groups: Vec<u32>,
    pub mounts: Vec<Mount>,
    pub resources: Resources,
    pub security: Security,
    /// Volumes that the image declares: directories of the node that start with the image's content.
    pub image_volumes: Vec<String>,
    /// Override the node's defaults.
    pub rlimits: Vec<Rlimit>,
    /// false: standard input is /dev/null. Otherwise it is what attached clients send, and nothing without them.
    pub stdin: bool,
    /// Standard input ends with the first client that was attached to it.
    pub stdin_once: bool,
    /// A terminal, in which standard output and error are one.
    pub tty: bool,
    /// CRI-format log file; the runtime makes its directory.
    pub log_path: PathBuf,
    /// Where the termination message is read from in the container; None: not wanted.
    pub termination_message_path: Option<String>,
    /// Something is done as soon as it runs (a post-start hook), so that its start is told also if it ends at once.
    pub start_matters: bool,
    /// Id of a running container of the same Pod, into whose process namespace this one comes. With that container it ends.
    pub sees_processes_of: Option<String>,
}

impl ContainerSpec {
    /// Blocks.
    pub(crate) fn make_log_directory(&self) -> Result<(), Error> {
        self.log_path.parent().map_or(Ok(()), std::fs::create_dir_all).context(|| format!("make a place for {}", self.log_path.display()))
    }
}

/// A bind mount of a host path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    pub source: PathBuf,
    /// Nobody outside this Pod has the source. Elsewhere programs of two Pods could meet, and hand each other open files of their root
    /// filesystems.
    pub of_pod: bool,
    /// What is mounted instead of all of the source: a path below it, made as a directory where it is missing, never followed out of it.
    pub sub_path: Option<String>,
    pub target: String,
    pub read_only: bool,
    /// Read-only with everything that is mounted below the source.
    pub recursive_read_only: bool,
    pub propagation: Propagation,
    /// Set-user-id programs and file capabilities have no effect.
    pub no_suid: bool,
    /// Device nodes cannot be opened.
    pub no_dev: bool,
    /// Programs cannot be executed.
    pub no_exec: bool,
}

/// Which mounts made later cross between the machine and the container (`mountPropagation`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// None.
    #[default]
    Private,
    /// The machine's appear in the container (`rslave`).
    HostToContainer,
    /// Both ways (`rshared`).
    Bidirectional,
}

/// One resource limit of a container's processes (`setrlimit(2)`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// As in `getrlimit(2)` without `RLIMIT_`, `CORE`.
    pub kind: String,
    pub soft: u64,
    pub hard: u64,
}

/// Departures from the default confinement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    pub read_only_root: bool,
    pub add_capabilities: Vec<String>,
    pub drop_capabilities: Vec<String>,
    /// All capabilities, all devices, nothing masked or read-only below `/proc` and `/sys`, no filter.
    pub privileged: bool,
    /// false: `no_new_privs`, programs cannot gain rights that their caller lacks.
    pub allow_privilege_escalation: bool,
    /// Nothing below `/proc` is masked or read-only (`procMount: Unmasked`).
    pub unmasked_proc: bool,
    pub seccomp: Seccomp,
    /// Not the AppArmor profile that a CRI runtime has for all containers. This runtime has none.
    pub without_app_armor: bool,
    /// The groups that the image lists the user in do not count (`supplementalGroupsPolicy: Strict`).
    pub only_named_groups: bool,
}

impl Security {
    /// Whether it may mount, and do what else takes CAP_SYS_ADMIN.
    pub(crate) fn may_mount(&self) -> bool {
        let admin = |name: &String| ["ALL", "SYS_ADMIN"].contains(&name.to_uppercase().trim_start_matches("CAP_"));
        self.privileged || self.add_capabilities.iter().any(admin)
    }

    /// Whether it could come to a cgroup that it can write to: one that may mount, and one that the filter does not keep from making a user
    /// namespace in which it may.
    pub(crate) fn may_change_cgroups(&self) -> bool {
        self.may_mount() || self.seccomp != Seccomp::RuntimeDefault
    }
}

/// Which system calls a container may make.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// The filter of this runtime.
    #[default]
    RuntimeDefault,
    /// All.
    Unconfined,
    /// A profile in the OCI format, a JSON file on this machine.
    Localhost(PathBuf),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_could_change_a_cgroup() {
        let plain = Security::default();
        let with = |name: &str| Security { add_capabilities: vec![name.into()], ..Security::default() };
        let rows = [
            (plain.clone(), false),
            (with("NET_ADMIN"), false),
            (with("cap_sys_admin"), true),
            (with("ALL"), true),
            (Security { privileged: true, ..plain.clone() }, true),
            // It could make a user namespace and mount cgroups there.
            (Security { seccomp: Seccomp::Unconfined, ..plain.clone() }, true),
            (Security { seccomp: Seccomp::Localhost("/profile".into()), ..plain }, true),
        ];
        for (security, expected) in rows {
            assert_eq!(security.may_change_cgroups(), expected, "{security:?}");
        }
    }
}
