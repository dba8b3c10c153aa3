//! The configuration and logging flags of `server`, `agent` and `controllers`.

use std::path::PathBuf;

use clap::{Arg, Args, ValueEnum};

/// The start of the name of each variable that sets a flag.
pub const VARIABLE_PREFIX: &str = "PIECEWORK_";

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

/// Returns the key of a flag, unless only the command line can set it.
pub fn find_key(flag: &Arg) -> Option<&str> {
    flag.get_long().filter(|_| flag.get_help_heading() != Some(super::personal::HEADING))
}

/// Returns the variable for a long flag name, such as `PIECEWORK_DATA_DIR` for `data-dir`.
pub fn to_variable_name(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_uppercase().replace('-', "_"))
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
