//! Chooses the server for a client command.
//!
//! The order is `--kubeconfig`, `--context` or `--data-dir`, `$KUBECONFIG`, the running server of
//! the default data directory, the team server, `~/.kube/config`. It is the same for every command.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, anyhow};
use piecework_apiserver::SignInError;
use piecework_cli::ServerFlags;

use super::{
    bucket,
    interactive::connect,
    kubeconfig::{infer_config, load_config, load_context},
    local_jobs::LocalHistory,
    offline, personal_server, print_note,
    reconnect::LocalServer,
};
use crate::{
    data_dir,
    personal::{
        self, launch,
        record::{ServerRecord, ServerState, read_state},
    },
    team::{Login, client::sign_in},
};

/// A local server that neither answers nor refuses within this time is assumed to be busy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after a personal server's exit, its user may think that it still runs.
const RECENT_EXIT: Duration = Duration::from_secs(3600);
const SUBMIT_ADVICE: &str = "`piecework submit` starts one when it is needed. You can also run \
    `piecework server`, or choose a server with --kubeconfig or --data-dir";

/// A client and what it is connected to.
pub struct Connection {
    pub client: kube::Client,
    /// The server's URL, or `None` if the client reads the local history without a server.
    pub url: Option<String>,
    /// The data directory, if the server or the history was found through one.
    pub data_dir: Option<PathBuf>,
    /// Where else to look. Print it if a Job is not found.
    pub not_found_hint: Option<String>,
    /// Why the user may have expected another server.
    pub caveat: Option<String>,
    /// What the user should know before starting a Job there.
    pub submit_warning: Option<String>,
}

/// A server, or a history to read without one.
pub enum Selection {
    Server(Connection),
    /// A data directory without a running server.
    Directory {
        path: PathBuf,
        /// The URL of its stopped server, if it had one.
        stopped_url: Option<String>,
        /// Why the host's team server is not used, if there is one.
        team_error: Option<SignInError>,
    },
}

impl Selection {
    /// Returns the data directory, if the server or the history was found through one.
    pub fn data_dir(&self) -> Option<&Path> {
        match self {
            Self::Server(connection) => connection.data_dir.as_deref(),
            Self::Directory { path, .. } => Some(path),
        }
    }

    /// Returns the directory that [`Self::connect_to_history`] would read without a server.
    pub fn find_offline_directory(&self) -> Option<PathBuf> {
        match self {
            Self::Directory { path, .. } => {
                LocalHistory::open(path).map(|history| history.data_dir)
            }
            Self::Server(_) => None,
        }
    }

    /// Starts the directory's personal server if it has only exited for lack of work.
    ///
    /// # Errors
    ///
    /// Fails if it cannot start.
    pub async fn wake(self) -> anyhow::Result<Self> {
        match self {
            Self::Directory { path, stopped_url: Some(_), team_error: None }
                if read_state(&path) == Some(ServerState::Idle) =>
            {
                launch::start(&path).await?;
                probe_directory(path).await
            }
            other => Ok(other),
        }
    }

    /// Connects to the running server.
    ///
    /// # Errors
    ///
    /// Fails with instructions if there is none.
    pub fn connect_to_server(self) -> anyhow::Result<Connection> {
        match self {
            Self::Server(connection) => {
                if let Some(caveat) = &connection.caveat {
                    print_note(&format!("Warning: {caveat}"));
                }
                Ok(connection)
            }
            Self::Directory { stopped_url: None, team_error: Some(error), .. } => Err(error.into()),
            Self::Directory { path, team_error: Some(error), .. }
                if read_state(&path) == Some(ServerState::Idle) =>
            {
                Err(error.into())
            }
            Self::Directory { path, stopped_url, .. } => Err(build_start_error(&path, stopped_url)),
        }
    }

