//! Connects CRI Pods to Services, DNS and the API server through a second interface on our bridge.
//!
//! The interface's address is stored in a sandbox annotation. The network that the runtime's CNI
//! plugins set up is left unchanged.

use std::{collections::BTreeMap, fs::File, net::Ipv4Addr, os::fd::AsFd, path::PathBuf, sync::Arc};

use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use super::{CriRuntime, pod_uid, proto, run_blocking};
use crate::{
    Error, SandboxSpec,
    error::Context as _,
    linux::network::{HostNetlink, LinkRole},
};

/// The annotation that holds the address of a sandbox's second interface.
pub const ADDRESS_ANNOTATION: &str = "piecework.dev/services-address";

/// Returns the addresses in use, by Pod UID.
pub fn collect_addresses(sandboxes: &[proto::PodSandbox]) -> BTreeMap<String, Ipv4Addr> {
    sandboxes
        .iter()
        .filter_map(|sandbox| {
            Some((pod_uid(sandbox).to_owned(), parse_address(&sandbox.annotations)?))
        })
        .collect()
}

/// Returns the address assigned to a sandbox, if any.
fn parse_address(annotations: &proto::StringMap) -> Option<Ipv4Addr> {
    annotations.get(ADDRESS_ANNOTATION)?.parse().ok()
}

impl CriRuntime {
    /// Reserves an address for a Pod that has no sandbox yet. Returns `None` for host-network Pods
    /// or if Services are disabled.
    pub(super) async fn reserve_address(
        &self,
        spec: &SandboxSpec,
    ) -> Result<Option<Ipv4Addr>, Error> {
        if !spec.own_network {
            return Ok(None);
        }
        self.release_address(&spec.id).await;
        let network = Arc::clone(&self.network);
        let address =
            run_blocking(move || network.has_services().then(|| network.reserve(None)).transpose())
                .await?;
        self.addresses.lock().extend(address.map(|address| (spec.id.clone(), address)));
        Ok(address)
    }

    async fn fetch_verbose_sandbox_status(
        &self,
        sandbox: &str,
    ) -> Result<proto::PodSandboxStatusResponse, Error> {
        let request =
            proto::PodSandboxStatusRequest { pod_sandbox_id: sandbox.to_owned(), verbose: true };
        self.client.call_runtime("PodSandboxStatus", request).await
    }

    /// Returns the path of a sandbox's network namespace, or `None` for the host network.
    pub(super) async fn find_network_namespace(
        &self,
        sandbox: &str,
    ) -> Result<Option<PathBuf>, Error> {
        Ok(parse_network_namespace(&self.fetch_verbose_sandbox_status(sandbox).await?.info))
    }

    /// Adds the second interface to a sandbox, using the annotated address. Idempotent.
    pub(super) async fn attach_service_network(&self, sandbox: &str) -> Result<(), Error> {
        let response = self.fetch_verbose_sandbox_status(sandbox).await?;
        let Some(address) = response.status.and_then(|status| parse_address(&status.annotations))
        else {
            return Ok(());
        };
        let Some(namespace) = parse_network_namespace(&response.info) else {
            tracing::warn!(
                "Pod cannot reach Services: {} did not report its network namespace",
                self.version
            );
            return Ok(());
        };
        let network = Arc::clone(&self.network);
        run_blocking(move || {
            // The address may have been assigned before an agent restart.
            network.reserve(Some(address))?;
            let mut host = HostNetlink::open()?;
            let step = || format!("enter {}", namespace.display());
            let attach = || {
                setns(File::open(&namespace).context(step)?.as_fd(), CloneFlags::CLONE_NEWNET)
                    .context(step)?;
                network.attach(LinkRole::Services, address, &mut host)
            };
            crate::namespace_scope::run_in_thread(attach).context(step)?
        })
        .await
    }

    /// Releases a Pod's address after its sandboxes, and thus their interfaces, are removed.
    pub(super) async fn release_address(&self, uid: &str) {
        let address = self.addresses.lock().remove(uid);
        let (Some(address), network) = (address, Arc::clone(&self.network)) else { return };
        // Fails only on a panic, which at worst leaks the address.
        let _ = run_blocking(move || {
            network.release(address);
            Ok(())
        })
        .await;
    }
}

/// Extracts the network namespace path from a verbose containerd or CRI-O status.
fn parse_network_namespace(info: &proto::StringMap) -> Option<PathBuf> {
    let info: Value = serde_json::from_str(info.get("info")?).ok()?;
    let namespaces = info["runtimeSpec"]["linux"]["namespaces"].as_array()?;
    let network = namespaces.iter().find(|namespace| namespace["type"] == "network")?;
    network["path"].as_str().filter(|path| !path.is_empty()).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_network_namespace_from_verbose_status() {
        let text = r#"{"pid": 7, "runtimeSpec": {"linux": {"namespaces": [{"type": "pid"}, {"type": "network", "path": "/var/run/netns/cni-1"}]}}}"#;
        let info = |text: &str| [("info".to_owned(), text.to_owned())].into();
        assert_eq!(parse_network_namespace(&info(text)), Some("/var/run/netns/cni-1".into()));
        for other in
            ["", "{}", r#"{"runtimeSpec": {"linux": {"namespaces": [{"type": "network"}]}}}"#]
        {
            assert_eq!(parse_network_namespace(&info(other)), None, "{other}");
        }
    }
}
