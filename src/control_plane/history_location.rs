//! Connects to a history in PostgreSQL, and keeps all servers of a cluster on one history.

use std::{path::Path, sync::Arc};

use anyhow::{Context, bail, ensure};
use piecework_apiserver::HistoryClaim;
use piecework_content::Bucket;
use piecework_history::{Archive, Cursor, Retention, SharedStorage};
use piecework_store::Store;
use tokio::{
    runtime::Handle,
    task::{JoinHandle, spawn_blocking},
};

use super::history::HistoryConfig;
use crate::{data_dir, host::default_node_name};

/// Where large outputs wait in a data directory until they are in the bucket.
const SPOOL_DIRECTORY: &str = "history-uploads";

/// The URLs of a history that several servers can use.
#[derive(Clone)]
pub struct SharedHistory {
    pub database: String,
    pub bucket: String,
}

impl std::fmt::Debug for SharedHistory {
    /// Omits the database, whose URL has not been checked for a password yet.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SharedHistory").field(&self.bucket).finish()
    }
}

impl SharedHistory {
    /// Connects with the password in `PGPASSWORD`. Call the result only from blocking threads.
    ///
    /// # Errors
    ///
    /// Fails if the database or the bucket cannot be used, or they do not belong together.
    pub async fn connect(&self, data_dir: &Path) -> anyhow::Result<Archive> {
        let bucket = Bucket::open(&self.bucket).context("--content-store")?;
        let url = self.database.clone();
        let spool = data_dir.join(SPOOL_DIRECTORY);
        let connect = move || {
            let password = std::env::var("PGPASSWORD").ok();
            let storage =
                SharedStorage::new(&url, password.as_deref(), bucket, spool, Handle::current())?;
            Archive::connect(storage)
        };
        spawn_blocking(connect).await?.context("cannot use --history-database")
    }
}

/// Fails unless `archive` is the one in the cluster's `claim`. `None` stands for SQLite.
///
/// # Errors
///
/// Also fails if the archive cannot be read.
pub async fn check_claim(
    claim: Option<&HistoryClaim>,
    archive: Option<&Archive>,
) -> anyhow::Result<()> {
    let Some(HistoryClaim::Database { archive: expected }) = claim else { return Ok(()) };
    let Some(archive) = archive else {
        bail!("the cluster keeps its history in PostgreSQL; set its --history-database");
    };
    let found = read_end(archive).await?.archive;
    ensure!(
        found == *expected,
        "--history-database has the history {found}, but the cluster uses {expected}; set the \
         database of the other servers"
    );
    Ok(())
}

async fn read_end(archive: &Archive) -> anyhow::Result<Cursor> {
    let archive = archive.clone();
    Ok(spawn_blocking(move || archive.read_end()).await??)
}

/// Opens the history of a server on etcd, and claims it for the cluster. With SQLite, the returned
/// task ends if a server with a copy of the data directory has taken over.
///
/// # Errors
///
/// Fails if the cluster has another history.
pub(super) async fn claim(
    config: &HistoryConfig,
    store: &Arc<dyn Store>,
    data_dir: &Path,
) -> anyhow::Result<(Archive, Option<JoinHandle<()>>)> {
    let id = data_dir::load_or_create_id(data_dir)?;
    let Some(shared) = &config.shared else {
        let server = format!("process {} on {}", std::process::id(), default_node_name());
        let own = HistoryClaim::Directory { id: id.clone(), server };
        claim_directory(&**store, &own, &id).await?;
        let store = store.clone();
        let takeover = tokio::spawn(async move { own.wait_until_replaced(&*store).await });
        return Ok((config.open_archive(), Some(takeover)));
    };
    let archive = shared.connect(data_dir).await?;
    claim_database(&**store, &archive, &id, &config.directory).await?;
    let limits = Retention {
        ends_with_job: config.ends_with_job,
        ..config.limits.apply(archive.retention())
    };
    Ok((spawn_blocking(move || archive.with_limits(limits)).await??, None))
}

/// Fails if the history is in another data directory, even if its server has stopped. A server
/// without those records would lack their results, and remove their files as garbage.
fn check_directory(claim: Option<&HistoryClaim>, own_id: &str) -> anyhow::Result<()> {
    let Some(HistoryClaim::Directory { id, server }) = claim else { return Ok(()) };
    ensure!(
        id == own_id,
        "the cluster's history is in the data directory of another server ({server}); stop it, \
         run `piecework store copy-history` there, and start all servers, that one first, with \
         the same --history-database and --content-store. If that directory is lost, write {id} \
         to the file `instance` in this one to continue without its results"
    );
    Ok(())
}

async fn claim_directory(
    store: &dyn Store,
    own: &HistoryClaim,
    own_id: &str,
) -> anyhow::Result<()> {
    loop {
        let (claim, revision) = HistoryClaim::read(store).await?.unzip();
        check_claim(claim.as_ref(), None).await?;
        check_directory(claim.as_ref(), own_id)?;
        if own.write(store, revision).await? {
            return Ok(());
        }
    }
}

async fn claim_database(
    store: &dyn Store,
    archive: &Archive,
    own_id: &str,
    directory: &Path,
) -> anyhow::Result<()> {
    let own = HistoryClaim::Database { archive: read_end(archive).await?.archive };
    loop {
        let (claim, revision) = HistoryClaim::read(store).await?.unzip();
        if matches!(claim, Some(HistoryClaim::Database { .. })) {
            return check_claim(claim.as_ref(), Some(archive)).await;
        }
        check_directory(claim.as_ref(), own_id)?;
        check_copied(archive, directory).await?;
        if own.write(store, revision).await? {
            return Ok(());
        }
    }
}

/// Fails if the archive in `directory` has something that the shared `archive` lacks.
async fn check_copied(archive: &Archive, directory: &Path) -> anyhow::Result<()> {
    if !directory.try_exists()? {
        return Ok(());
    }
    let end = read_end(&Archive::open(directory, Retention::default())).await?;
    let archive = archive.clone();
    ensure!(
        end.seq == 0 || spawn_blocking(move || archive.read_source()).await??.includes(&end),
        "{} has history that the database lacks; copy it to an empty database with `piecework \
         store copy-history`, or move it away",
        directory.display()
    );
    Ok(())
}
