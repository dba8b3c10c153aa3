//! `piecework store copy|backup|restore`: state moved between engines, kept, and brought back.
//!
//! In: places of stores. Out: one line that says what was done. Never: writes over anything that is there; leaves the authority of the
//! certificates behind.

use std::{
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail};
use piecework_apiserver::pki::Pki;
use piecework_client::clock::{Clock, SystemClock};
use piecework_store::{
    EmbeddedOptions, EmbeddedStore, EtcdOptions, EtcdStore, Store, copy,
    embedded::{self, Attachment},
    mark_whole,
};

use crate::{
    cli::store::{BackupOptions, CopyOptions, EtcdFlags, RestoreOptions, StoreCommand, StorePlace},
    control_plane::store::{etcd_options, holds_store, superseded},
    data_dir,
};

/// Files below `DIR/pki/pki` that are the authority; the certificate is written last.
const AUTHORITY: [&str; 3] = ["ca.key", "service-accounts.key", "ca.crt"];

pub async fn execute(command: StoreCommand) -> anyhow::Result<()> {
    match command {
        StoreCommand::Copy(options) => copy_store(options).await,
        StoreCommand::Backup(options) => backup(&options),
        StoreCommand::Restore(options) => restore(options),
    }
}

async fn copy_store(options: CopyOptions) -> anyhow::Result<()> {
    if let StorePlace::Embedded(directory) = &options.from {
        if !holds_store(directory) {
            bail!("{} holds no store", options.from);
        }
        superseded::refuse(directory)?;
    }
    let from = open(&options.from, &options.etcd, None).await.with_context(|| format!("open {}", options.from))?;
    let first = from.revision().await?;
    let to = open(&options.to, &options.etcd, Some(first)).await.with_context(|| format!("open {}", options.to))?;
    let copied = copy(&*from, &*to).await.with_context(|| format!("copy {} to {}", options.from, options.to))?;
    // The authority goes along: out of the files of a single server, or into those of one.
    for place in [&options.from, &options.to] {
        let StorePlace::Embedded(directory) = place else { continue };
        let pki = directory.join("pki");
        if pki.join("pki/ca.crt").try_exists().unwrap_or(true) || !to.list("/pki/", None, 1, None).await?.entries.is_empty() {
            Pki::open_shared(&pki, &*to).await?;
        }
    }
    // Only now: a server would make itself another authority, which no client and no node trusts.
    mark_whole(&*to).await?;
    tell(&format!(
        "copied and verified {} entries of revision {} from {} to {}",
        copied.entries, copied.revision, options.from, options.to
    ));
    Ok(())
}

/// `new_above`: the revision above which a store is made if there is none.
async fn open(place: &StorePlace, flags: &EtcdFlags, new_above: Option<u64>) -> anyhow::Result<Arc<dyn Store>> {
    let (make, first_revision) = (new_above.is_some(), new_above.unwrap_or(0));
    Ok(match place {
        StorePlace::Embedded(directory) => {
            let directory = data_dir::prepare(Some(directory.clone()))?;
            EmbeddedStore::open(&directory.join("store"), EmbeddedOptions { first_revision, ..EmbeddedOptions::default() })?
        }
        StorePlace::Etcd(members) => EtcdStore::open(EtcdOptions { make, first_revision, ..etcd_options(members.clone(), flags)? }).await?,
    })
}

fn directory_of(given: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    match given {
        Some(directory) => Ok(directory),
        None => data_dir::default_path(),
    }
}

fn backup(options: &BackupOptions) -> anyhow::Result<()> {
    let directory = directory_of(options.data_dir.clone())?;
    if !holds_store(&directory) {
        bail!(
            "{} holds no store: name a server's data directory with --data-dir (etcd is backed up with `etcdctl snapshot save`)",
            directory.display()
        );
    }
    superseded::refuse(&directory)?;
    let mut attachments: Vec<Attachment> = Vec::new();
    for name in AUTHORITY {
        let path = authority(&directory).join(name);
        attachments.push((name.to_owned(), std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?));
    }
    embedded::backup(&directory.join("store"), &options.file, &attachments)?;
    tell(&format!("backed up {} to {}", directory.display(), options.file.display()));
    Ok(())
}

fn restore(options: RestoreOptions) -> anyhow::Result<()> {
    let directory = data_dir::prepare(Some(directory_of(options.data_dir)?))?;
    let target = authority(&directory);
    // No store takes a million writes a second, so one that was restored earlier has not come so far.
    let least = SystemClock.now().as_microsecond().max(0).cast_unsigned();
    let revision = embedded::restore(&options.file, &directory.join("store"), least, |attachments| {
        put_authority(&target, attachments).map_err(|error| piecework_store::Error::Backend(format!("{error:#}")))
    })?;
    tell(&format!(
        "restored {} from {}: it goes on at revision {revision}; end the old server's containers before you start it",
        directory.display(),
        options.file.display()
    ));
    Ok(())
}

/// The same authority may be there already, of a restoration that was interrupted.
fn put_authority(target: &Path, attachments: &[Attachment]) -> anyhow::Result<()> {
    let attached = |name: &str| attachments.iter().find(|(attached, _)| attached == name).map(|(_, content)| content);
    let there = piecework_fs::private::read(&target.join("ca.crt")).with_context(|| format!("read {}", target.display()))?;
    if there.is_some_and(|there| Some(&there) != attached("ca.crt")) {
        bail!("{} exists: restore into a new data directory, or move it away first", target.display());
    }
    piecework_fs::private::make_directory(target).with_context(|| format!("make {}", target.display()))?;
    for name in AUTHORITY {
        let (path, Some(content)) = (target.join(name), attached(name)) else { continue };
        piecework_fs::private::write(&path, content).with_context(|| format!("write {}", path.display()))?;
    }
    std::fs::File::open(target).and_then(|directory| directory.sync_all()).with_context(|| format!("sync {}", target.display()))
}

/// What was done. It is done also when this cannot be written.
fn tell(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn authority(directory: &Path) -> PathBuf {
    directory.join("pki").join("pki")
}
