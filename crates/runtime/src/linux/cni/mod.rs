//! Pods in a network that CNI plugins make (Container Network Interface 0.3 to 1.0), instead of the machine's own bridge.
//!
//! In: an administrator's configurations and plugins, a network namespace. Out: the address that the plugins gave.
//! Never: forgets what it asked for: plugins keep addresses on disk, so the configuration is there, durable, before the first of them runs,
//! and until the last has taken back what it gave.

mod configuration;
mod plugin;

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::{
    configuration::Configuration,
    plugin::{Command, Invocation},
};
use super::{
    containers::names,
    state::{directories::Directories, records},
};
use crate::{Error, SandboxSpec, error::Context as _};

/// Where an administrator has put configurations and plugins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Places {
    /// The first configuration in it, by name, holds for new Pods.
    pub configurations: PathBuf,
    /// Searched in this order.
    pub plugins: Vec<PathBuf>,
}

/// What the plugins were told of one Pod.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Attachment {
    configuration: Configuration,
    plugins: Vec<PathBuf>,
    pod: Pod,
    /// What the last plugin said, once all have succeeded.
    result: Option<Value>,
}

/// How plugins know a Pod.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Pod {
    id: String,
    namespace: String,
    name: String,
}

/// Has the plugins set up the network namespace behind `network`, a file. Blocks.
pub fn add(places: &Places, directories: &Directories, spec: &SandboxSpec, network: &Path) -> Result<Ipv4Addr, Error> {
    let configuration = configuration::first(&places.configurations)?;
    let pod = Pod { id: spec.id.clone(), namespace: spec.namespace.clone(), name: spec.name.clone() };
    let mut attachment = Attachment { configuration, plugins: places.plugins.clone(), pod, result: None };
    let record = directories.cni(&spec.id);
    let write = |attachment: &Attachment| records::write(&record, attachment, true).context(|| format!("write {}", record.display()));
    fs::create_dir_all(directories.all_cni()).context(|| "make a directory for what CNI plugins are told".into())?;
    write(&attachment)?;
    let mut result = None;
    for plugin in &attachment.configuration.plugins {
        result = attachment.invocation(network).run(Command::Add, plugin, result.as_ref())?;
    }
    let address = result.as_ref().and_then(plugin::address).ok_or_else(|| {
        Error::Failed(format!("the CNI plugins of network {:?} gave the Pod no IPv4 address", attachment.configuration.name))
    })?;
    attachment.result = result;
    write(&attachment)?;
    Ok(address)
}

/// Gives back what the plugins gave this sandbox, if any did. Idempotent, as plugins have to be. Blocks.
pub fn delete(directories: &Directories, id: &str, network: &Path) -> Result<(), Error> {
    let record = directories.cni(id);
    let attachment: Option<Attachment> = records::read(&record).context(|| format!("read {}", record.display()))?;
    let Some(attachment) = attachment else { return Ok(()) };
    let invocation = attachment.invocation(network);
    for plugin in attachment.configuration.plugins.iter().rev() {
        // One that was never there has given nothing. To wait for it would keep the Pod also after its name was put right.
        if attachment.result.is_none() && invocation.find(plugin).is_err() {
            continue;
        }
        invocation.run(Command::Delete, plugin, attachment.result.as_ref())?;
    }
    match fs::remove_file(&record) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(|| format!("delete {}", record.display())),
        _ => Ok(()),
    }
}

/// Gives back what sandboxes had that are gone, as after a reboot.
pub fn recover(directories: &Directories, kept: impl Fn(&str) -> bool) -> Result<(), Error> {
    for file in names(&directories.all_cni())? {
        let Some(id) = file.strip_suffix(".json").filter(|id| !kept(id)) else { continue };
        if let Err(error) = delete(directories, id, Path::new("")) {
            tracing::warn!(sandbox = id, %error, "what CNI plugins gave a Pod is not given back until the next start");
        }
    }
    Ok(())
}

impl Attachment {
    fn invocation<'a>(&'a self, network: &'a Path) -> Invocation<'a> {
        Invocation { configuration: &self.configuration, plugins: &self.plugins, pod: &self.pod, network }
    }
}