    /// Connects to the running server, or else serves the directory's history in this process.
    ///
    /// # Errors
    ///
    /// Fails if there is neither, or if the history cannot be read.
    pub async fn connect_to_history(self) -> anyhow::Result<Connection> {
        let Some(path) = self.find_offline_directory() else {
            return self.connect_to_server().context("no Job history was found");
        };
        if let Self::Directory { team_error: Some(error @ SignInError::Unavailable(_)), .. } = &self
        {
            print_note(&format!("Warning: {error}, so only the local history is used"));
        }
        if let Some(reason) = personal_server::describe_stop(&path) {
            print_note(&format!("Warning: {reason}"));
        }
        Ok(Connection {
            client: offline::serve_history(&path).await?,
            url: None,
            not_found_hint: Some(format!(
                "Only the Job history in {} was searched. Choose a server with --kubeconfig.",
                path.display()
            )),
            data_dir: Some(path),
            caveat: None,
            submit_warning: None,
        })
    }
}

/// What chooses the server, in order of precedence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `--kubeconfig` or `--context`.
    KubeconfigFlag,
    DataDirFlag,
    /// `$KUBECONFIG`.
    Variable,
    Default,
}

impl Source {
    /// Returns the first source that is set.
    pub fn detect(flags: &ServerFlags) -> Self {
        match (flags.find_kubeconfig_flag(), &flags.data_dir, read_variable()) {
            (Some(_), ..) => Self::KubeconfigFlag,
            (_, Some(_), _) => Self::DataDirFlag,
            (.., Some(_)) => Self::Variable,
            _ => Self::Default,
        }
    }
}

/// Returns `--data-dir` or the default, which does not exist without a home directory.
pub fn find_data_dir(flags: &ServerFlags) -> Option<PathBuf> {
    flags.data_dir.clone().or_else(|| data_dir::default_path().ok())
}

/// Chooses the server, regardless of the Jobs that the command names.
///
/// # Errors
///
/// Fails with instructions if nothing is configured, or if the configuration is invalid.
pub async fn select(flags: &ServerFlags) -> anyhow::Result<Selection> {
    let mut selection = match (&flags.kubeconfig, &flags.data_dir, read_variable()) {
        (file, ..) if flags.context.is_some() => {
            let context = flags.context.as_deref().unwrap_or_default();
            select_config(load_context(file.as_deref(), context).await?)?
        }
        (Some(file), ..) => select_file(file, flags).await?,
        (_, Some(path), _) => select_directory(path.clone()).await?,
        (.., Some(files)) => match find_server_directory(&files) {
            Some(path) => probe_directory(path).await?,
            None => select_inferred().await?,
        },
        _ => select_default().await?,
    };
    if let Selection::Server(Connection { client, url: Some(url), data_dir, .. }) = &mut selection
        && (data_dir.is_none() || *data_dir != data_dir::ephemeral::find_enclosing_server())
        && let Some(history) = data_dir::default_path().ok().as_deref().and_then(LocalHistory::open)
    {
        *client = history.track_submissions(client.clone(), url.clone());
    }
    Ok(selection)
}

async fn select_file(file: &Path, flags: &ServerFlags) -> anyhow::Result<Selection> {
    let mut selection = match find_server_directory(file) {
        Some(path) => probe_directory(path).await?,
        None => select_config(load_config(file).await?)?,
    };
    if let Selection::Server(connection) = &mut selection {
        connection.caveat = describe_override(flags);
        let other = find_data_dir(flags)
            .filter(|path| LocalHistory::open(path).is_some() && !belongs_to(file, path));
        connection.not_found_hint = other.map(|path| {
            let path = path.display();
            format!("To search the local Job history in {path}, run this without --kubeconfig.")
        });
    }
    Ok(selection)
}

pub(super) async fn select_directory(path: PathBuf) -> anyhow::Result<Selection> {
    data_dir::check_owner(&path)?;
    if path.join("kubeconfig").exists() {
        return probe_directory(path).await;
    }
    check_readable(&path)?;
    Ok(Selection::Directory { path, stopped_url: None, team_error: None })
}

