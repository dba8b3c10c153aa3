//! The everyday verbs, spelled as kubectl spells them.
//!
//! In: a verb; `$KUBECONFIG`, or the default server's kubeconfig on this machine. Out: the exit code. Never: the default server when
//! `$KUBECONFIG` names another.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use kube::client::retry::RetryPolicy;

use crate::{
    client::{
        kubeconfig::{cluster_of, usual_cluster},
        retry,
    },
    data_dir,
};

/// How often a verb asks again when the server says that it cannot answer now, as kubectl does. Then the user hears why.
const BUSY_RETRIES: u32 = 10;
/// Pauses between these, the first and the longest, where the server names none.
const BUSY_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

pub async fn execute(verb: piecework_cli::Verb) -> anyhow::Result<ExitCode> {
    Ok(ExitCode::from(piecework_cli::run_verb(client().await?, verb).await))
}

/// `$KUBECONFIG`; without it the server of the default data directory, if there is one, or else what every client takes.
pub async fn client() -> anyhow::Result<kube::Client> {
    let named = std::env::var_os("KUBECONFIG").is_some_and(|value| !value.is_empty());
    // Who has no home has no such directory either.
    let default = data_dir::default_path().ok().map(|directory| directory.join("kubeconfig"));
    let cluster = match default.filter(|file| !named && file.exists()) {
        Some(file) => cluster_of(&file).await,
        None => usual_cluster().await,
    };
    let client = cluster.and_then(connect);
    client.context("no server to talk to: start `piecework server` and set KUBECONFIG=DIR/kubeconfig")
}

/// kube's own retries are made for controllers: they go on in silence for minutes.
pub fn connect(cluster: kube::Config) -> anyhow::Result<kube::Client> {
    let [first, longest] = BUSY_PAUSES;
    Ok(retry::client(cluster, RetryPolicy::new(first, longest, BUSY_RETRIES, true)?)?)
}
