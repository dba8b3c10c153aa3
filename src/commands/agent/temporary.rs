//! What `piecework agent --temporary` adds: a name, a way to join and a reason to leave (ADR 0071).

use std::{path::Path, time::Duration};

use anyhow::{Context, ensure};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Client, api::ListParams};
use piecework_agent::limits::SHUTDOWN_REPORT_TIMEOUT;
use piecework_api::{names, node_labels::DEPARTED_ANNOTATION};
use piecework_client::{
    Api,
    informer::Informer,
    patch::{Patch, patch},
};
use piecework_join::{Trust, connection::Server, trust::compute_pin};
use serde_json::json;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::Invitation;
use crate::{
    client::{interactive, kubeconfig::to_external_url},
    commands::token,
    host::default_node_name,
    process::signals,
};

/// The longest grace period of Pods. By default, Slurm sends SIGKILL 30 s after SIGTERM.
pub const MAX_GRACE_PERIOD: Duration = Duration::from_secs(20);
/// How long the agent does without its server.
pub const SERVER_TIMEOUT: Duration = Duration::from_secs(600);
const SERVER_CHECK_PERIOD: Duration = Duration::from_secs(30);
const NAME_SUFFIX_LENGTH: usize = 5;

/// Returns the hostname with a random suffix.
pub fn generate_name() -> anyhow::Result<String> {
    let mut host = default_node_name();
    host.truncate(names::MAX_LABEL_BYTES - NAME_SUFFIX_LENGTH - 1);
    let suffix = token::generate_random_string(NAME_SUFFIX_LENGTH)?;
    Ok(format!("{}-{suffix}", host.trim_end_matches('.')))
}

/// Returns a flag that SIGINT, SIGTERM and SIGHUP set. A further signal has no effect, because a
/// batch system may repeat it.
pub fn listen_for_shutdown() -> std::io::Result<watch::Receiver<bool>> {
    let interrupts = signals::listen_for_interrupts()?;
    let (flag, receiver) = watch::channel(false);
    tokio::spawn(interrupts.map(move |_| flag.send_replace(true)).for_each(async |_| {}));
    Ok(receiver)
}

/// Creates a token for the server of the user's kubeconfig.
pub async fn invite_self(data_dir: &Path) -> anyhow::Result<Invitation> {
    let config = token::find_config(Some(data_dir.into()))
        .await
        .context("found no server to join; set KUBECONFIG, or pass --server and --token-file")?;
    let url = to_external_url(config.cluster_url.to_string().trim_end_matches('/'));
    let hashes = config.root_cert.iter().flatten().map(|der| compute_pin(der));
    let trust = Trust { certificate: None, hashes: hashes.collect::<Result<_, _>>()? };
    let client = interactive::connect(config)?;
    let version = client.apiserver_version().await.with_context(|| {
        format!("cannot reach {url}; start the server with --listen and an address of its host")
    })?;
    ensure!(
        version.git_version.contains("piecework"),
        "{url} is not a piecework server; set KUBECONFIG to the kubeconfig of one"
    );
    let token = token::issue(client, SERVER_TIMEOUT, &[], "for a temporary agent").await?;
    Ok(Invitation { server: Server::parse(&url)?, token: Some(token), trust })
}

/// Resolves when the node has been without Pods for `idle_timeout`, or has lost its server.
pub async fn wait_until_unused(client: &Client, node: &str, idle_timeout: Duration) {
    let active = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let (mut informer, pods) =
        Informer::new(Api::<Pod>::all(client.clone()), ListParams::default().fields(&active));
    let (changed, mut changes) = watch::channel(());
    informer.add_handler(move |_| changed.send_replace(()));
    let idle = async {
        while timeout(idle_timeout, changes.changed()).await.is_ok() || !pods.is_empty() {}
    };
    let contact = || async {
        while client.apiserver_version().await.is_err() {
            sleep(SERVER_CHECK_PERIOD).await;
        }
    };
    let lost = async {
        while timeout(SERVER_TIMEOUT, contact()).await.is_ok() {
            sleep(SERVER_CHECK_PERIOD).await;
        }
    };
    tokio::select! {
        biased;
        never = informer.run() => never,
        () = idle => tracing::info!("leaving after {idle_timeout:?} without work"),
        () = lost => tracing::warn!("leaving after {SERVER_TIMEOUT:?} without the server"),
    }
}

/// Asks the server to remove the Node now. Otherwise it does so when the heartbeats have stopped.
pub async fn announce_departure(client: &Client, node: &str) {
    let nodes = Api::<Node>::all(client.clone());
    let change = Patch::Merge(json!({"metadata": {"annotations": {DEPARTED_ANNOTATION: "true"}}}));
    let result = timeout(SHUTDOWN_REPORT_TIMEOUT, patch(&nodes, node, "kubelet", &change)).await;
    if !matches!(result, Ok(Ok(_))) {
        tracing::warn!("failed to tell the server that node {node} has left");
    }
}
