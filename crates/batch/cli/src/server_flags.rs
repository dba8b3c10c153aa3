//! The options that choose a server. The binary interprets them.

use std::path::PathBuf;

use clap::Args;

/// `--kubeconfig`, `--context` and `--data-dir`.
#[derive(Debug, Clone, Default, Args)]
pub struct ServerFlags {
    /// Use the server in this kubeconfig file [default: $KUBECONFIG, else your team's server on
    /// this host, else your personal one].
    #[arg(long, value_name = "FILE", help_heading = "Server", conflicts_with = "data_dir")]
    pub kubeconfig: Option<PathBuf>,
    /// Use this context of --kubeconfig, $KUBECONFIG or ~/.kube/config.
    #[arg(long, value_name = "NAME", help_heading = "Server", conflicts_with = "data_dir")]
    pub context: Option<String>,
    /// Use the server or Job history in this directory [default: same as `piecework server`].
    #[arg(long, value_name = "DIR", help_heading = "Server")]
    pub data_dir: Option<PathBuf>,
}

impl ServerFlags {
    /// Returns whether a flag names a server in a kubeconfig.
    pub fn has_kubeconfig(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Returns the arguments that make a suggested command use the same server.
    pub fn to_arguments(&self) -> Vec<String> {
        let format = |path: &PathBuf| path.display().to_string();
        [
            ("--kubeconfig", self.kubeconfig.as_ref().map(format)),
            ("--context", self.context.clone()),
            ("--data-dir", self.data_dir.as_ref().map(format)),
        ]
        .into_iter()
        .filter_map(|(flag, value)| Some([flag.to_owned(), value?]))
        .flatten()
        .collect()
    }
}

/// The options of a command, followed by the [`ServerFlags`].
#[derive(Debug, Clone, Args)]
pub struct WithServer<T: Args> {
    #[command(flatten)]
    pub options: T,
    #[command(flatten)]
    pub server: ServerFlags,
}
