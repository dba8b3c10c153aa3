//! Keeps the device inventory up to date, and reports each unusable spec once.

use std::{convert::Infallible, path::PathBuf};

use piecework_cdi::Inventory;
use piecework_client::recorder::EventType;
use tokio::time::timeout;

use crate::{
    context::{Context, events},
    devices::discovery::SpecSnapshot,
    host::disk,
    limits::{CDI_RELOAD_PERIOD, RUNTIME_RESPONSE_TIMEOUT},
};

/// Polls the spec directories, which may not exist until a driver is loaded.
#[derive(Default)]
pub struct DeviceMonitor {
    directories: Vec<PathBuf>,
    /// The specs behind the current inventory, or `None` if the last reload must be repeated.
    applied: Option<SpecSnapshot>,
    reported: Vec<String>,
}

impl DeviceMonitor {
    /// Loads the specs for the first time.
    pub async fn start(context: &Context, directories: Vec<PathBuf>) -> Self {
        let mut monitor = Self { directories, ..Self::default() };
        monitor.reload(context).await;
        monitor
    }

    /// Reloads the specs periodically.
    pub async fn run(mut self, context: &Context) -> Infallible {
        if self.directories.is_empty() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(CDI_RELOAD_PERIOD).await;
            self.reload(context).await;
        }
    }

    async fn reload(&mut self, context: &Context) {
        let directories = self.directories.clone();
        let read = disk::run_blocking(move || SpecSnapshot::read(&directories));
        let Ok(snapshot) = read.await else { return };
        if self.applied.as_ref() == Some(&snapshot) {
            return;
        }
        let unsupported = if snapshot.has_files() { check_runtime(context).await } else { None };
        let (inventory, mut errors) = match &unsupported {
            Some(reason) => {
                (Inventory::default(), vec![format!("skipped all CDI specs: {reason}")])
            }
            None => snapshot.parse(),
        };
        let result = context.devices.set_inventory(inventory).await;
        self.applied = (unsupported.is_none() && result.is_ok()).then_some(snapshot);
        errors.extend(result.err().map(|error| format!("failed to record CDI kinds: {error}")));
        for error in errors.iter().filter(|error| !self.reported.contains(error)) {
            tracing::error!("{error}");
            events::publish_node(context, EventType::Warning, "CDISpecSkipped", error.clone());
        }
        self.reported = errors;
    }
}

/// Returns why the runtime cannot give devices to containers.
async fn check_runtime(context: &Context) -> Option<String> {
    timeout(RUNTIME_RESPONSE_TIMEOUT, context.runtime.cdi_unsupported_reason())
        .await
        .unwrap_or_else(|_| Some("the container runtime does not respond".into()))
}
