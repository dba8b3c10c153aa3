//! `piecework kubeconfig`: prints a kubeconfig with a new client certificate.
//!
//! The server's existing CA signs the certificate; this command never creates a CA.

use std::{io::Write, path::Path};

use anyhow::{Context, bail};
use kube::config::Kubeconfig;
use piecework_apiserver::pki::Pki;

use crate::{
    cli::KubeconfigOptions,
    client::kubeconfig::{ADMINISTRATOR, to_external_url},
    data_dir,
};

/// Issues a client certificate and prints its kubeconfig.
///
/// # Errors
///
/// Fails if the data directory has no usable CA, the server URL is unknown, or stdout cannot be
/// written.
pub fn execute(options: KubeconfigOptions) -> anyhow::Result<()> {
    let directory = match options.data_dir.or_else(data_dir::ephemeral::find_enclosing_server) {
        Some(directory) => directory,
        None => data_dir::default_path()?,
    };
    let pki = directory.join("pki");
    if !pki.join("pki/ca.crt").exists() {
        bail!(
            "no CA found in {}; pass an initialized server data directory with --data-dir",
            directory.display()
        );
    }
    let pki = Pki::open(&pki)?;
    let server = match options.server {
        Some(server) => server,
        None => to_external_url(&read_server_url(&directory.join("kubeconfig"))?),
    };
    let text = match &options.user {
        None => pki.generate_kubeconfig(&server, ADMINISTRATOR.0, ADMINISTRATOR.1),
        Some(user) => pki.generate_kubeconfig(
            &server,
            user,
            &options.groups.iter().map(String::as_str).collect::<Vec<_>>(),
        ),
    };
    std::io::stdout().write_all(text?.as_bytes()).context("failed to write to standard output")
}

/// Reads the server URL from a kubeconfig file.
fn read_server_url(path: &Path) -> anyhow::Result<String> {
    let config = Kubeconfig::read_from(path).with_context(|| {
        format!("failed to read {} (use --server to set the URL)", path.display())
    })?;
    let server = config.clusters.into_iter().filter_map(|cluster| cluster.cluster?.server).next();
    server.with_context(|| format!("{} has no server URL; use --server", path.display()))
}
