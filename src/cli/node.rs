//! Flags shared by the commands that run a node agent.

use std::{path::PathBuf, time::Duration};

use anyhow::bail;
use clap::Args;
use piecework_agent::{EvictionOptions, Housekeeping, ReservedMemory, pressure::threshold};
use piecework_api::InvalidValue;
use piecework_jobs::command::duration::parse_duration;
use piecework_runtime::{Rlimit, linux::cni::CniPaths};

use super::{
    devices::DeviceOptions, engine::EngineOptions, registry::RegistryOptions, store::parse_limit,
    volume_drivers,
};

/// The container runtime to use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeChoice {
    /// The runtime built into this binary.
    Embedded,
    /// An external CRI runtime at this socket path.
    Cri(PathBuf),
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node options")]
pub struct NodeOptions {
    #[command(flatten)]
    pub registries: RegistryOptions,
    #[command(flatten)]
    pub engine: EngineOptions,
    /// Start removing unused pulled images when disk usage reaches this percentage.
    #[arg(
        long,
        value_name = "PERCENT",
        default_value_t = 85,
        value_parser = clap::value_parser!(u64).range(0..=100)
    )]
    pub image_gc_high_threshold: u64,
    /// Stop removing images when disk usage falls to this percentage.
    #[arg(
        long,
        value_name = "PERCENT",
        default_value_t = 80,
        value_parser = clap::value_parser!(u64).range(0..=100)
    )]
    pub image_gc_low_threshold: u64,
    /// Compressed output to keep for each attempt of a container; beyond it, the oldest output is
    /// deleted [default: 1Gi, or 20Mi for the copy of a command's output].
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    pub container_log_max_size: Option<usize>,
    /// Container runtime: `embedded`, or a CRI runtime such as
    /// cri=unix:///run/containerd/containerd.sock, which manages its own images and networking.
    #[arg(long, value_name = "RUNTIME", default_value = "embedded", value_parser = parse_runtime)]
    pub runtime: RuntimeChoice,
    /// Set up Pod networking with the first CNI configuration in this directory, such as
    /// /etc/cni/net.d, instead of the built-in bridge.
    #[arg(long, value_name = "DIR")]
    pub cni_conf_dir: Option<PathBuf>,
    /// Directories to search for CNI plugins, in order.
    #[arg(
        long,
        value_name = "DIR[,DIR...]",
        value_delimiter = ',',
        default_value = "/opt/cni/bin,/usr/lib/cni",
        requires = "cni_conf_dir"
    )]
    pub cni_bin_dir: Vec<PathBuf>,
    /// Allow Pods to use the image piecework.dev/host, a copy-on-write view of the host's root
    /// filesystem. Any user who can create Pods can then read almost every file on the host.
    #[arg(long)]
    pub allow_host_image: bool,
    /// Allow --host, which runs programs directly on the host. On a root server, anyone who may
    /// create privileged Pods can then act as any user. Without root, this is always allowed, and
    /// the flag lets piecework start even if it cannot run containers.
    #[arg(long)]
    pub allow_host_processes: bool,
    /// Resource limit for every container, such as nofile=200000 or memlock=unlimited; may be
    /// repeated [default: nofile=65536:1048576, or as much as the host allows].
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub default_ulimit: Vec<Rlimit>,
    /// Mount a directory for the inline volumes of a CSI driver, or of a type such as azureFile;
    /// may be repeated. A component of DIR may be `{namespace}` or an attribute of the volume, as
    /// in `/srv/{bucketName}`.
    #[arg(long, value_name = "DRIVER=DIR", value_parser = volume_drivers::parse)]
    pub volume_driver: Vec<(String, String)>,
    #[command(flatten)]
    pub devices: DeviceOptions,
    /// Memory to keep for the host, which Pods cannot request [default: none, or with --team 5% and
    /// at least 512Mi].
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    pub system_reserved_memory: Option<usize>,
    /// Evict Pods when available memory, disk, inodes or PIDs fall below these thresholds. Takes a
    /// comma-separated list of SIGNAL<QUANTITY or SIGNAL<PERCENT%; an empty list disables eviction.
    /// Signals: memory.available, nodefs.available, nodefs.inodesFree, imagefs.available,
    /// imagefs.inodesFree, pid.available.
    #[arg(
        long,
        value_name = "THRESHOLDS",
        default_value = threshold::DEFAULT,
        value_parser = parse_thresholds
    )]
    pub eviction_hard: threshold::Thresholds,
    /// How long a node keeps reporting pressure, and rejecting new Pods, after the pressure has
    /// ended.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    pub eviction_pressure_transition_period: Duration,
    /// Maximum grace period for Pods when the host shuts down, and for `server --shutdown`. Keep
    /// TimeoutStopSec of the systemd unit 50 seconds above it.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub shutdown_grace_period: Duration,
    /// Treat every stop as a shutdown of the host, which terminates the node's Pods. Use it where
    /// they cannot outlive this process, as in a container. The container image sets it.
    #[arg(long)]
    pub shutdown_on_exit: bool,
}