/// Without this, a lack of permission would look like an empty directory.
fn check_readable(path: &Path) -> anyhow::Result<()> {
    path.read_dir().with_context(|| format!("cannot read data directory {}", path.display()))?;
    Ok(())
}

async fn select_default() -> anyhow::Result<Selection> {
    // A broken configuration file must not redirect the command to another cluster.
    let configured = data_dir::find_configured_path()?;
    let standard = || data_dir::standard_path().ok().filter(|path| path.exists());
    let path = configured.or_else(standard).map(personal::locate);
    path.as_deref().map(data_dir::check_owner).transpose()?;
    let stopped_url = match &path {
        Some(path) if path.join("kubeconfig").exists() => {
            match probe_directory(path.clone()).await? {
                Selection::Directory { stopped_url, .. } => stopped_url,
                running => return Ok(running),
            }
        }
        _ => None,
    };
    let (other, team_error) = match sign_in().await {
        Ok(Some(login)) => (Ok(select_team(login).await?), None),
        result => (select_inferred().await, result.err()),
    };
    let is_idle = path.as_deref().and_then(read_state) == Some(ServerState::Idle);
    // Whoever has a personal server already knows that the team's is not theirs.
    let team_error =
        team_error.filter(|error| !is_idle || matches!(error, SignInError::Unavailable(_)));
    match (other, path) {
        // ~/.kube/config may be a copy of the stopped server's file.
        (Ok(Selection::Server(other)), path) if other.url != stopped_url => {
            let skipped = match (path, stopped_url, team_error) {
                (Some(path), Some(_), _) if !is_idle => {
                    Some(format!("the server of {} is stopped", path.display()))
                }
                (.., Some(error @ SignInError::Unavailable(_))) => Some(error.to_string()),
                _ => None,
            };
            let url = other.url.as_deref().unwrap_or_default();
            let caveat = skipped.map(|reason| format!("{reason}, so {url} is used"));
            Ok(Selection::Server(Connection { caveat, ..other }))
        }
        (_, Some(path)) => {
            check_readable(&path)?;
            Ok(Selection::Directory { path, stopped_url, team_error })
        }
        (Err(_), None) if team_error.is_none() && is_unconfigured().await => Err(anyhow!(
            "no server is running yet; {SUBMIT_ADVICE} (use sudo for a server that root started)"
        )),
        (other, None) => team_error.map_or(other, |error| Err(error.into())),
    }
}

/// Returns whether the user has set up no server, so that `submit` would start a personal one.
async fn is_unconfigured() -> bool {
    data_dir::default_path().is_ok_and(|path| personal_server::is_eligible(&path))
        && !personal_server::has_user_kubeconfig().await
}

async fn select_team(login: Login) -> anyhow::Result<Selection> {
    Ok(Selection::Server(Connection {
        client: LocalServer::Team.follow(login.connect().await?),
        url: Some(login.url),
        data_dir: None,
        not_found_hint: None,
        caveat: None,
        submit_warning: login.credentials.warning,
    }))
}

/// Returns whether the server of a data directory is running.
pub async fn is_running(data_dir: &Path) -> bool {
    matches!(select_directory(data_dir.into()).await, Ok(Selection::Server(_)))
}

