//! Creates and repairs the bridge that connects the Pods of one data directory.

use std::fs;

use super::{
    BRIDGE_NF_SYSCTL, Network, Subnet, disable_accept_ra, enable_forwarding, link, list_veths,
    netlink::Netlink, nft, rules,
};
use crate::{Error, bridge_netns, error::Context as _, forwarding::Forwarding};

impl Network {
    /// Creates or completes the bridge and returns its interface index. Unless it `needs_rules`,
    /// the caller installs them before a Pod starts.
    pub(super) fn create_bridge(&self, subnet: Subnet, needs_rules: bool) -> Result<u32, Error> {
        let name = self.directories.bridge();
        let step = || format!("create bridge {name}");
        let mut netlink = Netlink::open().context(step)?;
        let existed = netlink.find_link_index(&name).context(step)?.is_some();
        netlink.add_bridge(&name, self.directories.bridge_address()).context(step)?;
        let index = netlink
            .find_link_index(&name)
            .context(step)?
            .ok_or_else(|| Error::Failed(format!("bridge {name} vanished")))?;
        netlink.add_address(index, subnet.gateway(), subnet.prefix).context(step)?;
        bridge_netns::run(|| {
            disable_accept_ra(&name);
            Ok(())
        })
        .context(step)?;
        netlink.set_up(index).context(step)?;
        if needs_rules {
            self.install_initial_rules(subnet, existed)?;
        }
        enable_forwarding()?;
        if bridge_netns::is_separate() {
            // The namespace carries only our traffic. The file is missing if `br_netfilter` is not
            // loaded.
            let _ = bridge_netns::run(|| fs::write(BRIDGE_NF_SYSCTL, "0"));
        }
        if let Some(network) = subnet.pod_network() {
            bridge_netns::set_pod_range(network.range);
        }
        Ok(index)
    }

    /// Lets Pods reach other networks. `existed` says whether the bridge is from a previous run.
    fn install_initial_rules(&self, subnet: Subnet, existed: bool) -> Result<(), Error> {
        let name = self.directories.bridge();
        let table = self.directories.nft_table();
        // Keep the previous run's rules until `set_forwarding` replaces them atomically, so that
        // Services work during a restart.
        let has_rules = if existed { nft::has_chain(&table, rules::LAST_CHAIN) } else { Ok(false) };
        let target = rules::RuleTarget { table: &table, bridge: &name, subnet };
        let installed = has_rules.and_then(|present| {
            if present {
                Ok(())
            } else {
                nft::run(&rules::build_install_script(target, &Forwarding::default()))
            }
        });
        match installed {
            Err(Error::Unsupported(text)) => tracing::warn!("{text}"),
            result => result?,
        }
        Ok(())
    }

    /// Repairs external changes to the bridge, if one was created.
    pub(super) fn restore_bridge(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        let (Some(subnet), Some(index)) = (state.subnet, state.bridge) else { return Ok(()) };
        let name = self.directories.bridge();
        let step = || format!("restore bridge {name}");
        let mut netlink = Netlink::open().context(step)?;
        if netlink.find_link_index(&name).context(step)? == Some(index) {
            netlink.add_address(index, subnet.gateway(), subnet.prefix).context(step)?;
            return netlink.set_up(index).context(step);
        }
        tracing::warn!("Pod network bridge {name} was removed externally; recreating it");
        let bridge = self.create_bridge(subnet, true)?;
        for host_veth in list_veths(&self.directories)? {
            match netlink
                .attach_to_bridge(&host_veth, bridge)
                .and_then(|()| link::enable_hairpin_if_needed(&host_veth, &mut netlink))
            {
                // The Pod was just removed.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                result => result.context(step)?,
            }
        }
        state.bridge = Some(bridge);
        Ok(())
    }
}
