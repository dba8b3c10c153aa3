//! Installs, restores and removes the packet filter.
//!
//! Its tables are separate from the forwarding rules and outlive the agent.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
};

use super::{Network, filter_rules, netlink::conntrack, nft};
use crate::{
    Error, error::Context as _, linux::namespaces::PinnedNamespaces, packet_filter::PacketFilter,
};

/// Exists while the tables may, so that a node without policies does not run `nft` to remove them.
const MARKER: &str = "packet-filter";

/// The filter that this process last installed.
#[derive(Default)]
pub(super) struct AppliedFilter {
    script: Option<String>,
    /// Host-side veths by address. An entry stays until its address or name is reused, because the
    /// kernel may still be sending a finished Pod's last data.
    veths: BTreeMap<Ipv4Addr, String>,
}

impl Network {
    fn filter_table(&self) -> String {
        format!("{}_policy", self.directories.nft_table())
    }

    /// Tests the kernel's support in a transaction that leaves nothing behind.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unsupported`] if the rules are rejected, and another error if `nft` cannot
    /// be run.
    pub fn probe_filter(&self) -> Result<(), Error> {
        let table = format!("{}_probe", self.directories.nft_table());
        let (veths, filter) = Default::default();
        let script = filter_rules::build_install_script(&table, &self.directories, &veths, &filter)
            + &filter_rules::build_remove_script(&table);
        nft::run(&script).map_err(|error| match error {
            Error::Failed(reason) => Error::Unsupported(format!(
                "its kernel lacks nftables support for bridges or connection tracking ({reason})"
            )),
            other => other,
        })
    }

    /// See `Runtime::set_packet_filter`.
    pub fn set_filter(
        &self,
        filter: &PacketFilter,
        reassigned: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), Error> {
        let mut applied = self.filter.lock();
        let mut live = BTreeMap::new();
        for (address, id) in &filter.sandboxes {
            let pins = PinnedNamespaces::all(&self.directories.sandbox(id)?);
            if let Some(inode) = pins.network_inode() {
                live.insert(self.directories.namespace_veth(inode), *address);
            }
        }
        applied.veths.retain(|_, veth| !live.contains_key(veth));
        applied.veths.extend(live.into_iter().map(|(veth, address)| (address, veth)));
        let script = filter_rules::build_install_script(
            &self.filter_table(),
            &self.directories,
            &applied.veths,
            filter,
        );
        if applied.script.is_none() {
            let marker = self.directories.root().join(MARKER);
            fs::write(&marker, "").context(|| format!("write {}", marker.display()))?;
        }
        if applied.script.as_ref() != Some(&script) {
            nft::run(&script)?;
            applied.script = Some(script);
        }
        conntrack::delete_address_flows(reassigned)
            .context(|| "delete the tracked connections of previous Pods".into())
    }

    /// Reinstalls the filter if another process removed it.
    pub(super) fn restore_filter(&self) -> Result<(), Error> {
        if let Some(script) = &self.filter.lock().script
            && !nft::has_chain(&self.filter_table(), filter_rules::FORWARD_CHAIN)?
        {
            tracing::warn!("the NetworkPolicy rules were removed externally; reinstalling them");
            nft::run(script)?;
        }
        Ok(())
    }

    /// See `Runtime::has_packet_filter`.
    pub fn has_filter(&self) -> bool {
        self.directories.root().join(MARKER).exists()
    }

    /// Removes the filter, including one from a previous run.
    pub fn remove_filter(&self) -> Result<(), Error> {
        let mut applied = self.filter.lock();
        let marker = self.directories.root().join(MARKER);
        let remove = || nft::run(&filter_rules::build_remove_script(&self.filter_table()));
        if marker.exists() {
            match remove() {
                // A kernel that cannot create the tables rejects their removal too.
                Err(_) if matches!(self.probe_filter(), Err(Error::Unsupported(_))) => {}
                result => result?,
            }
            *applied = AppliedFilter::default();
            fs::remove_file(&marker).context(|| format!("delete {}", marker.display()))?;
        } else if !self.directories.root().exists() {
            // The data directory was moved, so it is unknown whether there are tables.
            let _ = remove();
        }
        Ok(())
    }
}
