//! A pool of network namespaces, with their veth pairs, that are reused across Pods.
//!
//! Creating and destroying one costs 3 ms of CPU time, much of it under the RTNL lock. Reuse costs
//! a tenth of that.
//!
//! A namespace is reused only if it has sent nothing (even on loopback), has no open sockets, could
//! not be reconfigured by its containers and cannot be held from outside its Pod. Only the receive
//! counters carry over. Idle namespaces are held by file descriptors, so they disappear with this
//! process.

use std::{collections::BTreeMap, fs::File, path::Path, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{ContainerSpec, SandboxSpec, Seccomp, linux::containers::rootfs_pool};

/// How long an idle namespace is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of idle namespaces.
const MAX_IDLE: usize = 32;
/// Older namespaces are not reused, because the sysctls that they inherited from the host may be
/// stale.
const MAX_AGE: Duration = Duration::from_secs(60);

/// A reusable network namespace.
pub struct PooledNetns {
    pub namespace: File,
    pub created_at: Instant,
}

/// A runtime's reusable network namespaces.
#[derive(Default)]
pub struct NetnsPool {
    state: Mutex<NetnsPoolState>,
}

#[derive(Default)]
struct NetnsPoolState {
    /// Creation times of the namespaces in use that are still eligible for reuse, by sandbox ID.
    used: BTreeMap<String, Instant>,
    /// Idle namespaces and when they became idle.
    idle: Vec<(Instant, PooledNetns)>,
}

impl NetnsPool {
    fn state(&self) -> MutexGuard<'_, NetnsPoolState> {
        self.state.lock()
    }

    /// Takes an idle namespace, if there is one.
    pub fn take(&self) -> Option<PooledNetns> {
        self.state().idle.pop().map(|(_, netns)| netns)
    }

    /// Tracks a sandbox's namespace if it is eligible for reuse.
    pub fn register(&self, sandbox: &SandboxSpec, created_at: Instant) {
        if sandbox_allows_reuse(sandbox) {
            self.state().used.insert(sandbox.id.clone(), created_at);
        }
    }

    /// Disqualifies the namespace if a container that is about to start could modify it.
    pub fn check_container(&self, sandbox: &SandboxSpec, container: &ContainerSpec) {
        if !container_allows_reuse(sandbox, container) {
            self.disqualify(&sandbox.id);
        }
    }

    /// Excludes the sandbox's namespace from reuse.
    pub fn disqualify(&self, sandbox: &str) {
        self.state().used.remove(sandbox);
    }

    /// Opens the namespace at `pin` if it is eligible for reuse. The sandbox's processes must have
    /// exited.
    pub fn reclaim(&self, sandbox: &str, pin: &Path) -> Option<PooledNetns> {
        let created_at = self
            .state()
            .used
            .remove(sandbox)
            .filter(|created_at| created_at.elapsed() < MAX_AGE)?;
        Some(PooledNetns { namespace: File::open(pin).ok()?, created_at })
    }

    /// Adds a namespace to the pool for up to `IDLE_TIMEOUT`.
    pub fn put(self: &Arc<Self>, netns: PooledNetns) {
        let mut state = self.state();
        if state.idle.len() >= MAX_IDLE {
            return;
        }
        state.idle.push((Instant::now(), netns));
        drop(state);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let pool = self.clone();
        runtime.spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            pool.state().idle.retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
        });
    }

    /// Closes all idle namespaces, so that the kernel destroys them.
    pub fn discard_idle(&self) {
        self.state().idle.clear();
    }
}

/// Returns whether the sandbox's namespace has default settings and is inaccessible to other Pods.
fn sandbox_allows_reuse(sandbox: &SandboxSpec) -> bool {
    sandbox.own_network
        && !sandbox.own_users
        && !sandbox.host_pid
        && !sandbox.host_ipc
        && !sandbox.privileged
        && sandbox.sysctls.is_empty()
}

/// Returns whether the container has only default privileges, so that it can neither modify the
/// namespace nor pass a socket to another Pod.
fn container_allows_reuse(sandbox: &SandboxSpec, container: &ContainerSpec) -> bool {
    let security = &container.security;
    rootfs_pool::is_isolated(sandbox, container)
        && !security.privileged
        && !security.unmasked_proc
        && security.add_capabilities.is_empty()
        && security.seccomp == Seccomp::RuntimeDefault
}

/// Returns whether a namespace has sent nothing and has no sockets except the caller's netlink
/// socket, given its `/proc/net/dev` and `/proc/net/protocols`.
///
/// Closing that socket first would be unreliable, because a child being spawned may hold a copy.
pub fn is_untouched(devices: &str, protocols: &str) -> bool {
    // One header line, then: protocol, socket size, socket count.
    let is_unused = |line: &str| {
        line.split_whitespace().nth(2) == Some(if line.starts_with("NETLINK ") { "1" } else { "0" })
    };
    has_sent_nothing(devices) && protocols.lines().skip(1).all(is_unused)
}

