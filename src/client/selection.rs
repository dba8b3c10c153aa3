//! Chooses the server for a client command.
//!
//! The order is `--kubeconfig`, `$KUBECONFIG`, the data directory, `~/.kube/config`. A data
//! directory that was named, or whose server is stopped, ends the search, so that a command never
//! changes another cluster by accident.

use std::{
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use piecework_cli::ServerFlags;

use super::{
    interactive::connect,
    kubeconfig::{infer_config, load_config},
    offline,
};
use crate::{config::Environment, data_dir};

/// A local server that neither answers nor refuses within this time is assumed to be busy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client and what it is connected to.
pub struct Connection {
    pub client: kube::Client,
    /// The server's URL, or `None` if the client reads the local history without a server.
    pub url: Option<String>,
    /// The data directory, if the server or the history was found through one.
    pub data_dir: Option<PathBuf>,
    /// Where else to look. Print it if a Job is not found.
    pub not_found_hint: Option<String>,
}

enum Selection {
    Server(Connection),
    /// A data directory without a running server.
    Directory {
        path: PathBuf,
        /// The URL of its stopped server, if it had one.
        stopped_url: Option<String>,
    },
}

/// Connects to a running server.
///
/// # Errors
///
/// Fails with instructions if there is none, or if the kubeconfig is invalid.
pub async fn connect_to_server(flags: &ServerFlags) -> anyhow::Result<Connection> {
    warn_if_overridden(flags);
    match select(flags, false).await? {
        Selection::Server(connection) => Ok(connection),
        Selection::Directory { path, stopped_url } => Err(build_start_error(&path, stopped_url)),
    }
}

/// Connects to a running server, or else serves the data directory's history in this process.
///
/// # Errors
///
/// Fails if there is neither, or if the kubeconfig or the history cannot be read.
pub async fn connect_to_history(flags: &ServerFlags) -> anyhow::Result<Connection> {
    warn_if_overridden(flags);
    match select(flags, true).await? {
        Selection::Server(connection) => Ok(connection),
        Selection::Directory { path, .. } if has_history(&path) => Ok(Connection {
            client: offline::serve_history(&path).await?,
            url: None,
            data_dir: Some(path.clone()),
            not_found_hint: Some(format!(
                "No server is running, so only the Job history in {} was searched. Choose a server \
                 with --kubeconfig.",
                path.display()
            )),
        }),
        Selection::Directory { path, stopped_url } => {
            Err(build_start_error(&path, stopped_url).context("no Job history was found"))
        }
    }
}

/// Returns the data directory that [`connect_to_history`] would read without a server, if any.
///
/// Call it outside an async runtime. It leaves no thread behind, so the process can still enter a
/// user namespace.
pub fn find_offline_directory(flags: &ServerFlags) -> Option<PathBuf> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    match runtime.block_on(select(flags, true)) {
        Ok(Selection::Directory { path, .. }) if has_history(&path) => Some(path),
        _ => None,
    }
}

async fn select(flags: &ServerFlags, reads_history: bool) -> anyhow::Result<Selection> {
    // There is no default directory without a home directory.
    let directory = flags.data_dir.clone().or_else(|| data_dir::default_path().ok());
    if let Some((source, file)) = find_named_kubeconfig(flags) {
        let mut selection = match find_server_directory(&file) {
            Some(path) => probe_directory(path).await?,
            None if flags.kubeconfig.is_some() => select_config(load_config(&file).await?)?,
            None => select_inferred().await?,
        };
        if let Selection::Server(connection) = &mut selection {
            let other = directory.filter(|path| has_history(path) && !belongs_to(&file, path));
            connection.not_found_hint = other.map(|path| {
                let path = path.display();
                format!("To search the local Job history in {path}, run this without {source}.")
            });
        }
        return Ok(selection);
    }
    if directory.is_none() {
        // A broken configuration file must not redirect the command to another cluster.
        data_dir::find_configured_path()?;
    }
    let is_named = flags.data_dir.is_some() || Environment::capture().get("data-dir").is_some();
    match directory {
        Some(path) if path.join("kubeconfig").exists() => probe_directory(path).await,
        Some(path) if is_named || (reads_history && has_history(&path)) => {
            // Without this, a lack of permission would look like an empty directory.
            path.read_dir()
                .with_context(|| format!("cannot read data directory {}", path.display()))?;
            Ok(Selection::Directory { path, stopped_url: None })
        }
        _ => select_inferred().await,
    }
}

