//! Network namespaces that serve one Pod after the other: one whose Pod has sent nothing waits for the next Pod, with its pair of
//! interfaces.
//!
//! In: Pods that come and go. Out: a namespace for a new one, in which the last one has left nothing but counters of what it was sent.
//! Never: keeps one from which anything was ever sent, on its loopback neither, or in which a socket is open; one that a container could
//! change, or that somebody outside its Pod may still hold; one after this process: only its descriptors hold those that wait.
//!
//! Making a namespace and its interfaces takes 3 ms of processor time, half of it when the kernel removes them, and much of it under the
//! lock that all network changes share. Using one again takes a tenth of that.

use std::{
    collections::BTreeMap,
    fs::File,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{ContainerSpec, SandboxSpec, Seccomp, linux::containers::rootfs_pool};

/// How long a network namespace is kept that no Pod takes.
const IDLE: Duration = Duration::from_secs(5);
/// Network namespaces that wait for a Pod; more are not kept.
const MAX_IDLE: usize = 32;
/// How old a network namespace may be when its Pod ends and still be kept: what it took over from the machine's settings may have changed.
const MAX_AGE: Duration = Duration::from_secs(60);

/// A network namespace that may serve another Pod.
pub struct Spare {
    pub namespace: File,
    pub made: Instant,
}

/// The network namespaces of one runtime that can serve again.
#[derive(Default)]
pub struct Spares {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When they were made, by sandbox. Only those that nobody could have changed so far.
    used: BTreeMap<String, Instant>,
    /// Since when they wait.
    idle: Vec<(Instant, Spare)>,
}

impl Spares {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One that waits, if any does.
    pub fn take(&self) -> Option<Spare> {
        self.state().idle.pop().map(|(_, spare)| spare)
    }

    /// A sandbox has a network namespace that was made at that time.
    pub fn lend(&self, sandbox: &SandboxSpec, made: Instant) {
        if is_ordinary(sandbox) {
            self.state().used.insert(sandbox.id.clone(), made);
        }
    }

    /// A container is about to run in a sandbox.
    pub fn serve(&self, sandbox: &SandboxSpec, container: &ContainerSpec) {
        if !is_harmless(sandbox, container) {
            self.give_up(&sandbox.id);
        }
    }

    /// The sandbox's network namespace will serve no other.
    pub fn give_up(&self, sandbox: &str) {
        self.state().used.remove(sandbox);
    }

    /// The network namespace of a sandbox that has ended with all its processes, if it may serve again. `pin`: the file behind which it is.
    pub fn ended(&self, sandbox: &str, pin: &Path) -> Option<Spare> {
        let made = self.state().used.remove(sandbox).filter(|made| made.elapsed() < MAX_AGE)?;
        Some(Spare { namespace: File::open(pin).ok()?, made })
    }

    /// Keeps one for the next Pod, for a while.
    pub fn keep(self: &Arc<Self>, spare: Spare) {
        let mut state = self.state();
        if state.idle.len() >= MAX_IDLE {
            return;
        }
        state.idle.push((Instant::now(), spare));
        drop(state);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let spares = self.clone();
        runtime.spawn(async move {
            tokio::time::sleep(IDLE).await;
            spares.state().idle.retain(|(since, _)| since.elapsed() < IDLE);
        });
    }

    /// Lets go of all that wait; the kernel removes them.
    pub fn discard_idle(&self) {
        self.state().idle.clear();
    }
}

/// Whether the network namespace of such a sandbox is like every other, and out of reach for other Pods.
fn is_ordinary(sandbox: &SandboxSpec) -> bool {
    sandbox.own_network && !sandbox.host_pid && !sandbox.host_ipc && !sandbox.privileged && sandbox.sysctls.is_empty()
}

/// Whether a container cannot change its network namespace, nor hand a socket in it to another Pod: it has no right that not all have.
fn is_harmless(sandbox: &SandboxSpec, container: &ContainerSpec) -> bool {
    let security = &container.security;
    rootfs_pool::is_secluded(sandbox, container)
        && !security.privileged
        && !security.unmasked_proc
        && security.add_capabilities.is_empty()
        && security.seccomp == Seccomp::RuntimeDefault
}

/// Whether nothing was ever sent in a network namespace, and no socket is open in it but the caller's one for netlink. (Closing that would
/// not do: a child that is being started may have a copy.) `devices`, `protocols`: its `/proc/net/dev` and `/proc/net/protocols`.
pub fn is_untouched(devices: &str, protocols: &str) -> bool {
    // Below one line of headings: a name, the size of a socket, how many there are.
    let is_unused = |line: &str| line.split_whitespace().nth(2) == Some(if line.starts_with("NETLINK ") { "1" } else { "0" });
    is_silent(devices) && protocols.lines().skip(1).all(is_unused)
}

/// The first half of that.
pub fn is_silent(devices: &str) -> bool {
    // Below two lines of headings: a name, eight numbers of what came in, eight of what went out or should have.
    let sent_nothing = |counts: &str| counts.split_whitespace().skip(8).all(|count| count == "0");
    devices.lines().skip(2).all(|line| line.split_once(':').is_some_and(|(_, counts)| sent_nothing(counts)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::Mount;

    #[test]
    fn only_what_nobody_could_change_serves_again() {
        type Change = fn(&mut SandboxSpec, &mut ContainerSpec);
        let sandbox = SandboxSpec { id: "p".into(), own_network: true, ..SandboxSpec::default() };
        let rows: [(&str, Change, bool); 16] = [
            ("nothing special", |_, _| {}, true),
            ("fewer rights", |_, container| container.security.drop_capabilities = vec!["ALL".into()], true),
            ("shared processes", |sandbox, _| sandbox.share_processes = true, true),
            ("a volume of the Pod", |_, container| container.mounts = vec![Mount { of_pod: true, ..Mount::default() }], true),
            ("a directory of the machine", |_, container| container.mounts = vec![Mount::default()], false),
            ("the machine's network", |sandbox, _| sandbox.own_network = false, false),
            ("the machine's processes", |sandbox, _| sandbox.host_pid = true, false),
            ("the machine's IPC", |sandbox, _| sandbox.host_ipc = true, false),
            ("a privileged Pod", |sandbox, _| sandbox.privileged = true, false),
            ("a kernel parameter", |sandbox, _| sandbox.sysctls = vec![("net.ipv4.ip_forward".into(), "1".into())], false),
            ("a privileged container", |_, container| container.security.privileged = true, false),
            ("all of /proc", |_, container| container.security.unmasked_proc = true, false),
            ("NET_ADMIN", |_, container| container.security.add_capabilities = vec!["NET_ADMIN".into()], false),
            ("ALL", |_, container| container.security.add_capabilities = vec!["all".into()], false),
            ("no filter", |_, container| container.security.seccomp = Seccomp::Unconfined, false),
            ("another filter", |_, container| container.security.seccomp = Seccomp::Localhost("/f".into()), false),
        ];
        let pin = tempfile::NamedTempFile::new().unwrap();
        for (what, change, expected) in rows {
            let (mut sandbox, mut container) = (sandbox.clone(), ContainerSpec::default());
            change(&mut sandbox, &mut container);
            let spares = Spares::default();
            spares.lend(&sandbox, Instant::now());
            spares.serve(&sandbox, &container);
            // An ordinary one after it makes up for nothing.
            spares.serve(&sandbox, &ContainerSpec::default());
            assert_eq!(spares.ended("p", pin.path()).is_some(), expected, "{what}");
            assert!(spares.ended("p", pin.path()).is_none(), "{what}: once");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn none_waits_for_long_or_becomes_old() {
        let pin = tempfile::NamedTempFile::new().unwrap();
        let sandbox = SandboxSpec { id: "p".into(), own_network: true, ..SandboxSpec::default() };
        let spares = Arc::new(Spares::default());
        let made = Instant::now();
        spares.lend(&sandbox, made);
        spares.keep(spares.ended("p", pin.path()).unwrap());
        let spare = spares.take().unwrap();
        assert!(spare.made == made && spares.take().is_none());
        tokio::time::sleep(IDLE / 2).await;
        spares.keep(spare);
        // The end of its first wait is not that of its second.
        tokio::time::sleep(IDLE * 3 / 4).await;
        assert_eq!(spares.state().idle.len(), 1);
        tokio::time::sleep(IDLE).await;
        assert!(spares.take().is_none());
        tokio::time::sleep(MAX_AGE).await;
        spares.lend(&sandbox, made);
        assert!(spares.ended("p", pin.path()).is_none());
        (0..=MAX_IDLE).for_each(|_| spares.keep(Spare { namespace: pin.reopen().unwrap(), made }));
        assert_eq!(spares.state().idle.len(), MAX_IDLE);
        spares.discard_idle();
        assert!(spares.take().is_none());
    }

    #[test]
    fn whatever_was_sent_shows() {
        let devices = |loopback: &str, own: &str| {
            let head = "Inter-|   Receive     |  Transmit\n face |bytes    packets errs\n";
            format!("{head}    lo: 0 0 0 0 0 0 0 0 {loopback}\n  eth0:    2478      29    0    0    0     0          0         4 {own}\n")
        };
        let protocols = |(unix, netlink): (u32, u32)| {
            format!("protocol  size sockets  memory\nUNIX   1152   {unix}   -1   NI\nNETLINK   1104   {netlink}   -1   NI\n")
        };
        let (none, some, lost) = ("0 0 0 0 0 0 0 0", "42 1 0 0 0 0 0 0", "0 0 0 1 0 0 0 0");
        for (loopback, own, sockets, expected) in [
            (none, none, (0, 1), true),
            (none, some, (0, 1), false),
            (some, none, (0, 1), false),
            (none, lost, (0, 1), false),
            (none, none, (1, 1), false),
            (none, none, (0, 2), false),
        ] {
            assert_eq!(is_untouched(&devices(loopback, own), &protocols(sockets)), expected, "{loopback}, {own}, {sockets:?}");
        }
    }
}
