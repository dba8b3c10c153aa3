//! `piecework agent`: runs this host as a node of a remote server.
//!
//! Prints a `ready` line once the Node is registered, and runs until it receives a signal. Unless
//! the host is shutting down, containers outlive the agent and are adopted at its next start.

use std::{
    convert::Infallible,
    io::Write,
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use anyhow::{Context, bail};
use piecework_api::{bootstrap_token::Token, cluster_ip};
use piecework_apiserver::pki::Pki;
use piecework_client::clock::{Clock, SystemClock};
use piecework_join::{Membership, Trust, connection::Server};
use piecework_node::{
    host_shutdown::HostShutdown, limits::DEFAULT_MAX_PODS, network::ClusterNetwork,
    registration::Registration,
};
use piecework_runtime::linux::Lifetime;
use tokio::sync::{oneshot, watch};

use crate::{
    cli::AgentOptions,
    data_dir,
    host::{default_node_name, find_source_address},
    node::{
        describe_exit, ownership,
        runtime::{EmbeddedOptions, NodeRuntime, check_privileges, is_host_shutting_down},
    },
    process::signals,
};

/// Joins the server and runs the node agent until a shutdown signal arrives.
///
/// # Errors
///
/// Fails if the data directory or container runtime cannot be opened, the server rejects the node,
/// or the agent exits unexpectedly.
pub async fn execute(options: AgentOptions) -> anyhow::Result<()> {
    let mut shutdown = signals::listen_for_shutdown()?;
    check_privileges(options.node.allow_host_processes, Lifetime::Persistent)?;
    let state_dir = data_dir::prepare(options.data_dir.clone())?;
    let server = Server::parse(&options.server).map_err(anyhow::Error::msg).context("--server")?;
    let name = options
        .node_name
        .clone()
        .or(ownership::saved_node_name(&state_dir)?)
        .unwrap_or_else(default_node_name);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    // Lock before contacting the server. Two agents in one directory would act as the same node.
    let _lock = ownership::lock(&state_dir).await?;
    let node_flags = &options.node;
    let owner = ownership::DataDirOwner { node: &name, cluster: "", runtime: &node_flags.runtime };
    ownership::check(&state_dir, &owner)?;
    let node_runtime = NodeRuntime::open(
        &node_flags.runtime,
        &state_dir,
        &state_dir.join("images"),
        EmbeddedOptions {
            registries: node_flags.registries.to_config(),
            host_image: node_flags.allow_host_image,
            host_processes: node_flags.allow_host_processes,
            cni: node_flags.cni_paths(),
            rlimits: node_flags.default_ulimit.clone(),
            lifetime: Lifetime::Persistent,
        },
    )
    .await?;

    let host_shutdown = HostShutdown::default();
    let detect_host_shutdown = async {
        if is_host_shutting_down().await {
            host_shutdown.begin(options.node.shutdown_grace_period);
        }
    };
    let joined = tokio::select! {
        biased;
        () = signals::wait_for_shutdown(&mut shutdown) => {
            detect_host_shutdown.await;
            return node_runtime.finish_shutdown(&host_shutdown, &state_dir.join("node")).await;
        }
        joined = join(&options, server, &name, &state_dir, clock.clone()) => joined?,
    };
    // Claim only after joining, so that a rejected node name is not saved for the next start.
    ownership::claim(&state_dir, &owner)?;
    let (registered, registration_done) = oneshot::channel();
    let mut node_options = build_node_options(
        &options,
        &name,
        &state_dir,
        &joined,
        registered,
        host_shutdown.clone(),
    )?;
    node_options.registration.labels.extend(node_runtime.build_labels());
    let JoinedNode { membership, address, .. } = joined;
    let (stop, stopped) = watch::channel(false);
    let (runtime, images) = (node_runtime.runtime.clone(), node_runtime.images.clone());
    let mut agent = tokio::spawn(piecework_node::run(
        node_options,
        membership.client.clone(),
        runtime,
        images,
        clock,
        stopped,
    ));
    let announce_ready = async {
        if registration_done.await.is_ok() {
            let mut stdout = std::io::stdout().lock();
            // Keep running even if stdout is closed.
            let _ = writeln!(stdout, "ready: node {name} of {} ({address})", options.server);
            let _ = stdout.flush();
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        () = signals::wait_for_shutdown(&mut shutdown) => {}
        result = &mut agent => bail!(describe_exit(result)),
        never = membership.renew_certificates() => match never {},
        never = announce_ready => match never {},
    }
    detect_host_shutdown.await;
    let _ = stop.send(true);
    agent.await.context("node agent")??;
    node_runtime.finish_shutdown(&host_shutdown, &state_dir.join("node")).await?;
    node_runtime.close().await
}

/// The result of joining a server.
struct JoinedNode {
    membership: Membership,
    /// The API server's address.
    api: SocketAddr,
    /// This node's advertised address.
    address: IpAddr,
}

/// Joins the server, retrying until it is reachable.
async fn join(
    options: &AgentOptions,
    server: Server,
    name: &str,
    state_dir: &Path,
    clock: Arc<dyn Clock>,
) -> anyhow::Result<JoinedNode> {
    let api = loop {
        match server.resolve().await {
            Ok(api) => break api,
            Err(error) => {
                tracing::warn!("{error}; retrying");
                tokio::time::sleep(piecework_join::limits::RETRY_CAP).await;
            }
        }
    };
    let address = options.node_ip.map_or_else(|| find_source_address(api.ip()), Ok)?;
    let join_options = piecework_join::Options {
        server,
        token: options.token_file.as_deref().map(read_token).transpose()?.flatten(),
        trust: Trust {
            certificate: options.ca_file.as_deref().map(read_file).transpose()?,
            hashes: options.ca_cert_hash.clone(),
        },
        directory: state_dir.join("node-identity"),
        node_name: name.to_owned(),
        address,
    };
    let membership = piecework_join::join(join_options, clock).await?;
    Ok(JoinedNode { membership, api, address })
}

/// Builds the agent's options. `registered` is notified once the Node exists.
fn build_node_options(
    options: &AgentOptions,
    name: &str,
    state_dir: &Path,
    joined: &JoinedNode,
    registered: oneshot::Sender<()>,
    host_shutdown: HostShutdown,
) -> anyhow::Result<piecework_node::Options> {
    let service_range = options
        .service_cidr
        .map_or_else(|| cluster_ip::format_range().parse(), Ok)
        .map_err(anyhow::Error::msg)?;
    let registration = Registration {
        identity: data_dir::load_or_create_id(state_dir)?,
        address: joined.address,
        port: options.port,
        labels: options.node_labels.iter().cloned().collect(),
        taints: options.register_with_taints.clone(),
        lease_seconds: options
            .node_lease_duration
            .as_secs()
            .try_into()
            .context("--node-lease-duration")?,
        wait_for_pod_cidr: options.wait_for_pod_cidr,
    };
    Ok(piecework_node::Options {
        node_name: name.to_owned(),
        data_dir: state_dir.join("node"),
        cluster: Some(ClusterNetwork { api: joined.api, service_range }),
        tls: Pki::build_joined_agent_config(
            &joined.membership.ca_pem,
            joined.membership.serving.clone(),
        )?,
        registration,
        registered: Some(registered),
        max_pods: DEFAULT_MAX_PODS,
        devices: options.node.devices.to_config(state_dir, false),
        housekeeping: Some(options.node.to_housekeeping(false)?),
        host_shutdown,
    })
}

fn read_file(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
}

/// Reads a bootstrap token. Returns `None` if the file is missing, which is fine once the node has
/// a certificate.
fn read_token(path: &Path) -> anyhow::Result<Option<Token>> {
    if !path.exists() {
        tracing::info!(
            "token file {} not found; this node can only connect if it has joined before",
            path.display()
        );
        return Ok(None);
    }
    let text = read_file(path)?;
    let line = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'))
        .unwrap_or_default();
    let token = Token::parse(line);
    token.map(Some).with_context(|| {
        format!(
            "{} does not contain a bootstrap token of the form abcdef.0123456789abcdef",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_token_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        std::fs::write(&file, "# comment\n\n abcdef.0123456789abcdef \n").unwrap();
        assert_eq!(read_token(&file).unwrap().unwrap().id, "abcdef");
        std::fs::write(&file, "secret").unwrap();
        assert!(!format!("{:#}", read_token(&file).unwrap_err()).contains("secret"));
        std::fs::remove_file(&file).unwrap();
        assert!(read_token(&file).unwrap().is_none());
    }
}
