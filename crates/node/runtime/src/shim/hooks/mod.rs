//! OCI hooks in the built-in runtime (ADR 0048).
//!
//! A hook inherits the namespaces and privileges of its caller. The shim runs the stages that
//! belong on the host, and the init process runs `createContainer` and `startContainer`. The agent
//! runs `poststop` if the shim has died.

mod command;
mod config;

use std::{
    fs::{DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_fs::{Durability, remove_tree, write_atomic};
use serde_json::json;

use crate::{
    Error, Hook, HookStage,
    error::Context as _,
    shim::rootfs::device_nodes::ResolvedNode,
    state::{overlay, records::StartIntent},
};

const OCI_VERSION: &str = "1.0.2";
/// The bundle in the container's directory. It exists until the `poststop` hooks have run.
const BUNDLE: &str = "bundle";
const CONFIG: &str = "config.json";

/// The hooks of one container.
pub struct ContainerHooks<'a> {
    intent: &'a StartIntent,
    bundle: PathBuf,
}

impl<'a> ContainerHooks<'a> {
    /// Returns the hooks of the container whose records are in `directory`, if it has any.
    pub fn find(directory: &Path, intent: &'a StartIntent) -> Option<Self> {
        (!intent.spec.devices.hooks.is_empty())
            .then(|| ContainerHooks { intent, bundle: directory.join(BUNDLE) })
    }

    /// Returns where hooks find the container's root filesystem.
    pub fn root_path(&self) -> PathBuf {
        self.intent.root.join(overlay::MOUNTED)
    }

    /// Returns whether any hook runs in the host's namespaces.
    pub fn has_host_stage(&self) -> bool {
        self.intent.spec.devices.hooks.iter().any(|hook| {
            !matches!(hook.stage, HookStage::CreateContainer | HookStage::StartContainer)
        })
    }

    /// Writes the bundle. Only its owner can read it, because the environment may hold secrets.
    pub fn write_bundle(&self, nodes: &[ResolvedNode]) -> Result<(), Error> {
        let step = || format!("write the OCI bundle {}", self.bundle.display());
        DirBuilder::new().mode(0o700).create(&self.bundle).context(step)?;
        let config = config::build(self.intent, &self.root_path(), nodes).to_string();
        write_atomic(&self.bundle.join(CONFIG), config.as_bytes(), 0o600, Durability::Unsynced)
            .context(step)
    }

    /// Runs the hooks of `stage`. `pid` is the init process in the caller's PID namespace.
    ///
    /// # Errors
    ///
    /// Stops at the first hook that fails. The error includes the end of its stderr.
    pub fn run(&self, stage: HookStage, pid: i32) -> Result<(), Error> {
        self.select(stage).try_for_each(|hook| self.run_hook(hook, Some(pid)))
    }

    /// Runs all `poststop` hooks, unless that has been done, and deletes the bundle. Returns the
    /// failures, which do not change the container's result. Blocking.
    pub fn run_poststop(&self) -> Vec<Error> {
        let step = || format!("clean up the OCI bundle {}", self.bundle.display());
        // Several tasks of the agent can find the same orphaned container.
        let _lock = match File::open(&self.bundle).and_then(|file| file.lock().map(|()| file)) {
            Ok(lock) if self.bundle.join(CONFIG).exists() => lock,
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                return vec![Error::Io { context: step(), source }];
            }
            _ => return Vec::new(),
        };
        let results = self.select(HookStage::Poststop).map(|hook| self.run_hook(hook, None));
        let mut errors: Vec<Error> = results.filter_map(Result::err).collect();
        errors.extend(remove_tree(&self.bundle).context(step).err());
        errors
    }

    fn select(&self, stage: HookStage) -> impl Iterator<Item = &Hook> {
        self.intent.spec.devices.hooks.iter().filter(move |hook| hook.stage == stage)
    }

    fn run_hook(&self, hook: &Hook, pid: Option<i32>) -> Result<(), Error> {
        let status = match hook.stage {
            HookStage::Prestart | HookStage::CreateRuntime | HookStage::CreateContainer => {
                "creating"
            }
            HookStage::StartContainer => "created",
            HookStage::Poststart => "running",
            HookStage::Poststop => "stopped",
        };
        let mut state = json!({
            "ociVersion": OCI_VERSION,
            "id": self.intent.spec.id,
            "status": status,
            "bundle": self.bundle.to_string_lossy(),
        });
        if let Some(pid) = pid {
            state["pid"] = pid.into();
        }
        // A host program must not resolve relative paths in the untrusted image.
        let directory = (hook.stage != HookStage::StartContainer).then_some(self.bundle.as_path());
        command::run(hook, &state.to_string(), directory)
    }
}

/// Returns how long `hooks` may take in total.
pub fn sum_timeouts(hooks: &[Hook]) -> Duration {
    hooks.iter().map(command::resolve_timeout).sum()
}
