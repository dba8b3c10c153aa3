//! Chooses the server for a client command.
//!
//! The order is `--kubeconfig`, `--context` or `--data-dir`, then `$KUBECONFIG`, then the team
//! server for its members, then the user's own data directory. It is the same for every command, and
//! does not depend on which servers are running (docs/guide/queue.md).

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use piecework_apiserver::SignInError;
use piecework_cli::ServerFlags;
use piecework_client::untyped::format_help;
use piecework_explain::text::quote;
use piecework_jobs::submit::request::ServerName;

use super::{
    interactive::connect_to_process,
    kubeconfig::{convert_kubeconfig, load_config, read_kubeconfig},
    left_behind::LeftBehind,
    local_jobs::LocalHistory,
    offline, print_warning,
    reconnect::LocalServer,
};
use crate::{
    data_dir::{self, ephemeral::find_enclosing_server},
    personal::{
        self,
        launch::{self, Purpose},
        record::{ServerState, find_pid, read_state},
    },
    team::{Login, client::sign_in},
};

/// A local server that neither answers nor refuses within this time is assumed to be busy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client and what it is connected to.
pub struct Connection {
    pub client: kube::Client,
    /// `None` if the client reads the local history without a server.
    pub server: Option<ServerName>,
    /// The data directory, if the server or the history was found through one.
    pub data_dir: Option<PathBuf>,
    /// The option with which a command ignores local runs of the same name, if there is one.
    pub option: Option<String>,
    /// Whether this command has started the server.
    pub is_started: bool,
    /// Where else to look. Print it if a Job is not found.
    pub not_found_hint: Option<String>,
    /// What the user should know before starting a Job there.
    pub submit_warning: Option<String>,
    pub left_behind: LeftBehind,
}

impl Connection {
    fn new(client: kube::Client, server: Option<ServerName>) -> Self {
        Self {
            client,
            server,
            data_dir: None,
            option: None,
            is_started: false,
            not_found_hint: None,
            submit_warning: None,
            left_behind: LeftBehind::default(),
        }
    }

    /// Makes the client note its Jobs in the local history, whose names they take over.
    fn track_submissions(mut self) -> Self {
        if let Some(server) = &self.server
            && (self.data_dir.is_none() || self.data_dir != find_enclosing_server())
            && let Ok(own) = data_dir::default_path()
            // The directory's own server records its Jobs there anyway.
            && self.data_dir.as_ref() != Some(&own)
            && let Some(history) = LocalHistory::open(&own)
        {
            self.client = history.track_submissions(self.client, server.url.clone());
        }
        self
    }
}

