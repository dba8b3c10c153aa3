//! Opens the store that the command line names.
//!
//! In: `--store` and the flags of etcd. Out: an open store. Never: a certificate's text in an error.

pub(crate) mod superseded;

use std::{path::Path, sync::Arc};

use anyhow::{Context, bail};
use piecework_store::{EmbeddedOptions, EmbeddedStore, EtcdOptions, EtcdStore, Store, etcd::EtcdTls};

use crate::{
    cli::store::{EtcdFlags, StoreChoice, StoreOptions},
    host::process_identity,
};

/// The history of a store in etcd lies in memory, and may take one in so many parts of `--memory-limit`.
pub const HISTORY_PARTS: usize = 4;

/// Which store a house has.
#[derive(Clone)]
pub enum StorePlan {
    /// In the state directory, of this process alone.
    Embedded,
    /// The same for a process after which nobody opens it.
    Discarded,
    /// Shared with other servers.
    Etcd(EtcdOptions),
}

impl std::fmt::Debug for StorePlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StorePlan::Embedded => f.write_str("Embedded"),
            StorePlan::Discarded => f.write_str("Discarded"),
            StorePlan::Etcd(options) => f.debug_tuple("Etcd").field(&options.endpoints).finish(),
        }
    }
}

impl StorePlan {
    /// For a server that may hold so many bytes. History that fills them would stop creations, and no deletion would help.
    pub fn within(mut self, memory: Option<usize>) -> Self {
        if let (StorePlan::Etcd(options), Some(memory)) = (&mut self, memory) {
            options.history_bytes = options.history_bytes.min(memory / HISTORY_PARTS);
        }
        self
    }

    /// `state`: the directory of an embedded store's own.
    pub async fn open(self, state: &Path) -> anyhow::Result<Arc<dyn Store>> {
        let embedded = |synced| EmbeddedStore::open(&state.join("store"), EmbeddedOptions { synced, ..EmbeddedOptions::default() });
        let store: Arc<dyn Store> = match self {
            StorePlan::Embedded => {
                superseded::refuse(state)?;
                embedded(true)?
            }
            StorePlan::Discarded => embedded(false)?,
            StorePlan::Etcd(options) => EtcdStore::open(options).await?,
        };
        piecework_store::check_whole(&*store).await?;
        Ok(store)
    }
}

impl StoreOptions {
    /// The store that the flags name, with `below` after its prefix in etcd.
    pub fn plan(&self, below: &str) -> anyhow::Result<StorePlan> {
        Ok(match &self.store {
            StoreChoice::Embedded => {
                let given = [
                    ("--etcd-ca", self.etcd.etcd_ca.is_some()),
                    ("--etcd-cert", self.etcd.etcd_cert.is_some()),
                    ("--etcd-prefix", self.etcd.etcd_prefix != piecework_store::etcd::DEFAULT_PREFIX),
                ];
                if let Some((flag, _)) = given.iter().find(|(_, is_given)| *is_given) {
                    bail!("{flag} goes with --store etcd=URL");
                }
                StorePlan::Embedded
            }
            StoreChoice::Etcd(members) => {
                let options = etcd_options(members.clone(), &self.etcd)?;
                StorePlan::Etcd(EtcdOptions { prefix: format!("{}{below}", options.prefix), ..options })
            }
        })
    }
}

/// Reads the certificates that the flags name.
pub fn etcd_options(members: Vec<String>, flags: &EtcdFlags) -> anyhow::Result<EtcdOptions> {
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()));
    let client = match (&flags.etcd_cert, &flags.etcd_key) {
        (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
        _ => None,
    };
    let tls = EtcdTls { ca: flags.etcd_ca.as_deref().map(read).transpose()?, client };
    Ok(EtcdOptions { tls, prefix: flags.etcd_prefix.clone(), ..EtcdOptions::new(members, process_identity()) })
}

/// One that cannot be looked at may.
pub(crate) fn holds_store(directory: &Path) -> bool {
    directory.join("store").join(piecework_store::DATABASE_FILE).try_exists().unwrap_or(true)
}
