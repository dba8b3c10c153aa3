//! Commands that run containers or keep their images, for people who are not root.
//!
//! In: the command line, before any thread exists. Out: a process that is root in a user namespace of its own, with a data directory that
//! it names.
//! Never: a change for root, or for commands that need neither.

use piecework_runtime::rootless::{self, Stay};

use crate::{
    arguments::Command,
    bench::{BenchOptions, Measurement},
    data_directory,
    node_options::RuntimeChoice,
};

/// `None`: nothing to be done.
pub fn enter(command: &mut Command) -> anyhow::Result<Option<Stay>> {
    let own = |runtime: &RuntimeChoice| matches!(runtime, RuntimeChoice::Own);
    let node = match command {
        Command::Server(options) => Some(&options.node),
        Command::Agent(options) => Some(&options.node),
        _ => None,
    };
    if !data_directory::is_root() && node.is_some_and(|node| node.cni_conf_dir.is_some()) {
        anyhow::bail!("--cni-conf-dir needs root");
    }
    let directory = match command {
        Command::Server(options) if !options.no_agent && own(&options.node.runtime) => &mut options.data_dir,
        Command::Agent(options) if own(&options.node.runtime) => &mut options.data_dir,
        Command::Run(options) if !options.attach => &mut options.data_dir,
        Command::Bench(BenchOptions { measurement: Measurement::Containers(options), .. }) => &mut options.data_dir,
        // A mistyped directory is the command's own to tell of.
        Command::Image(options) if options.data_dir.as_ref().is_none_or(|directory| directory.exists()) => &mut options.data_dir,
        _ => return Ok(None),
    };
    if data_directory::is_root() {
        return Ok(None);
    }
    // While it is known who the user is: inside, everybody is root.
    let path = data_directory::prepare(directory.take())?;
    let stay = rootless::enter(&path)?;
    *directory = Some(path);
    Ok(Some(stay))
}