/// Returns the flag or variable that names a kubeconfig, and its value.
fn find_named_kubeconfig(flags: &ServerFlags) -> Option<(&'static str, PathBuf)> {
    let variable = std::env::var_os("KUBECONFIG").filter(|value| !value.is_empty());
    let flag = flags.kubeconfig.clone().map(|file| ("--kubeconfig", file));
    flag.or(variable.map(|value| ("$KUBECONFIG", value.into())))
}

/// Returns the data directory, if `kubeconfig` is the file that a server keeps in it.
fn find_server_directory(kubeconfig: &Path) -> Option<PathBuf> {
    let file = kubeconfig.canonicalize().ok().filter(|file| file.ends_with("kubeconfig"))?;
    file.parent().filter(|path| path.join("pki").is_dir()).map(Path::to_path_buf)
}

fn belongs_to(kubeconfig: &Path, directory: &Path) -> bool {
    directory.canonicalize().is_ok_and(|path| find_server_directory(kubeconfig) == Some(path))
}

fn has_history(directory: &Path) -> bool {
    directory.join("history").is_dir()
}

/// Checks that the server of a destructive command is unambiguous.
///
/// # Errors
///
/// Fails if a kubeconfig overrides `--data-dir`.
pub fn reject_override(flags: &ServerFlags) -> anyhow::Result<()> {
    describe_override(flags).map_or(Ok(()), |conflict| {
        Err(anyhow!("refusing a change that cannot be undone: {conflict}; remove one of the two"))
    })
}

fn warn_if_overridden(flags: &ServerFlags) {
    if let Some(conflict) = describe_override(flags) {
        let _ = writeln!(std::io::stderr(), "Warning: {conflict}");
    }
}

fn describe_override(flags: &ServerFlags) -> Option<String> {
    let directory = flags.data_dir.as_ref()?;
    let (source, file) =
        find_named_kubeconfig(flags).filter(|(_, file)| !belongs_to(file, directory))?;
    let (directory, file) = (directory.display(), file.display());
    Some(format!("--data-dir {directory} is not used, because {source} ({file}) takes precedence"))
}

/// Checks whether a directory's server is running. An open port is not enough, because the server
/// of another directory may have taken it.
async fn probe_directory(path: PathBuf) -> anyhow::Result<Selection> {
    let connection = open(load_config(&path.join("kubeconfig")).await?)?;
    let request = http::Request::get("/livez").body(kube::client::Body::empty())?;
    Ok(match tokio::time::timeout(PROBE_TIMEOUT, connection.client.send(request)).await {
        Ok(Err(error)) => {
            tracing::debug!(%error, "the local server is not reachable");
            Selection::Directory { path, stopped_url: connection.url }
        }
        _ => Selection::Server(Connection { data_dir: Some(path), ..connection }),
    })
}

async fn select_inferred() -> anyhow::Result<Selection> {
    infer_config().await.and_then(select_config).context(
        "no server is configured: start `piecework server`, or choose one with --data-dir, \
         --kubeconfig or KUBECONFIG (use sudo for a server that root started)",
    )
}

fn select_config(config: kube::Config) -> anyhow::Result<Selection> {
    open(config).map(Selection::Server)
}

fn open(config: kube::Config) -> anyhow::Result<Connection> {
    let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
    Ok(Connection {
        client: connect(config)?,
        url: Some(url),
        data_dir: None,
        not_found_hint: None,
    })
}

fn build_start_error(directory: &Path, stopped_url: Option<String>) -> anyhow::Error {
    let address = stopped_url.map(|url| format!(" at {url}")).unwrap_or_default();
    let directory = directory.display();
    anyhow!(
        "no server is running{address} for {directory}: start one with `piecework server \
         --data-dir {directory}`, or choose another with --kubeconfig"
    )
}
