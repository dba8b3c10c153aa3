//! Flags of whatever runs a node agent.
//!
//! In: the command line. Out: what the agent, its image store and its runtime are told. Never: a default that differs between commands.

use std::{path::PathBuf, time::Duration};

use anyhow::bail;
use clap::Args;
use piecework_node::{Eviction, Housekeeping, pressure::threshold};
use piecework_runtime::{Rlimit, linux::cni::Places};

use piecework_cli::options::duration;

use super::registry::RegistryOptions;

/// Who runs containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeChoice {
    Own,
    /// The socket of a container runtime.
    Cri(PathBuf),
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node options")]
pub struct NodeOptions {
    #[command(flatten)]
    pub registries: RegistryOptions,
    /// Percent of the disk in use from which pulled images that nobody uses are removed.
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u64).range(0..=100))]
    pub image_gc_high_threshold: u64,
    /// Percent of the disk in use at which that ends.
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u64).range(0..=100))]
    pub image_gc_low_threshold: u64,
    /// Who runs containers: `embedded`, this program itself, or cri=unix:///run/containerd/containerd.sock, another container runtime with
    /// its own images and network.
    #[arg(long, value_name = "RUNTIME", default_value = "embedded", value_parser = parse_runtime)]
    pub runtime: RuntimeChoice,
    /// Have CNI plugins make the Pods' network, as the first configuration in this directory says, such as /etc/cni/net.d. Without it Pods
    /// get a bridge of this program's own.
    #[arg(long, value_name = "DIR")]
    pub cni_conf_dir: Option<PathBuf>,
    /// Directories of CNI plugins, in the order in which they are searched.
    #[arg(
        long,
        value_name = "DIR[,DIR...]",
        value_delimiter = ',',
        default_value = "/opt/cni/bin,/usr/lib/cni",
        requires = "cni_conf_dir"
    )]
    pub cni_bin_dir: Vec<PathBuf>,
    /// Let Pods have the image piecework.dev/host: this machine's root filesystem, copy-on-write. Whoever may create Pods can then read
    /// nearly all files of this machine.
    #[arg(long)]
    pub allow_host_image: bool,
    /// Resource limit for every container, such as nofile=200000 or memlock=unlimited; may be
    /// repeated [default: nofile=65536:1048576, or as much as the host allows].
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub default_ulimit: Vec<Rlimit>,
    /// Below which remains of memory, disk, inodes and process numbers Pods are evicted: SIGNAL<QUANTITY or SIGNAL<PERCENT%, separated by
    /// commas. Signals: memory.available, nodefs.available, nodefs.inodesFree, imagefs.available, imagefs.inodesFree, pid.available. Empty:
    /// never.
    #[arg(long, value_name = "THRESHOLDS", default_value = threshold::DEFAULT, value_parser = parse_thresholds)]
    pub eviction_hard: threshold::Thresholds,
    /// How long the Node tells a pressure after it was last seen, and takes in no further Pods.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    pub eviction_pressure_transition_period: Duration,
    /// The longest grace period that a Pod gets when the host shuts down. Keep TimeoutStopSec of
    /// the systemd unit 50 seconds above it.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub shutdown_grace_period: Duration,
}

impl NodeOptions {
    /// # Errors
    /// When images would be removed without end.
    pub fn housekeeping(&self) -> anyhow::Result<Housekeeping> {
        let (high, low) = (self.image_gc_high_threshold, self.image_gc_low_threshold);
        if low > high {
            bail!("--image-gc-low-threshold ({low}) must not be above --image-gc-high-threshold ({high})");
        }
        Ok(Housekeeping {
            image_high_percent: high,
            image_low_percent: low,
            eviction: Eviction { thresholds: self.eviction_hard.clone(), transition: self.eviction_pressure_transition_period },
            ..Housekeeping::default()
        })
    }

    /// Who makes the Pods' network, if not the runtime itself.
    pub fn cni(&self) -> Option<Places> {
        let configurations = self.cni_conf_dir.clone()?;
        Some(Places { configurations, plugins: self.cni_bin_dir.clone() })
    }
}

fn parse_runtime(text: &str) -> Result<RuntimeChoice, String> {
    let socket = || text.strip_prefix("cri=").and_then(piecework_runtime::cri::socket).map(RuntimeChoice::Cri);
    match text {
        "embedded" => Ok(RuntimeChoice::Own),
        _ => socket().ok_or_else(|| "expected embedded, or cri=unix:///PATH/OF/SOCKET".into()),
    }
}

fn parse_thresholds(text: &str) -> Result<threshold::Thresholds, threshold::ParseError> {
    text.parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes() {
        assert_eq!(parse_runtime("embedded"), Ok(RuntimeChoice::Own));
        assert_eq!(parse_runtime("cri=unix:///run/c.sock"), Ok(RuntimeChoice::Cri("/run/c.sock".into())));
        assert_eq!(parse_runtime("cri=/run/c.sock"), Ok(RuntimeChoice::Cri("/run/c.sock".into())));
        for text in ["", "containerd", "cri=", "cri=c.sock", "cri=unix://c.sock"] {
            assert!(parse_runtime(text).is_err(), "{text}");
        }
    }
}
