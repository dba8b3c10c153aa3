//! The configuration and logging flags of `server`, `agent` and `controllers`.

use std::path::PathBuf;

use clap::{Arg, Args, ValueEnum};

use crate::config::{find_key, to_variable_name};

#[derive(Debug, Clone, Args)]
pub struct ConfigFlags {
    /// TOML file whose keys are the long flag names. Flags override variables, which override the
    /// file [default: COMMAND.toml in /etc/piecework as root, otherwise in
    /// $XDG_CONFIG_HOME/piecework].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Format of the log on standard error.
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
}

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// Names the flag's variable in its help. [`Arg::env`] would also make clap read the variable.
pub(super) fn add_variable_to_help(mut flag: Arg) -> Arg {
    let Some(variable) = find_key(&flag).map(to_variable_name) else { return flag };
    if let Some(help) = flag.get_long_help().cloned() {
        flag = flag.long_help(format!("{help} [env: {variable}]"));
    }
    let help = flag.get_help().cloned().unwrap_or_default();
    flag.help(format!("{help} [env: {variable}]"))
}