fn read_variable() -> Option<PathBuf> {
    std::env::var_os("KUBECONFIG").filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the data directory, if `kubeconfig` is the file that a server keeps in it.
fn find_server_directory(kubeconfig: &Path) -> Option<PathBuf> {
    let file = kubeconfig.canonicalize().ok().filter(|file| file.ends_with("kubeconfig"))?;
    file.parent().filter(|path| path.join("pki").is_dir()).map(Path::to_path_buf)
}

fn belongs_to(kubeconfig: &Path, directory: &Path) -> bool {
    directory.canonicalize().is_ok_and(|path| find_server_directory(kubeconfig) == Some(path))
}

/// Checks that the server of a destructive command is unambiguous.
///
/// # Errors
///
/// Fails if `--kubeconfig` overrides `--data-dir`, or if a stopped local server was passed over.
pub fn reject_override(flags: &ServerFlags, selection: &Selection) -> anyhow::Result<()> {
    let caveat = match selection {
        Selection::Server(connection) => {
            connection.caveat.clone().or_else(|| describe_recent_exit(flags, connection))
        }
        Selection::Directory { .. } => describe_override(flags),
    };
    caveat.map_or(Ok(()), |caveat| {
        Err(anyhow!(
            "refusing a change that cannot be undone: {caveat}; choose the server with either \
             --kubeconfig or --data-dir"
        ))
    })
}

fn describe_recent_exit(flags: &ServerFlags, connection: &Connection) -> Option<String> {
    let is_fallback = Source::detect(flags) == Source::Default && connection.data_dir.is_none();
    let directory = personal::locate(find_data_dir(flags).filter(|_| is_fallback)?);
    let record = ServerRecord::read(&directory)?;
    let directory = directory.display();
    let url = connection.url.as_deref()?;
    (record.state == ServerState::Idle && record.measure_age() < RECENT_EXIT)
        .then(|| format!("the personal server of {directory} has just exited, so {url} is used"))
}

fn describe_override(flags: &ServerFlags) -> Option<String> {
    let directory = flags.data_dir.as_ref()?;
    let file = flags.kubeconfig.as_ref().filter(|file| !belongs_to(file, directory))?;
    let directory = directory.display();
    let file = file.display();
    Some(format!("--data-dir {directory} is not used, because --kubeconfig {file} overrides it"))
}

/// Selects a directory's server if it is running, or is a personal one that should be.
async fn probe_directory(path: PathBuf) -> anyhow::Result<Selection> {
    personal::hold(&path).await?;
    match probe_server(path).await? {
        Selection::Directory { path, .. } if personal_server::recover(&path).await => {
            probe_server(path).await
        }
        selection => Ok(selection),
    }
}

/// An open port is not enough, because the server of another directory may have taken it.
async fn probe_server(path: PathBuf) -> anyhow::Result<Selection> {
    let connection = open(load_config(&path.join("kubeconfig")).await?)?;
    let request = http::Request::get("/livez").body(kube::client::Body::empty())?;
    Ok(match tokio::time::timeout(PROBE_TIMEOUT, connection.client.send(request)).await {
        Ok(Err(error)) => {
            tracing::debug!(%error, "the local server is not reachable");
            Selection::Directory { path, stopped_url: connection.url, team_error: None }
        }
        _ => Selection::Server(Connection {
            client: LocalServer::DataDir(path.clone()).follow(connection.client),
            data_dir: Some(path),
            ..connection
        }),
    })
}

async fn select_inferred() -> anyhow::Result<Selection> {
    infer_config().await.and_then(select_config).context(
        "no server is configured: start `piecework server`, or choose one with --data-dir, \
         --kubeconfig or KUBECONFIG (use sudo for a server that root started)",
    )
}

fn select_config(config: kube::Config) -> anyhow::Result<Selection> {
    let connection = open(config)?;
    Ok(Selection::Server(Connection { client: bucket::adapt(connection.client)?, ..connection }))
}

fn open(config: kube::Config) -> anyhow::Result<Connection> {
    let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
    Ok(Connection {
        client: connect(config)?,
        url: Some(url),
        data_dir: None,
        not_found_hint: None,
        caveat: None,
        submit_warning: None,
    })
}

fn build_start_error(directory: &Path, stopped_url: Option<String>) -> anyhow::Error {
    if let Some(reason) = personal_server::describe_stop(directory) {
        return anyhow!(reason);
    }
    if stopped_url.is_none() && personal_server::is_eligible(directory) {
        return anyhow!("no server is running for {}; {SUBMIT_ADVICE}", directory.display());
    }
    let address = stopped_url.map(|url| format!(" at {url}")).unwrap_or_default();
    let directory = directory.display();
    anyhow!(
        "no server is running{address} for {directory}: start one with `piecework server \
         --data-dir {directory}`, or choose another with --kubeconfig"
    )
}
