//! Loads client configuration from kubeconfig files.

use std::{ffi::OsStr, net::Ipv4Addr, path::Path};

use anyhow::{Context, ensure};
use kube::config::Kubeconfig;

use crate::{config::read_text, host::detect_node_address};

/// The user name and groups in `DIR/kubeconfig`.
pub const ADMINISTRATOR: (&str, &[&str]) = ("kubernetes-admin", &["system:masters"]);

/// Replaces a wildcard address in a server URL with one that other hosts can reach.
pub fn to_external_url(server: &str) -> String {
    let host_address = format!("//{}:", detect_node_address(Ipv4Addr::UNSPECIFIED.into()));
    server.replace("//0.0.0.0:", &host_address).replace("//[::]:", &host_address)
}

/// Loads the current context of a kubeconfig file.
pub async fn load_config(path: &Path) -> anyhow::Result<kube::Config> {
    convert_kubeconfig(read_file(path)?)
        .await
        .with_context(|| format!("kubeconfig {}", path.display()))
}

/// Returns the configuration of the current context, after its credential plugin has run.
pub async fn convert_kubeconfig(kubeconfig: Kubeconfig) -> anyhow::Result<kube::Config> {
    let explicit_proxy = has_proxy_url(&kubeconfig);
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?;
    super::credentials::log_in(&config).await?;
    Ok(strip_env_proxy(config, explicit_proxy))
}

/// Reads `file`, or else `$KUBECONFIG`, and makes `context` the current one. `~/.kube/config` is
/// read only for a `context` without either.
///
/// # Errors
///
/// Fails if the kubeconfig is unreadable or invalid, or has no such context.
pub fn read_kubeconfig(file: Option<&Path>, context: Option<&str>) -> anyhow::Result<Kubeconfig> {
    let kubeconfig = match (file, std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty()))
    {
        (Some(file), _) => read_file(file)?,
        (None, Some(paths)) => merge_files(&paths)?,
        (None, None) => {
            ensure!(context.is_some(), "KUBECONFIG is not set");
            Kubeconfig::read()?
        }
    };
    let Some(context) = context else { return Ok(kubeconfig) };
    let names = Vec::from_iter(kubeconfig.contexts.iter().map(|named| named.name.as_str()));
    ensure!(
        names.contains(&context),
        "the kubeconfig has no context {context:?}; choose from: {}",
        names.join(", ")
    );
    Ok(Kubeconfig { current_context: Some(context.into()), ..kubeconfig })
}

fn read_file(path: &Path) -> anyhow::Result<Kubeconfig> {
    let describe = || format!("failed to load {}", path.display());
    let text = read_text(path).with_context(describe)?;
    // Only `read_from` resolves relative paths, but it has no limit and cannot read a pipe again.
    let parsed =
        if path.is_file() { Kubeconfig::read_from(path) } else { Kubeconfig::from_yaml(&text) };
    parsed.with_context(describe)
}

/// Merges the files of `$KUBECONFIG`. Like kubectl, skips those that do not exist.
fn merge_files(paths: &OsStr) -> anyhow::Result<Kubeconfig> {
    let mut merged = None::<Kubeconfig>;
    for file in std::env::split_paths(paths).filter(|file| file.exists()) {
        merged = Some(merged.unwrap_or_default().merge(read_file(&file)?)?);
    }
    merged.with_context(|| {
        format!("KUBECONFIG is {}, but no such file exists; correct or unset it", paths.display())
    })
}

/// Keeps only a proxy that the kubeconfig sets. `kube` also takes `$HTTPS_PROXY`, even for
/// 127.0.0.1; the transport applies that variable with its exceptions.
fn strip_env_proxy(mut config: kube::Config, has_proxy_url: bool) -> kube::Config {
    if !has_proxy_url {
        config.proxy_url = None;
    }
    config
}

/// Returns whether the current context's cluster sets `proxy-url`.
fn has_proxy_url(kubeconfig: &Kubeconfig) -> bool {
    let context = kubeconfig
        .contexts
        .iter()
        .find(|context| Some(&context.name) == kubeconfig.current_context.as_ref());
    let cluster = context.and_then(|context| Some(&context.context.as_ref()?.cluster));
    let cluster = kubeconfig
        .clusters
        .iter()
        .find(|entry| Some(&entry.name) == cluster)
        .and_then(|entry| entry.cluster.as_ref());
    cluster.is_some_and(|cluster| cluster.proxy_url.as_ref().is_some_and(|url| !url.is_empty()))
}

/// Builds a client with its own connection pool from a kubeconfig file.
pub async fn load_client(path: &Path) -> anyhow::Result<kube::Client> {
    Ok(kube::Client::try_from(load_config(path).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_url_replaces_wildcard_address() {
        assert_eq!(to_external_url("https://10.0.0.1:6443"), "https://10.0.0.1:6443");
        for server in ["https://0.0.0.0:6443", "https://[::]:6443"] {
            let url = to_external_url(server);
            let address = url
                .strip_prefix("https://")
                .and_then(|rest| rest.strip_suffix(":6443"))
                .map(str::parse::<Ipv4Addr>);
            assert!(matches!(address, Some(Ok(address)) if !address.is_unspecified()), "{url}");
        }
    }
}
