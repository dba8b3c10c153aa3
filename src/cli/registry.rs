//! Registry flags, shared by `server`, `agent`, `run` and `image`.

use std::path::PathBuf;

use clap::Args;
use piecework_images::registry::{InsecureRegistry, Mirror, RegistryConfig};

// The flags are global so that they may follow `image pull`.
#[derive(Debug, Clone, Args)]
pub struct RegistryOptions {
    /// Directory of containerd registry settings (REGISTRY/hosts.toml or REGISTRY/ca.crt); may be
    /// repeated [default: /etc/containerd/certs.d, /etc/docker/certs.d].
    #[arg(long, global = true, value_name = "DIR", value_parser = parse_directory)]
    hosts_dir: Vec<PathBuf>,
    /// Allow plain HTTP or an unverified certificate for this registry; may be repeated.
    #[arg(long, global = true, value_name = "HOST[:PORT]|CIDR", value_delimiter = ',')]
    insecure_registry: Vec<InsecureRegistry>,
    /// Try this mirror before the registry, such as docker.io=127.0.0.1:5000; may be repeated.
    #[arg(long, global = true, value_name = "REGISTRY=[http://]HOST[:PORT][/PATH]")]
    registry_mirror: Vec<Mirror>,
}

impl RegistryOptions {
    /// Converts the flags to a registry configuration.
    pub fn to_config(&self) -> RegistryConfig {
        RegistryConfig {
            hosts_dirs: self.hosts_dir.clone(),
            mirrors: self.registry_mirror.clone(),
            insecure: self.insecure_registry.clone(),
        }
    }
}

fn parse_directory(text: &str) -> std::io::Result<PathBuf> {
    std::fs::read_dir(text)?;
    std::path::absolute(text)
}
