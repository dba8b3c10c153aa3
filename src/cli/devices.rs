//! The device flags of the commands that run a node agent.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Clone, Args)]
pub struct DeviceOptions {
    /// Directories of Container Device Interface (CDI) specs, which describe GPUs and other
    /// devices; may be repeated. Later directories take precedence.
    #[arg(
        long,
        value_name = "DIR[,DIR...]",
        value_delimiter = ',',
        default_value = "/etc/cdi,/var/run/cdi"
    )]
    pub cdi_spec_dir: Vec<PathBuf>,
}