impl NodeOptions {
    /// Returns the image garbage collection and eviction settings.
    ///
    /// # Errors
    ///
    /// Fails if the low image GC threshold is above the high one, or volume drivers conflict.
    pub fn to_housekeeping(&self, has_team: bool) -> anyhow::Result<Housekeeping> {
        let high = self.image_gc_high_threshold;
        let low = self.image_gc_low_threshold;
        if low > high {
            bail!(
                "--image-gc-low-threshold ({low}) must not be above --image-gc-high-threshold \
                 ({high})"
            );
        }
        Ok(Housekeeping {
            image_high_percent: high,
            image_low_percent: low,
            max_log_bytes: self.container_log_max_size.map(|bytes| bytes as u64),
            volume_drivers: volume_drivers::collect(&self.volume_driver)?,
            eviction: EvictionOptions {
                thresholds: self.eviction_hard.clone(),
                transition: self.eviction_pressure_transition_period,
            },
            reserved_memory: match self.system_reserved_memory {
                Some(bytes) => ReservedMemory::Bytes(bytes),
                None if has_team => ReservedMemory::TeamDefault,
                None => ReservedMemory::None,
            },
            ..Housekeeping::default()
        })
    }

    /// Returns the CNI directories, or `None` to use the built-in network.
    pub fn cni_paths(&self) -> Option<CniPaths> {
        let configurations = self.cni_conf_dir.clone()?;
        Some(CniPaths { configurations, plugins: self.cni_bin_dir.clone() })
    }
}

fn parse_runtime(text: &str) -> Result<RuntimeChoice, InvalidValue> {
    if text == "embedded" {
        return Ok(RuntimeChoice::Embedded);
    }
    let socket = text.strip_prefix("cri=").and_then(piecework_runtime::cri::parse_socket_address);
    socket
        .map(RuntimeChoice::Cri)
        .ok_or_else(|| InvalidValue::new("expected embedded or cri=unix:///path/to/socket"))
}

fn parse_thresholds(text: &str) -> Result<threshold::Thresholds, threshold::ParseError> {
    text.parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_runtime_flag() {
        assert_eq!(parse_runtime("embedded"), Ok(RuntimeChoice::Embedded));
        assert_eq!(
            parse_runtime("cri=unix:///run/c.sock"),
            Ok(RuntimeChoice::Cri("/run/c.sock".into()))
        );
        assert_eq!(parse_runtime("cri=/run/c.sock"), Ok(RuntimeChoice::Cri("/run/c.sock".into())));
        for text in ["", "containerd", "cri=", "cri=c.sock", "cri=unix://c.sock"] {
            assert!(parse_runtime(text).is_err(), "{text}");
        }
    }
}
