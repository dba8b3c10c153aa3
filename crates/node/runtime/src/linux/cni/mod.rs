//! Pod networking through CNI plugins (spec 0.3 to 1.0), as an alternative to the built-in bridge.
//!
//! Plugins persist their address allocations. To avoid leaks, each attachment is durably recorded
//! before the first `ADD` and kept until the last `DEL` succeeds.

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
    configuration::NetworkConfigList,
    plugin::{CniCommand, Invocation},
};
use crate::{
    Error, SandboxSpec,
    error::Context as _,
    state::{
        directories::Directories,
        records::{self, list_names},
    },
};

/// The locations of CNI configurations and plugins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniPaths {
    /// The configuration directory. New Pods use its first file by name.
    pub configurations: PathBuf,
    /// Plugin directories in search order.
    pub plugins: Vec<PathBuf>,
}

/// The persistent record of a Pod's network attachment.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Attachment {
    configuration: NetworkConfigList,
    plugins: Vec<PathBuf>,
    pod: PodIdentity,
    /// The last plugin's result, set once all plugins have succeeded.
    result: Option<Value>,
}

/// The Pod identity passed to plugins.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct PodIdentity {
    id: String,
    namespace: String,
    name: String,
}

/// Runs `ADD` for the network namespace at `netns_path` and returns the Pod IP. Blocking.
///
/// # Errors
///
/// Fails if the configuration is invalid, the record cannot be written, a plugin fails or no IPv4
/// address is assigned.
pub fn add(
    paths: &CniPaths,
    directories: &Directories,
    spec: &SandboxSpec,
    netns_path: &Path,
) -> Result<Ipv4Addr, Error> {
    let configuration = configuration::load_first(&paths.configurations)?;
    let pod = PodIdentity {
        id: spec.id.clone(),
        namespace: spec.namespace.clone(),
        name: spec.name.clone(),
    };
    let mut attachment =
        Attachment { configuration, plugins: paths.plugins.clone(), pod, result: None };
    let record = directories.cni(&spec.id);
    let write = |attachment: &Attachment| {
        records::write(&record, attachment, true).context(|| format!("write {}", record.display()))
    };
    fs::create_dir_all(directories.cni_records())
        .context(|| "create the CNI state directory".into())?;
    write(&attachment)?;
    let mut result = None;
    for plugin in &attachment.configuration.plugins {
        result = attachment.build_invocation(netns_path).run(
            CniCommand::Add,
            plugin,
            result.as_ref(),
        )?;
    }
    let address = result.as_ref().and_then(plugin::parse_address).ok_or_else(|| {
        Error::Failed(format!(
            "the CNI plugins of network {:?} assigned no IPv4 address",
            attachment.configuration.name
        ))
    })?;
    attachment.result = result;
    write(&attachment)?;
    Ok(address)
}

/// Runs `DEL` for the sandbox if it has an attachment. Idempotent and blocking.
pub fn delete(directories: &Directories, id: &str, netns_path: &Path) -> Result<(), Error> {
    let record = directories.cni(id);
    let attachment: Option<Attachment> =
        records::read(&record).context(|| format!("read {}", record.display()))?;
    let Some(attachment) = attachment else { return Ok(()) };
    let invocation = attachment.build_invocation(netns_path);
    for plugin in attachment.configuration.plugins.iter().rev() {
        // A missing plugin allocated nothing. Failing here would block the Pod's removal even after
        // the configuration is fixed.
        if attachment.result.is_none() && invocation.find_binary(plugin).is_err() {
            continue;
        }
        invocation.run(CniCommand::Delete, plugin, attachment.result.as_ref())?;
    }
    match fs::remove_file(&record) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(|| format!("delete {}", record.display()))
        }
        _ => Ok(()),
    }
}

/// Deletes the attachments of sandboxes that no longer exist, for example after a reboot.
///
/// # Errors
///
/// Fails if the records cannot be listed. Plugin failures are only logged.
pub fn recover(directories: &Directories, is_live: impl Fn(&str) -> bool) -> Result<(), Error> {
    for file in list_names(&directories.cni_records())? {
        let Some(id) = file.strip_suffix(".json").filter(|id| !is_live(id)) else { continue };
        if let Err(error) = delete(directories, id, Path::new("")) {
            tracing::warn!(
                sandbox = id,
                %error,
                "failed to release the Pod's CNI resources; will retry at the next start"
            );
        }
    }
    Ok(())
}

impl Attachment {
    fn build_invocation<'a>(&'a self, netns_path: &'a Path) -> Invocation<'a> {
        Invocation {
            configuration: &self.configuration,
            plugins: &self.plugins,
            pod: &self.pod,
            netns_path,
        }
    }
}
