//! The bridge that all Pods of one root are behind.
//!
//! In: the Pods' network. Out: a bridge with its first address, up and forwarding; the same again if somebody has taken it away.
//! Never: touches an interface of another root.

use std::fs;

use super::{BRIDGE_FILTERED, Network, Subnet, enable_forwarding, ignore_routers, link, netlink::Netlink, nft, pair_names, rules};
use crate::{Error, bridge_netns, error::Context as _, forwarding::Forwarding};

impl Network {
    /// Out: its number. What is there of it stays.
    pub(super) fn make_bridge(&self, subnet: Subnet) -> Result<u32, Error> {
        let name = self.directories.bridge();
        let step = || format!("make bridge {name}");
        let mut netlink = Netlink::open().context(step)?;
        let was_there = netlink.index(&name).context(step)?.is_some();
        netlink.add_bridge(&name, self.directories.bridge_address()).context(step)?;
        let index = netlink.index(&name).context(step)?.ok_or_else(|| Error::Failed(format!("bridge {name} vanished")))?;
        netlink.add_address(index, subnet.gateway(), subnet.prefix).context(step)?;
        bridge_netns::on(|| {
            ignore_routers(&name);
            Ok(())
        })
        .context(step)?;
        netlink.set_up(index).context(step)?;
        let table = self.directories.nft_table();
        // Rules of an earlier process deliver until `forward` replaces them, all at once: Services must not fail whenever a server starts.
        let delivers = if was_there { nft::has_chain(&table, rules::LAST_CHAIN) } else { Ok(false) };
        let place = rules::Place { table: &table, bridge: &name, subnet };
        let installed = delivers.and_then(|there| if there { Ok(()) } else { nft::run(&rules::install(place, &Forwarding::default())) });
        match installed {
            Err(Error::Unsupported(text)) => tracing::warn!("{text}"),
            result => result?,
        }
        enable_forwarding()?;
        if bridge_netns::is_apart() {
            // Nobody else's packets pass there; without the module there is no such file.
            let _ = bridge_netns::on(|| fs::write(BRIDGE_FILTERED, "0"));
        }
        if let Some(network) = subnet.pod_network() {
            bridge_netns::has(network.range);
        }
        Ok(index)
    }

    /// Undoes what others have done to the bridge, if there should be one.
    pub(super) fn restore_bridge(&self) -> Result<(), Error> {
        let mut state = self.state();
        let (Some(subnet), Some(known)) = (state.subnet, state.bridge) else { return Ok(()) };
        let name = self.directories.bridge();
        let step = || format!("restore bridge {name}");
        let mut netlink = Netlink::open().context(step)?;
        if netlink.index(&name).context(step)? == Some(known) {
            netlink.add_address(known, subnet.gateway(), subnet.prefix).context(step)?;
            return netlink.set_up(known).context(step);
        }
        tracing::warn!("somebody has removed the bridge {name} of the Pod network; it is made anew");
        let bridge = self.make_bridge(subnet)?;
        for outer in pair_names(&self.directories)? {
            match netlink.attach_to_bridge(&outer, bridge).and_then(|()| link::send_back(&outer, &mut netlink)) {
                // Its Pod has just gone.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                joined => joined.context(step)?,
            }
        }
        state.bridge = Some(bridge);
        Ok(())
    }
}
