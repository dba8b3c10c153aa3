//! Lists and ends the Pods that outlive a stopped server.
//!
//! Ending them has the effect of a host shutdown. It uses no API server and deletes no object, so
//! the next start of the server continues as it would after a reboot.

use std::{fs::File, path::Path, time::Duration};

use anyhow::Context;
use piecework_agent::host_shutdown::HostShutdown;
use piecework_explain::text::{count, format_list, quote};
use piecework_images::engine::EngineUse;
use piecework_runtime::linux::Lifetime;

use super::{
    ownership,
    runtime::{EmbeddedOptions, NodeRuntime},
};
use crate::{cli::node::RuntimeChoice, client::print_note, data_dir};

/// Returns the running Pods of a directory whose server is stopped, as `NAMESPACE/NAME`.
///
/// # Errors
///
/// Fails if the directory is in use or another user's, or if its runtime cannot be opened.
pub async fn list(directory: &Path, choice: &RuntimeChoice) -> anyhow::Result<Vec<String>> {
    let (node, _lock) = open_runtime(directory, choice).await?;
    let node_data = data_dir::local::prepare_node_directory(directory)?.join("node");
    let pods = piecework_agent::list_running(&*node.runtime, &node_data).await?;
    node.close().await?;
    Ok(pods)
}

/// Terminates those Pods within `grace`, and releases their mounts and network.
///
/// # Errors
///
/// Fails like [`list`], or if a container cannot be stopped.
pub async fn end(directory: &Path, choice: &RuntimeChoice, grace: Duration) -> anyhow::Result<()> {
    let (node, _lock) = open_runtime(directory, choice).await?;
    let node_data = data_dir::local::prepare_node_directory(directory)?.join("node");
    let pods = piecework_agent::list_running(&*node.runtime, &node_data).await?;
    if !pods.is_empty() {
        print_note(&format!("Waiting up to {grace:?} to end {}.", format_pods(&pods)));
    }
    let shutdown = HostShutdown::default();
    shutdown.begin(grace);
    node.finish_shutdown(&shutdown, &node_data).await?;
    piecework_agent::drain(&*node.runtime).await?;
    piecework_agent::unmount_volumes(&node_data).context("failed to unmount the Pods' volumes")?;
    node.close().await
}

async fn open_runtime(
    directory: &Path,
    choice: &RuntimeChoice,
) -> anyhow::Result<(NodeRuntime, File)> {
    let directory = data_dir::prepare(Some(directory.into()))?;
    let lock = ownership::lock(&directory).await?;
    ownership::check_runtime(&directory, choice)?;
    let options = EmbeddedOptions {
        registries: Default::default(),
        engines: EngineUse::Never,
        host_image: false,
        host_processes: false,
        cni: None,
        rlimits: Vec::new(),
        lifetime: Lifetime::Persistent,
    };
    Ok((NodeRuntime::open(choice, &directory, &directory.join("images"), options).await?, lock))
}

/// Names the Pods that still run, if there are any, and the command that ends them.
pub fn describe(pods: &[String], directory: &Path, choice: &RuntimeChoice) -> Option<String> {
    let mut options = format!("--data-dir {}", quote(&directory.to_string_lossy()));
    if let RuntimeChoice::Cri(socket) = choice {
        options += &format!(" --runtime {}", quote(&format!("cri=unix://{}", socket.display())));
    }
    (!pods.is_empty()).then(|| {
        format!(
            "This host still runs {}. To end that without deleting anything, run `piecework server \
             --shutdown {options}`.",
            format_pods(pods)
        )
    })
}

fn format_pods(pods: &[String]) -> String {
    let total = pods.len() as u64;
    format!("{} ({})", count(total, "Pod"), format_list(pods, total))
}
