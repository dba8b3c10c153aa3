//! Tells the temporary agents of all accounts which devices a permanent agent allocates.
//!
//! It binds an abstract Unix socket for each name of a device in each of its scopes. These need no
//! shared directory, and vanish with the process. They carry no data.

use std::{
    collections::BTreeMap,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::PathBuf,
};

use piecework_cdi::{Device, Inventory};
use piecework_content::Digest;

/// An agent's sockets, by name.
#[derive(Default)]
pub struct Advertisements(BTreeMap<String, UnixDatagram>);

impl Advertisements {
    /// Advertises the offered devices. A name that another agent has is left for the next call.
    pub fn update(&mut self, scopes: &[PathBuf], inventory: &Inventory) {
        let bind = |name: &str| UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?);
        let mut previous = std::mem::take(&mut self.0);
        let offered = inventory.iter_devices().filter(|device| device.is_offered);
        for name in offered.flat_map(|device| list_socket_names(scopes, inventory, device)) {
            if let Some(socket) = previous.remove(&name).or_else(|| bind(&name).ok()) {
                self.0.insert(name, socket);
            }
        }
    }
}

/// Returns whether any agent advertises `device` in one of `scopes`.
pub fn exists(scopes: &[PathBuf], inventory: &Inventory, device: &Device) -> bool {
    let connect =
        |name: &str| UnixDatagram::unbound()?.connect_addr(&SocketAddr::from_abstract_name(name)?);
    list_socket_names(scopes, inventory, device).iter().any(|name| connect(name).is_ok())
}

fn list_socket_names(scopes: &[PathBuf], inventory: &Inventory, device: &Device) -> Vec<String> {
    let keys = (inventory.list_aliases(device))
        .flat_map(|id| scopes.iter().map(|scope| format!("{} {}", scope.display(), id.name)));
    // A name is limited to 107 bytes.
    keys.map(|key| format!("piecework/device/{}", Digest::of(key.as_bytes()).hex())).collect()
}