/// The chosen server.
pub enum Selection {
    Server(Box<Connection>),
    /// A data directory whose server is not running, or is not needed.
    Directory {
        path: PathBuf,
        /// Whether it is the user's own, as opposed to one that an option or `$KUBECONFIG` names.
        is_default: bool,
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

    /// Returns `false` if the server is known to have no unfinished Job.
    pub fn may_have_work(&self) -> bool {
        let Self::Directory { path, .. } = self else { return true };
        match read_state(path) {
            Ok(Some(ServerState::Idle | ServerState::Stopped { has_work: false })) => false,
            _ => path.join("kubeconfig").exists(),
        }
    }

    /// Connects to the server, after starting or replacing it if it is a personal one.
    ///
    /// # Errors
    ///
    /// Fails with instructions if the server is down and this command may not start it.
    pub async fn connect_to_server(self, purpose: Purpose) -> anyhow::Result<Connection> {
        let is_submission = matches!(purpose, Purpose::Submit { .. });
        let (directory, earlier) = match self {
            Self::Server(connection) => match connection.data_dir.clone() {
                Some(path) if is_submission && personal::exists(&path)? => (path, Some(connection)),
                _ => return Ok(connection.track_submissions()),
            },
            Self::Directory { path, is_default } => {
                // A mistyped option must not turn some other directory into a data directory.
                let may_create = (is_default || is_submission) && personal::is_unused(&path);
                let argument = quote(&path.to_string_lossy()).to_string();
                // Once `piecework server` has used a directory, no command starts its server.
                let flag = if personal::is_unused(&path) { " --start" } else { "" };
                ensure!(
                    may_create || personal::exists(&path)?,
                    "no server is running for {}: start one with `piecework server{flag} \
                     --data-dir {argument}`, or choose another with --kubeconfig or --context",
                    path.display()
                );
                (if is_default { launch::prepare_default_directory()? } else { path }, None)
            }
        };
        let is_started = launch::start(&directory, purpose).await?;
        if let Some(connection) = earlier.filter(|_| !is_started) {
            return Ok(connection.track_submissions());
        }
        let Some(connection) = probe_server(&directory).await? else {
            bail!("the personal server has ended; see {}/server.log", directory.display());
        };
        Ok(Connection { is_started, ..connection }.track_submissions())
    }

    /// Connects to the running server, or else serves the directory's history in this process.
    ///
    /// # Errors
    ///
    /// Fails if there is neither, or if the history cannot be read.
    pub async fn connect_to_history(self) -> anyhow::Result<Connection> {
        let Self::Directory { path, .. } = self else {
            return self.connect_to_server(Purpose::Use).await;
        };
        let elsewhere = "Choose a server with --kubeconfig or --context.";
        let directory = path.display();
        ensure!(
            LocalHistory::open(&path).is_some(),
            "no Job history was found in {directory}. {elsewhere}"
        );
        if read_state(&path)? == Some(ServerState::Stopped { has_work: true }) {
            print_warning(&personal::describe_stop(&path));
        }
        Ok(Connection {
            not_found_hint: Some(format_help(format!(
                "Only the Job history in {directory} was searched. {elsewhere}"
            ))),
            data_dir: Some(path.clone()),
            ..Connection::new(offline::serve_history(&path).await?, None)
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
        match (flags.has_kubeconfig(), &flags.data_dir, read_variable()) {
            (true, ..) => Self::KubeconfigFlag,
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

/// Like [`find_data_dir`], but returns `None` if a command sees only the chosen server.
pub fn find_visible_data_dir(flags: &ServerFlags) -> Option<PathBuf> {
    let is_isolated = match Source::detect(flags) {
        Source::KubeconfigFlag => true,
        // `piecework with` promises an empty server.
        Source::Variable => find_enclosing_server().is_some(),
        Source::DataDirFlag | Source::Default => false,
    };
    find_data_dir(flags).filter(|_| !is_isolated)
}

/// Chooses the server, regardless of the Jobs that the command names.
///
/// # Errors
///
/// Fails if the configuration is invalid, or if the user's team server is unavailable.
pub async fn select(flags: &ServerFlags) -> anyhow::Result<Selection> {
    match (Source::detect(flags), &flags.data_dir) {
        (Source::KubeconfigFlag | Source::Variable, _) => select_kubeconfig(flags).await,
        (_, Some(path)) => select_directory(path.clone(), false).await,
        (_, None) => match sign_in().await {
            Ok(Some(login)) => select_team(login).await,
            Ok(None) | Err(SignInError::Outsider { .. }) => {
                let shared = data_dir::default_path()?;
                if let Err(error) = Box::pin(launch::leave_temporary_directory(&shared)).await {
                    print_warning(&format!("{error:#}"));
                }
                select_directory(personal::locate(shared), true).await
            }
            Err(error) => Err(error.into()),
        },
    }
}

async fn select_kubeconfig(flags: &ServerFlags) -> anyhow::Result<Selection> {
    let file = flags.kubeconfig.clone().or_else(read_variable).filter(|_| flags.context.is_none());
    if let Some(path) = file.as_deref().and_then(find_server_directory) {
        return probe_directory(path, false).await;
    }
    let kubeconfig = read_kubeconfig(flags.kubeconfig.as_deref(), flags.context.as_deref())?;
    let context = kubeconfig.current_context.clone().unwrap_or_default();
    let config = convert_kubeconfig(kubeconfig).await.context("cannot use the kubeconfig")?;
    let connection = open(config, format!("context {context}"), None)?;
    Ok(Selection::Server(Box::new(Connection {
        option: Some(format!("--context {}", quote(&context))),
        ..connection
    })))
}

async fn select_team(login: Login) -> anyhow::Result<Selection> {
    let client = LocalServer::Team.follow(login.connect().await?);
    let server = ServerName { url: login.url, label: "team server".into() };
    Ok(Selection::Server(Box::new(Connection {
        // Local runs are in the namespace `default`.
        option: Some(format!("-n {}", login.credentials.namespace)),
        submit_warning: login.credentials.warning,
        left_behind: Box::pin(LeftBehind::report()).await,
        ..Connection::new(client, Some(server))
    })))
}

/// Selects a data directory, which need not exist yet.
///
/// # Errors
///
/// Fails if it is unreadable, another user's, or not a data directory.
pub async fn select_directory(path: PathBuf, is_default: bool) -> anyhow::Result<Selection> {
    data_dir::check(&path)?;
    if path.join("kubeconfig").exists() {
        return probe_directory(path, is_default).await;
    }
    Ok(Selection::Directory { path, is_default })
}

fn read_variable() -> Option<PathBuf> {
    std::env::var_os("KUBECONFIG").filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Returns the data directory, if `kubeconfig` is the file that a server keeps in it.
fn find_server_directory(kubeconfig: &Path) -> Option<PathBuf> {
    let file = kubeconfig.canonicalize().ok().filter(|file| file.ends_with("kubeconfig"))?;
    file.parent().filter(|path| path.join("pki").is_dir()).map(Path::to_path_buf)
}

/// Selects a directory's server if it is running. A personal one that has died may have left work,
/// so it is restarted even for a command that could do without it.
async fn probe_directory(path: PathBuf, is_default: bool) -> anyhow::Result<Selection> {
    personal::hold(&path).await?;
    launch::upgrade(&path).await?;
    let mut connection = probe_server(&path).await?;
    if connection.is_none() && read_state(&path)? == Some(ServerState::Active) {
        // A killed server stops listening a moment before it has exited.
        let _ = tokio::time::timeout(PROBE_TIMEOUT, launch::wait_for_exit(&path)).await;
        if let Err(error) = launch::revive(&path).await {
            print_warning(&format!("unfinished Jobs are not being run: {error:#}"));
        }
        connection = probe_server(&path).await?;
    }
    Ok(match connection {
        Some(connection) => Selection::Server(Box::new(connection)),
        None => Selection::Directory { path, is_default },
    })
}

/// An open port is not enough, because the server of another directory may have taken it.
async fn probe_server(directory: &Path) -> anyhow::Result<Option<Connection>> {
    let file = directory.join("kubeconfig");
    let label = match personal::exists(directory)? {
        true => "personal server".to_owned(),
        false => format!("server of {}", directory.display()),
    };
    let connection = open(load_config(&file).await?, label, find_pid(directory))?;
    let request = http::Request::get("/livez").body(kube::client::Body::empty())?;
    if let Ok(Err(error)) =
        tokio::time::timeout(PROBE_TIMEOUT, connection.client.send(request)).await
    {
        tracing::debug!(%error, "the local server is not reachable");
        return Ok(None);
    }
    Ok(Some(Connection {
        client: LocalServer::DataDir(directory.into()).follow(connection.client),
        data_dir: Some(directory.into()),
        ..connection
    }))
}

fn open(config: kube::Config, label: String, pid: Option<i32>) -> anyhow::Result<Connection> {
    let url = config.cluster_url.to_string().trim_end_matches('/').to_owned();
    Ok(Connection::new(connect_to_process(config, pid)?, Some(ServerName { url, label })))
}
