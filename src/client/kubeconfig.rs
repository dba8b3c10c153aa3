//! Loads client configuration from kubeconfig files.

use std::{
    error::Error,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use anyhow::Context;
use kube::config::Kubeconfig;

use crate::host::node_address;

/// The user of `DIR/kubeconfig`.
pub const ADMINISTRATOR: (&str, &[&str]) = ("kubernetes-admin", &["system:masters"]);

/// This machine's server as other machines reach it: 0.0.0.0 would be each one's own.
pub fn for_others(server: &str) -> String {
    let own = format!("//{}:", node_address(Ipv4Addr::UNSPECIFIED.into()));
    server.replace("//0.0.0.0:", &own).replace("//[::]:", &own)
}

/// The cluster that a kubeconfig file's current context means.
pub async fn cluster_of(path: &Path) -> anyhow::Result<kube::Config> {
    let kubeconfig = Kubeconfig::read_from(path).with_context(|| format!("read kubeconfig {}", path.display()))?;
    let named = names_proxy(&kubeconfig);
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await;
    Ok(straight(config.with_context(|| format!("kubeconfig {}", path.display()))?, named))
}

/// The cluster that every client means here: that of `$KUBECONFIG` or `~/.kube/config`, or the one whose Pod this is.
pub async fn usual_cluster() -> anyhow::Result<kube::Config> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    // Of several files, those that are missing are passed over, as by kubectl.
    let files: Vec<PathBuf> = std::env::split_paths(&listed).filter(|file| file.exists()).collect();
    if files.is_empty() {
        let named = Kubeconfig::read().is_ok_and(|kubeconfig| names_proxy(&kubeconfig));
        return match kube::Config::infer().await {
            Ok(config) => Ok(straight(config, named)),
            // It tells of the Pod first; its source, of the file that people mean.
            Err(error) => Err(anyhow::Error::msg(error.source().map_or_else(|| error.to_string(), ToString::to_string))),
        };
    }
    let merged = files.iter().try_fold(Kubeconfig::default(), |merged, file| merged.merge(Kubeconfig::read_from(file)?))?;
    let named = names_proxy(&merged);
    Ok(straight(kube::Config::from_custom_kubeconfig(merged, &Default::default()).await?, named))
}

/// Without the proxy of `$HTTPS_PROXY`, which `kube` would take even on the way to 127.0.0.1, and then refuse. One that the kubeconfig
/// names stays and is refused: there may be no other way.
fn straight(mut config: kube::Config, names_proxy: bool) -> kube::Config {
    if !names_proxy {
        config.proxy_url = None;
    }
    config
}

/// Whether the cluster of the current context says by which proxy it is reached.
fn names_proxy(kubeconfig: &Kubeconfig) -> bool {
    let context = kubeconfig.contexts.iter().find(|context| Some(&context.name) == kubeconfig.current_context.as_ref());
    let cluster = context.and_then(|context| Some(&context.context.as_ref()?.cluster));
    let cluster = kubeconfig.clusters.iter().find(|named| Some(&named.name) == cluster).and_then(|named| named.cluster.as_ref());
    cluster.is_some_and(|cluster| cluster.proxy_url.is_some())
}

/// A client of that cluster, with connections of its own.
pub async fn client_of(path: &Path) -> anyhow::Result<kube::Client> {
    Ok(kube::Client::try_from(cluster_of(path).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_hear_an_address_that_is_not_their_own() {
        assert_eq!(for_others("https://10.0.0.1:6443"), "https://10.0.0.1:6443");
        for server in ["https://0.0.0.0:6443", "https://[::]:6443"] {
            let told = for_others(server);
            let address = told.strip_prefix("https://").and_then(|rest| rest.strip_suffix(":6443")).map(str::parse::<Ipv4Addr>);
            assert!(matches!(address, Some(Ok(address)) if !address.is_unspecified()), "{told}");
        }
    }
}