/// Returns whether all transmit counters in `/proc/net/dev` are zero.
pub fn has_sent_nothing(devices: &str) -> bool {
    // Two header lines, then: name, eight receive counters, eight transmit counters.
    let sent_nothing = |counts: &str| counts.split_whitespace().skip(8).all(|count| count == "0");
    devices
        .lines()
        .skip(2)
        .all(|line| line.split_once(':').is_some_and(|(_, counts)| sent_nothing(counts)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::Mount;

    #[test]
    fn reuses_only_unmodifiable_namespaces() {
        type Change = fn(&mut SandboxSpec, &mut ContainerSpec);
        let sandbox = SandboxSpec { id: "p".into(), own_network: true, ..SandboxSpec::default() };
        let rows: [(&str, Change, bool); 16] = [
            ("defaults", |_, _| {}, true),
            (
                "dropped capabilities",
                |_, container| container.security.drop_capabilities = vec!["ALL".into()],
                true,
            ),
            ("shared processes", |sandbox, _| sandbox.share_processes = true, true),
            (
                "a volume of the Pod",
                |_, container| {
                    container.mounts = vec![Mount { pod_private: true, ..Mount::default() }]
                },
                true,
            ),
            ("hostPath", |_, container| container.mounts = vec![Mount::default()], false),
            ("hostNetwork", |sandbox, _| sandbox.own_network = false, false),
            ("hostPID", |sandbox, _| sandbox.host_pid = true, false),
            ("hostIPC", |sandbox, _| sandbox.host_ipc = true, false),
            ("a privileged Pod", |sandbox, _| sandbox.privileged = true, false),
            (
                "a sysctl",
                |sandbox, _| sandbox.sysctls = vec![("net.ipv4.ip_forward".into(), "1".into())],
                false,
            ),
            ("a privileged container", |_, container| container.security.privileged = true, false),
            ("unmasked /proc", |_, container| container.security.unmasked_proc = true, false),
            (
                "NET_ADMIN",
                |_, container| container.security.add_capabilities = vec!["NET_ADMIN".into()],
                false,
            ),
            ("ALL", |_, container| container.security.add_capabilities = vec!["all".into()], false),
            (
                "unconfined seccomp",
                |_, container| container.security.seccomp = Seccomp::Unconfined,
                false,
            ),
            (
                "custom seccomp profile",
                |_, container| container.security.seccomp = Seccomp::Localhost("/f".into()),
                false,
            ),
        ];
        let pin = tempfile::NamedTempFile::new().unwrap();
        for (label, change, expected) in rows {
            let (mut sandbox, mut container) = (sandbox.clone(), ContainerSpec::default());
            change(&mut sandbox, &mut container);
            let pool = NetnsPool::default();
            pool.register(&sandbox, Instant::now());
            pool.check_container(&sandbox, &container);
            // A later default container does not restore eligibility.
            pool.check_container(&sandbox, &ContainerSpec::default());
            assert_eq!(pool.reclaim("p", pin.path()).is_some(), expected, "{label}");
            assert!(pool.reclaim("p", pin.path()).is_none(), "{label}: reclaimed twice");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn enforces_idle_timeout_age_and_capacity() {
        let pin = tempfile::NamedTempFile::new().unwrap();
        let sandbox = SandboxSpec { id: "p".into(), own_network: true, ..SandboxSpec::default() };
        let pool = Arc::new(NetnsPool::default());
        let created_at = Instant::now();
        pool.register(&sandbox, created_at);
        pool.put(pool.reclaim("p", pin.path()).unwrap());
        let netns = pool.take().unwrap();
        assert!(netns.created_at == created_at && pool.take().is_none());
        tokio::time::sleep(IDLE_TIMEOUT / 2).await;
        pool.put(netns);
        // The first timer must not end the second idle period.
        tokio::time::sleep(IDLE_TIMEOUT * 3 / 4).await;
        assert_eq!(pool.state().idle.len(), 1);
        tokio::time::sleep(IDLE_TIMEOUT).await;
        assert!(pool.take().is_none());
        tokio::time::sleep(MAX_AGE).await;
        pool.register(&sandbox, created_at);
        assert!(pool.reclaim("p", pin.path()).is_none());
        (0..=MAX_IDLE)
            .for_each(|_| pool.put(PooledNetns { namespace: pin.reopen().unwrap(), created_at }));
        assert_eq!(pool.state().idle.len(), MAX_IDLE);
        pool.discard_idle();
        assert!(pool.take().is_none());
    }

    #[test]
    fn detects_traffic_and_open_sockets() {
        let devices = |loopback: &str, eth0: &str| {
            let head = "Inter-|   Receive     |  Transmit\n face |bytes    packets errs\n";
            format!(
                "{head}    lo: 0 0 0 0 0 0 0 0 {loopback}\n  \
                 eth0:    2478      29    0    0    0     0          0         4 {eth0}\n"
            )
        };
        let protocols = |(unix, netlink): (u32, u32)| {
            format!(
                "protocol  size sockets  memory\nUNIX   1152   {unix}   -1   NI\n\
                 NETLINK   1104   {netlink}   -1   NI\n"
            )
        };
        let (none, some, dropped) = ("0 0 0 0 0 0 0 0", "42 1 0 0 0 0 0 0", "0 0 0 1 0 0 0 0");
        for (loopback, eth0, sockets, expected) in [
            (none, none, (0, 1), true),
            (none, some, (0, 1), false),
            (some, none, (0, 1), false),
            (none, dropped, (0, 1), false),
            (none, none, (1, 1), false),
            (none, none, (0, 2), false),
        ] {
            assert_eq!(
                is_untouched(&devices(loopback, eth0), &protocols(sockets)),
                expected,
                "{loopback}, {eth0}, {sockets:?}"
            );
        }
    }
}
