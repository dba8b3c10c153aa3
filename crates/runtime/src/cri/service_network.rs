//! Services, names and the API server for Pods whose network the container runtime's own CNI plugins made: a second interface, to a bridge
//! of this program.
//!
//! In: a sandbox that is ready. Out: an interface in it, with an address that the sandbox's annotation remembers. Never: a change to the
//! runtime's own network.

use std::{
    collections::BTreeMap,
    fs::File,
    net::Ipv4Addr,
    os::fd::AsFd,
    path::PathBuf,
    sync::{Arc, PoisonError},
};

use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use super::{CriRuntime, blocking, proto, uid_of};
use crate::{
    Error, SandboxSpec,
    error::Context as _,
    linux::network::{HostNetlink, Link},
};

/// The address of a sandbox's second interface.
pub const ADDRESS: &str = "piecework.dev/services-address";

/// Those in use, by Pod.
pub fn addresses(sandboxes: &[proto::PodSandbox]) -> BTreeMap<String, Ipv4Addr> {
    sandboxes.iter().filter_map(|sandbox| Some((uid_of(sandbox).to_owned(), address(&sandbox.annotations)?))).collect()
}

/// The address that a sandbox was given, if any.
fn address(annotations: &proto::StringMap) -> Option<Ipv4Addr> {
    annotations.get(ADDRESS)?.parse().ok()
}

impl CriRuntime {
    /// An address for a Pod that has no sandbox, unless it uses the machine's network or nobody asked for Services.
    pub(super) async fn reserve(&self, spec: &SandboxSpec) -> Result<Option<Ipv4Addr>, Error> {
        if !spec.own_network {
            return Ok(None);
        }
        self.release(&spec.id).await;
        let network = Arc::clone(&self.network);
        let address = blocking(move || network.leads_to_services().then(|| network.reserve(None)).transpose()).await?;
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).extend(address.map(|address| (spec.id.clone(), address)));
        Ok(address)
    }

    async fn verbose(&self, sandbox: &str) -> Result<proto::PodSandboxStatusResponse, Error> {
        let request = proto::PodSandboxStatusRequest { pod_sandbox_id: sandbox.to_owned(), verbose: true };
        self.client.runtime("PodSandboxStatus", request).await
    }

    /// The file behind which a sandbox's network namespace is; `None` with the machine's network.
    pub(super) async fn network_namespace(&self, sandbox: &str) -> Result<Option<PathBuf>, Error> {
        Ok(network_namespace(&self.verbose(sandbox).await?.info))
    }

    /// Gives a sandbox the interface that its annotation speaks of. Idempotent.
    pub(super) async fn link(&self, sandbox: &str) -> Result<(), Error> {
        let answer = self.verbose(sandbox).await?;
        let Some(address) = answer.status.and_then(|status| address(&status.annotations)) else { return Ok(()) };
        let Some(namespace) = network_namespace(&answer.info) else {
            tracing::warn!("a Pod reaches no Services: {} does not say where its network namespace is", self.version);
            return Ok(());
        };
        let network = Arc::clone(&self.network);
        blocking(move || {
            // Also one that an earlier agent had reserved.
            network.reserve(Some(address))?;
            let mut host = HostNetlink::open()?;
            let step = || format!("enter {}", namespace.display());
            let inside = || {
                setns(File::open(&namespace).context(step)?.as_fd(), CloneFlags::CLONE_NEWNET).context(step)?;
                network.attach(Link::Services, address, &mut host)
            };
            crate::namespace_scope::one_way(inside).context(step)?
        })
        .await
    }

    /// The Pod's sandboxes are gone, and their interfaces with them.
    pub(super) async fn release(&self, uid: &str) {
        let address = self.addresses.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
        let (Some(address), network) = (address, Arc::clone(&self.network)) else { return };
        // Cannot fail but by a panic, which leaves at worst an address reserved.
        let _ = blocking(move || {
            network.release(address);
            Ok(())
        })
        .await;
    }
}

/// Where containerd and CRI-O say it is, among much else that only a verbose answer has.
fn network_namespace(info: &proto::StringMap) -> Option<PathBuf> {
    let info: Value = serde_json::from_str(info.get("info")?).ok()?;
    let namespaces = info["runtimeSpec"]["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|namespace| namespace["type"] == "network")?;
    network["path"].as_str().filter(|path| !path.is_empty()).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_network_namespace_in_a_verbose_answer() {
        let text = r#"{"pid": 7, "runtimeSpec": {"linux": {"namespaces": [{"type": "pid"}, {"type": "network", "path": "/var/run/netns/cni-1"}]}}}"#;
        let info = |text: &str| [("info".to_owned(), text.to_owned())].into();
        assert_eq!(network_namespace(&info(text)), Some("/var/run/netns/cni-1".into()));
        for other in ["", "{}", r#"{"runtimeSpec": {"linux": {"namespaces": [{"type": "network"}]}}}"#] {
            assert_eq!(network_namespace(&info(other)), None, "{other}");
        }
    }
}
