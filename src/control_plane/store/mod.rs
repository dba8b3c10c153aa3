//! Opens the store selected by `--store` and the etcd flags.

pub(crate) mod superseded;
pub(super) mod volumes;

use std::{path::Path, sync::Arc};

use anyhow::{Context, bail};
use piecework_store::{
    EmbeddedOptions, EmbeddedStore, EtcdOptions, EtcdStore, Store, etcd::EtcdTls,
};

use crate::{
    cli::store::{EtcdFlags, StoreChoice, StoreOptions},
    host::generate_process_identity,
};

/// The etcd backend's in-memory history is capped at `--memory-limit` divided by this.
pub const HISTORY_LIMIT_DIVISOR: usize = 4;

/// The store backend of a control plane.
#[derive(Clone)]
pub enum StoreConfig {
    /// An embedded store in the data directory.
    Embedded,
    /// An embedded store that need not survive a power loss, and so is not synced.
    Temporary,
    /// An etcd store, which other servers may share.
    Etcd(EtcdOptions),
}

impl std::fmt::Debug for StoreConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StoreConfig::Embedded => f.write_str("Embedded"),
            StoreConfig::Temporary => f.write_str("Temporary"),
            StoreConfig::Etcd(options) => f.debug_tuple("Etcd").field(&options.endpoints).finish(),
        }
    }
}

impl StoreConfig {
    /// Caps the history for a memory limit in bytes. If history filled the limit, it would block
    /// creates, and deleting objects would not help.
    pub fn with_memory_limit(mut self, memory: Option<usize>) -> Self {
        if let (StoreConfig::Etcd(options), Some(memory)) = (&mut self, memory) {
            options.history_bytes = options.history_bytes.min(memory / HISTORY_LIMIT_DIVISOR);
        }
        self
    }

    /// Opens the store. An embedded store is located under `state_dir`.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be opened, is an incomplete copy, or was superseded by etcd.
    pub async fn open(self, state_dir: &Path) -> anyhow::Result<Arc<dyn Store>> {
        let open_embedded = |synced| {
            EmbeddedStore::open(
                &state_dir.join("store"),
                EmbeddedOptions { synced, ..EmbeddedOptions::default() },
            )
        };
        let store: Arc<dyn Store> = match self {
            StoreConfig::Embedded => {
                superseded::ensure_not_marked(state_dir)?;
                open_embedded(true)?
            }
            StoreConfig::Temporary => open_embedded(false)?,
            StoreConfig::Etcd(options) => EtcdStore::open(options).await?,
        };
        piecework_store::check_complete(&*store).await?;
        Ok(store)
    }
}

impl StoreOptions {
    /// Converts the flags to a configuration, appending `sub_prefix` to the etcd prefix.
    ///
    /// # Errors
    ///
    /// Fails if etcd flags are set for the embedded store, or if a TLS file cannot be read.
    pub fn to_config(&self, sub_prefix: &str) -> anyhow::Result<StoreConfig> {
        Ok(match &self.store {
            StoreChoice::Embedded => {
                let etcd_flags = [
                    ("--history-database", self.history_database.is_some()),
                    ("--etcd-ca", self.etcd.etcd_ca.is_some()),
                    ("--etcd-cert", self.etcd.etcd_cert.is_some()),
                    (
                        "--etcd-prefix",
                        self.etcd.etcd_prefix != piecework_store::etcd::DEFAULT_PREFIX,
                    ),
                ];
                if let Some((flag, _)) = etcd_flags.iter().find(|(_, is_set)| *is_set) {
                    bail!("{flag} requires --store etcd=URL");
                }
                StoreConfig::Embedded
            }
            StoreChoice::Etcd(endpoints) => {
                let options = build_etcd_options(endpoints.clone(), &self.etcd)?;
                StoreConfig::Etcd(EtcdOptions {
                    prefix: format!("{}{sub_prefix}", options.prefix),
                    ..options
                })
            }
        })
    }
}

/// Builds the etcd options from the flags.
pub fn build_etcd_options(
    endpoints: Vec<String>,
    flags: &EtcdFlags,
) -> anyhow::Result<EtcdOptions> {
    let read = |path: &Path| {
        std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
    };
    let client = match (&flags.etcd_cert, &flags.etcd_key) {
        (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
        _ => None,
    };
    let tls = EtcdTls { ca: flags.etcd_ca.as_deref().map(read).transpose()?, client };
    Ok(EtcdOptions {
        tls,
        prefix: flags.etcd_prefix.clone(),
        ..EtcdOptions::new(endpoints, generate_process_identity())
    })
}

/// Returns whether the data directory has an embedded store. Assumes that it does if the check
/// fails.
pub(crate) fn has_embedded_store(directory: &Path) -> bool {
    directory.join("store").join(piecework_store::DATABASE_FILE).try_exists().unwrap_or(true)
}
