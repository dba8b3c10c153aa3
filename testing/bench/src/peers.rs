//! Runs the scripts in `testing/bench/baselines`, which measure other batch systems.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use piecework_fixture::repository;

/// Returns the path of the script for a system.
pub fn find_script(name: &str) -> PathBuf {
    repository().join("testing/bench/baselines").join(name)
}

/// Builds a command that runs `program` in a new network namespace, because some systems listen on
/// all addresses.
pub fn build_isolated_command(program: &Path) -> Command {
    // Name resolution needs an address other than 127.0.0.1.
    let setup = "ip link set lo up && ip address add 192.0.2.1/32 dev lo && exec \"$0\" \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", setup]).arg(program);
    command
}
