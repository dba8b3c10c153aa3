//! What a house is put together from.
//!
//! In: flags, or nothing. Out: a description that `ControlPlane::start` follows. Never: an effect.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use piecework_apiserver::{NodeLossTolerations, STORE_LIMIT_BYTES};
use piecework_images::registry::RegistryConfig;
use piecework_node::Housekeeping;
use piecework_runtime::{Rlimit, linux::cni::Places};

use super::store::StorePlan;
use crate::{cli::node::RuntimeChoice, host::node_name};

/// What to put together.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Objects, certificates, Pod state. Exists and is private (see `data_dir`).
    pub state: PathBuf,
    pub store: StorePlan,
    /// Bytes of objects from which on the store counts as full.
    pub store_limit: usize,
    /// Bytes that the process may hold; None: a part of what there is.
    pub memory_limit: Option<usize>,
    /// The image store.
    pub images: PathBuf,
    pub listen: SocketAddr,
    pub agent: bool,
    pub controllers: Option<piecework_controllers::Options>,
    pub node_name: String,
    pub registries: RegistryConfig,
    pub housekeeping: Housekeeping,
    /// More names and addresses for the server's certificate.
    pub names: Vec<String>,
    /// Of this machine's Node, where that is not the address that is listened on.
    pub node_ip: Option<IpAddr>,
    /// On which that node is reached; 0: any.
    pub agent_port: u16,
    /// Where Pods are not to stay on lost nodes for the usual time.
    pub tolerations: Option<NodeLossTolerations>,
    pub runtime: RuntimeChoice,
    /// Pods may have the image of this machine's root filesystem.
    pub host_image: bool,
    /// Whose plugins make the Pods' network, if not the runtime itself.
    pub cni: Option<Places>,
    /// Resource limits of every container.
    pub rlimits: Vec<Rlimit>,
    /// Where requests are logged, if anywhere.
    pub audit_log: Option<PathBuf>,
    /// Where tokens of people are, if anywhere.
    pub tokens: Option<PathBuf>,
}

impl Plan {
    /// A server on loopback that is over soon, with everything as the flags leave it; `state` has its images too, and it runs no
    /// containers.
    pub fn short_lived(state: PathBuf, store: StorePlan, controllers: piecework_controllers::Options) -> Self {
        Plan {
            images: state.join("images"),
            state,
            store,
            store_limit: STORE_LIMIT_BYTES,
            memory_limit: None,
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            agent: false,
            controllers: Some(controllers),
            node_name: node_name(),
            registries: RegistryConfig::default(),
            housekeeping: Housekeeping::default(),
            names: Vec::new(),
            node_ip: None,
            agent_port: 0,
            tolerations: None,
            runtime: RuntimeChoice::Own,
            host_image: false,
            cni: None,
            rlimits: Vec::new(),
            audit_log: None,
            tokens: None,
        }
    }
}
