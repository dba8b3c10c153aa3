//! The flag that takes images from Docker or Podman, shared by every command that runs a node.

use clap::Args;
use piecework_images::engine::Engine;

#[derive(Debug, Clone, Args)]
pub struct EngineOptions {
    /// Take an image from `docker` or `podman` whenever that has its name, so that each new Job
    /// runs the latest build.
    #[arg(long, value_name = "ENGINE", help_heading = "Images")]
    pub images_from: Option<Engine>,
}
