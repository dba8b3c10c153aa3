//! Configuration of the node agent.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::registration::Registration;
use crate::{host_shutdown, limits, network, pressure};

/// What one agent needs to know.
pub struct Options {
    pub node_name: String,
    /// Pods' logs, volumes and the agent's own records live below it.
    pub data_dir: PathBuf,
    /// `None`: Pods are told nothing of the API server and of Services.
    pub cluster: Option<network::ClusterNetwork>,
    /// For the server of logs and streams; it serves only clients whose certificate this accepts.
    pub tls: rustls::ServerConfig,
    pub registration: Registration,
    /// Told when the Node says where this agent is: logs and streams work from then on.
    pub registered: Option<oneshot::Sender<()>>,
    /// How many Pods the node announces that it takes.
    pub max_pods: u32,
    /// `None`: the machine is not looked after, so Pods may fill its disks.
    pub housekeeping: Option<Housekeeping>,
    /// Makes the agent terminate its Pods before it stops.
    pub host_shutdown: host_shutdown::HostShutdown,
}

/// What an agent does for its machine beside running Pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Housekeeping {
    /// Percent of the image store's disk in use from which images that nobody uses are removed, until `image_low_percent`.
    pub image_high_percent: u64,
    pub image_low_percent: u64,
    /// Whether what Pods get from Secrets, ConfigMaps and as tokens is kept in memory; needs the right to mount.
    pub files_in_memory: bool,
    pub eviction: Eviction,
}

/// When Pods have to leave because the machine runs out of something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub thresholds: pressure::threshold::Thresholds,
    /// How long a pressure is told after it was last seen.
    pub transition: Duration,
}

impl Default for Eviction {
    fn default() -> Self {
        Eviction { thresholds: pressure::threshold::Thresholds::default(), transition: limits::PRESSURE_TRANSITION }
    }
}

impl Default for Housekeeping {
    fn default() -> Self {
        let (image_high_percent, image_low_percent) = (limits::IMAGE_HIGH_PERCENT, limits::IMAGE_LOW_PERCENT);
        Housekeeping { image_high_percent, image_low_percent, files_in_memory: true, eviction: Eviction::default() }
    }
}
