//! The `PIECEWORK_*` variables, and the directory of the default configuration files.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::PathBuf,
};

use super::suggest;
use crate::cli::config::{VARIABLE_PREFIX, to_variable_name};

/// The start of the variables that hold an item's values.
const INPUT_PREFIX: &str = "PIECEWORK_INPUT_";

/// Variables that have the prefix but another purpose.
const RESERVED: &[&str] = &[
    // Set for items.
    "CACHE",
    "INDEX",
    "INPUT",
    // Set for host processes and their `exec` sessions.
    "DEVICES",
    "ITEM_LD_AUDIT",
    "ITEM_LD_DEBUG",
    "ITEM_LD_PRELOAD",
    "RELOCATION",
    "RUNNER_PLAN",
    // Read by clients for --upload and --collect on Kubernetes.
    "BUCKET",
    "TRANSFER_IMAGE",
    "TRANSFER_SERVICE_ACCOUNT",
    // Read by both a team server and its clients.
    "TEAM_SOCKET",
    // Expanded by the systemd units.
    "AGENT_FLAGS",
    "FLAGS",
    // Select the binary for the Python package, tests and benchmarks.
    "BINARY",
    "PROGRAM",
    #[cfg(feature = "crash-points")]
    "DIES_AFTER_STAGE",
];

/// The parts of a process's environment that configure piecework.
#[derive(Debug)]
pub struct Environment {
    variables: BTreeMap<String, OsString>,
    /// Where the default files are. A user without a home directory has none.
    pub(super) config_dir: Option<PathBuf>,
}

/// A variable that corresponds to no flag.
pub(super) struct UnknownVariable {
    pub message: String,
    /// Whether it is too close to a known name to have another purpose.
    pub is_typo: bool,
}

impl Environment {
    /// Reads this process's environment. Call it before entering a user namespace, in which every
    /// user is root.
    pub fn capture() -> Self {
        let config_home = if nix::unistd::geteuid().is_root() {
            Some("/etc".into())
        } else {
            let read =
                |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
            read("XDG_CONFIG_HOME").or_else(|| Some(read("HOME")?.join(".config")))
        };
        Self::new(std::env::vars_os(), config_home.map(|home| home.join("piecework")))
    }

    pub(super) fn new(
        variables: impl Iterator<Item = (OsString, OsString)>,
        config_dir: Option<PathBuf>,
    ) -> Self {
        let variables = variables
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, value)| {
                name.strip_prefix(VARIABLE_PREFIX).is_some_and(|suffix| !RESERVED.contains(&suffix))
                    && !name.starts_with(INPUT_PREFIX)
                    && !value.is_empty()
                    && !is_service_link(name, value)
            });
        Self { variables: variables.collect(), config_dir }
    }

    /// Returns the variable for a long flag name, unless it is unset or empty.
    pub fn get(&self, key: &str) -> Option<&OsStr> {
        self.variables.get(&to_variable_name(key)).map(OsString::as_os_str)
    }

    /// Returns the variables that correspond to none of `keys`.
    pub(super) fn find_unknown(&self, keys: &[&str]) -> Vec<UnknownVariable> {
        let describe = |name: &String| {
            let key = suggest(&name[VARIABLE_PREFIX.len()..], keys);
            let is_typo = key.is_some_and(|key| {
                // Two edits turn a short word into an unrelated one, such as PORT into ROOT.
                let max_edits = if key.len() > 6 { 2 } else { 1 };
                strsim::osa_distance(&name.to_uppercase(), &to_variable_name(key)) <= max_edits
            });
            let hint = key.map_or_else(
                || "--help lists the variables".into(),
                |key| format!("did you mean {}?", to_variable_name(key)),
            );
            UnknownVariable { message: format!("unknown variable {name}; {hint}"), is_typo }
        };
        let is_unknown = |name: &&String| keys.iter().all(|key| to_variable_name(key) != **name);
        self.variables.keys().filter(is_unknown).map(describe).collect()
    }
}

/// Returns whether Kubernetes sets this variable for a Service named `piecework` or `piecework-*`.
/// Only the value tells `PIECEWORK_PORT=tcp://10.96.0.9:6443` from the agent's `--port`.
fn is_service_link(name: &str, value: &OsStr) -> bool {
    let words: Vec<_> = name.split('_').collect();
    let value = value.to_string_lossy();
    let is_url = matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)));
    (name.ends_with("_PORT") && is_url)
        || words.windows(2).any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]))
        || words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]))
}
