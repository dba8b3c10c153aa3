//! `piecework agent`: this machine as one more node of a server elsewhere.
//!
//! In: options, a bootstrap token for the first time. Out: a `ready` line on stdout, then Pods that run here, until a signal. Never: stops
//! containers when it ends, unless the host shuts down. They outlive the agent, and the next start finds them.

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
use piecework_node::{host_shutdown::HostShutdown, limits::DEFAULT_MAX_PODS, network::ClusterNetwork, registration::Registration};
use tokio::sync::{oneshot, watch};

use crate::{
    cli::AgentOptions,
    data_dir,
    host::{address_towards, node_name},
    node::{
        ended, ownership,
        runtime::{Containers, host_is_shutting_down},
    },
    process::signals,
};

pub async fn execute(options: AgentOptions) -> anyhow::Result<()> {
    let mut shutdown = signals::shutdown()?;
    piecework_runtime::check_privileges()?;
    let state = data_dir::prepare(options.data_dir.clone())?;
    let server = Server::parse(&options.server).map_err(anyhow::Error::msg).context("--server")?;
    let name = options.node_name.clone().or(ownership::kept_name(&state)?).unwrap_or_else(node_name);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    // Before anything is asked of the server: two agents in one directory would be one node twice.
    let _lock = ownership::lock(&state).await?;
    let wish = &options.node;
    let owner = ownership::Owner { node: &name, cluster: "", runtime: &wish.runtime };
    ownership::check(&state, &owner)?;
    let containers = Containers::open(
        &wish.runtime,
        &state,
        &state.join("images"),
        wish.registries.to_config(),
        wish.allow_host_image,
        wish.cni(),
        wish.default_ulimit.clone(),
    )
    .await?;

    let host_shutdown = HostShutdown::default();
    let detect_host_shutdown = async {
        if host_is_shutting_down().await {
            host_shutdown.begin(options.node.shutdown_grace_period);
        }
    };
    let joined = tokio::select! {
        biased;
        () = signals::raised(&mut shutdown) => {
            detect_host_shutdown.await;
            return containers.finish_shutdown(&host_shutdown, &state.join("node")).await;
        }
        joined = join(&options, server, &name, &state, clock.clone()) => joined?,
    };
    // Only now: a name that the server does not let in must not be kept for the next start.
    ownership::claim(&state, &owner)?;
    let (registered, known) = oneshot::channel();
    let node_options = node_options(&options, &name, &state, &joined, registered, host_shutdown.clone())?;
    let Joined { membership, address, .. } = joined;
    let (stop, stopped) = watch::channel(false);
    let (runtime, images) = (containers.runtime.clone(), containers.images.clone());
    let mut agent = tokio::spawn(piecework_node::run(node_options, membership.client.clone(), runtime, images, clock, stopped));
    let telling = async {
        if known.await.is_ok() {
            let mut stdout = std::io::stdout().lock();
            // A closed stdout is no reason to stop.
            let _ = writeln!(stdout, "ready: node {name} of {} ({address})", options.server);
            let _ = stdout.flush();
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        () = signals::raised(&mut shutdown) => {}
        result = &mut agent => bail!(ended(result)),
        never = membership.keep() => match never {},
        never = telling => match never {},
    }
    detect_host_shutdown.await;
    let _ = stop.send(true);
    agent.await.context("node agent")??;
    containers.finish_shutdown(&host_shutdown, &state.join("node")).await?;
    containers.close().await
}

/// This machine as a node of the server.
struct Joined {
    membership: Membership,
    /// Where the server is.
    api: SocketAddr,
    /// Under which others reach this machine.
    address: IpAddr,
}

/// Asks until the server answers.
async fn join(options: &AgentOptions, server: Server, name: &str, state: &Path, clock: Arc<dyn Clock>) -> anyhow::Result<Joined> {
    let api = loop {
        match server.resolve().await {
            Ok(api) => break api,
            Err(error) => {
                tracing::warn!("{error}; trying again");
                tokio::time::sleep(piecework_join::limits::RETRY_CAP).await;
            }
        }
    };
    let address = options.node_ip.map_or_else(|| address_towards(api.ip()), Ok)?;
    let entry = piecework_join::Options {
        server,
        token: options.token_file.as_deref().map(token_of).transpose()?.flatten(),
        trust: Trust { certificate: options.ca_file.as_deref().map(read).transpose()?, hashes: options.ca_cert_hash.clone() },
        directory: state.join("node-identity"),
        node_name: name.to_owned(),
        address,
    };
    let membership = piecework_join::enter(entry, clock).await?;
    Ok(Joined { membership, api, address })
}

/// `registered`: told when the Node is there.
fn node_options(
    options: &AgentOptions,
    name: &str,
    state: &Path,
    joined: &Joined,
    registered: oneshot::Sender<()>,
    host_shutdown: HostShutdown,
) -> anyhow::Result<piecework_node::Options> {
    let service_range = options.service_cidr.map_or_else(|| cluster_ip::range().parse(), Ok).map_err(anyhow::Error::msg)?;
    let registration = Registration {
        identity: data_dir::identity(state)?,
        address: joined.address,
        port: options.port,
        labels: options.node_labels.iter().cloned().collect(),
        taints: options.register_with_taints.clone(),
        lease_seconds: options.node_lease_duration.as_secs().try_into().context("--node-lease-duration")?,
        wait_for_pod_cidr: options.wait_for_pod_cidr,
    };
    Ok(piecework_node::Options {
        node_name: name.to_owned(),
        data_dir: state.join("node"),
        cluster: Some(ClusterNetwork { api: joined.api, service_range }),
        tls: Pki::agent_config_with(&joined.membership.ca_pem, joined.membership.serving.clone())?,
        registration,
        registered: Some(registered),
        max_pods: DEFAULT_MAX_PODS,
        housekeeping: Some(options.node.housekeeping()?),
        host_shutdown,
    })
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// `None`: the file is gone, as it may be once this machine has a certificate.
fn token_of(path: &Path) -> anyhow::Result<Option<Token>> {
    if !path.exists() {
        tracing::info!("there is no {}: without it only a machine that has joined before gets in", path.display());
        return Ok(None);
    }
    let text = read(path)?;
    let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
    let token = Token::parse(line);
    token.map(Some).with_context(|| format!("{} holds no bootstrap token like abcdef.0123456789abcdef", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_in_files() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        std::fs::write(&file, "# of the lab\n\n abcdef.0123456789abcdef \n").unwrap();
        assert_eq!(token_of(&file).unwrap().unwrap().id, "abcdef");
        std::fs::write(&file, "secret").unwrap();
        assert!(!format!("{:#}", token_of(&file).unwrap_err()).contains("secret"));
        std::fs::remove_file(&file).unwrap();
        assert!(token_of(&file).unwrap().is_none());
    }
}
