//! `piecework store`: copies, backs up and restores a server's data.
//!
//! Every operation includes the CA, and none overwrites existing data.

use std::{
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail};
use piecework_apiserver::{HistoryClaim, pki::Pki};
use piecework_client::clock::{Clock, SystemClock};
use piecework_explain::text::quote;
use piecework_history::{Archive, CLAIM_DIRECTORIES, RestoreOutcome, Retention};
use piecework_store::{
    EmbeddedOptions, EmbeddedStore, EtcdOptions, EtcdStore, Store, copy, copy_snapshot,
    embedded::{self, Attachment},
    mark_complete,
};
use tokio::task::spawn_blocking;

use crate::{
    cli::store::{
        BackupOptions, CopyHistoryOptions, CopyOptions, EtcdFlags, RestoreOptions, StoreChoice,
        StoreCommand, StoreLocation,
    },
    client::print_warning,
    control_plane::{
        content, history,
        history_location::{SharedHistory, check_claim},
        store::{build_etcd_options, has_embedded_store, superseded},
    },
    data_dir,
    host::default_node_name,
};

/// The CA files in `DIR/pki/pki`. The certificate is written last.
const CA_FILES: [&str; 3] = ["ca.key", "service-accounts.key", "ca.crt"];

/// Runs a store subcommand.
///
/// # Errors
///
/// Fails if the source is missing or invalid, the destination already has data, or reading or
/// writing fails.
pub async fn execute(command: StoreCommand) -> anyhow::Result<()> {
    match command {
        StoreCommand::Copy(options) => copy_store(options).await,
        StoreCommand::CopyHistory(options) => copy_history(options).await,
        StoreCommand::Backup(options) => backup(options).await,
        StoreCommand::Restore(options) => restore(options),
    }
}

/// Returns whether the command handles the files of claims. Without root, containers write them
/// under IDs that only the user namespace has.
pub fn has_claims(command: &StoreCommand) -> bool {
    match command {
        StoreCommand::Backup(options) => resolve_data_dir(options.data_dir.clone())
            .is_ok_and(|path| CLAIM_DIRECTORIES.iter().any(|name| path.join(name).exists())),
        StoreCommand::Restore(options) => piecework_history::has_claims(&options.file),
        _ => false,
    }
}

async fn copy_store(options: CopyOptions) -> anyhow::Result<()> {
    if let StoreLocation::Embedded(directory) = &options.from {
        if !has_embedded_store(directory) {
            bail!("{} does not contain a store", options.from);
        }
        superseded::ensure_not_marked(directory)?;
    }
    let from = open(&options.from, &options.etcd, None)
        .await
        .with_context(|| format!("failed to open {}", options.from))?;
    let source_revision = from.revision().await?;
    let to = open(&options.to, &options.etcd, Some(source_revision))
        .await
        .with_context(|| format!("failed to open {}", options.to))?;
    let copied = copy(&*from, &*to)
        .await
        .with_context(|| format!("failed to copy {} to {}", options.from, options.to))?;
    // Transfer the CA from or to the files of the embedded side.
    for location in [&options.from, &options.to] {
        let StoreLocation::Embedded(directory) = location else { continue };
        let pki = directory.join("pki");
        if pki.join("pki/ca.crt").try_exists().unwrap_or(true)
            || !to.list("/pki/", None, 1, None).await?.entries.is_empty()
        {
            Pki::open_shared(&pki, &*to).await?;
        }
    }
    // The history is not copied. The claim keeps a server without this directory from starting on
    // the copy.
    if let StoreLocation::Embedded(directory) = &options.from
        && directory.join(history::DIRECTORY).is_dir()
    {
        let id = data_dir::load_or_create_id(directory)?;
        let server = format!("{} on {}", directory.display(), default_node_name());
        HistoryClaim::Directory { id, server }.write(&*to, None).await?;
    }
    // Do this last. Without the CA, a server would generate a new one that no client or node
    // trusts.
    mark_complete(&*to).await?;
    print_summary(&format!(
        "copied and verified {} entries of revision {} from {} to {}",
        copied.entries, copied.revision, options.from, options.to
    ));
    Ok(())
}

async fn copy_history(options: CopyHistoryOptions) -> anyhow::Result<()> {
    let data_dir = resolve_data_dir(options.data_dir)?;
    let directory = data_dir.join(history::DIRECTORY);
    if !directory.is_dir() {
        bail!("{} has no history; pass the server's --data-dir", data_dir.display());
    }
    let shared =
        SharedHistory { database: options.history_database, bucket: options.content_store };
    let target = shared.connect(&data_dir).await?;
    let source = Archive::open(&directory, Retention::load(&directory)?);
    let copy = move || {
        // Servers could not tell that these have ended.
        source.interrupt_abandoned_runs(SystemClock.now())?;
        source.copy_to(&target)
    };
    let records = spawn_blocking(copy)
        .await?
        .with_context(|| format!("failed to copy {}", directory.display()))?;
    print_summary(&format!(
        "copied the history and output of {}; start this directory's server first",
        count_jobs(records)
    ));
    Ok(())
}

fn count_jobs(count: u32) -> String {
    format!("{count} Job{}", if count == 1 { "" } else { "s" })
}

/// Opens a store. With `create_above`, a missing store is created above that revision.
async fn open(
    location: &StoreLocation,
    flags: &EtcdFlags,
    create_above: Option<u64>,
) -> anyhow::Result<Arc<dyn Store>> {
    let create_if_missing = create_above.is_some();
    let first_revision = create_above.unwrap_or(0);
    Ok(match location {
        StoreLocation::Embedded(directory) => {
            let directory = data_dir::prepare(Some(directory.clone()))?;
            EmbeddedStore::open(
                &directory.join("store"),
                EmbeddedOptions { first_revision, ..EmbeddedOptions::default() },
            )?
        }
        StoreLocation::Etcd(endpoints) => {
            EtcdStore::open(EtcdOptions {
                create_if_missing,
                convert_layout: false,
                first_revision,
                ..build_etcd_options(endpoints.clone(), flags)?
            })
            .await?
        }
    })
}

fn resolve_data_dir(explicit: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = explicit.map_or_else(data_dir::default_path, Ok)?;
    data_dir::check_contents(&path).map(|()| path)
}

async fn backup(options: BackupOptions) -> anyhow::Result<()> {
    let directory = resolve_data_dir(options.data_dir.clone())?;
    let server = crate::personal::locate(directory.clone());
    if options.data_dir.is_none() && server != directory {
        let [runs, server] = [&directory, &server].map(|path| quote(&path.to_string_lossy()));
        bail!(
            "your data is in two directories; back up each to a file of its own, your local runs \
             with --data-dir {runs} and your personal server with --data-dir {server}"
        );
    }
    let StoreChoice::Etcd(endpoints) = &options.store else {
        if options.history_database.is_some() {
            bail!("--history-database requires --store etcd=URL");
        }
        let own = directory.join(history::DIRECTORY);
        return spawn_blocking(move || write_backup(&directory, &directory, &own, &options.file))
            .await?;
    };
    let source = open(&StoreLocation::Etcd(endpoints.clone()), &options.etcd, None).await?;
    let temporary = tempfile::tempdir_in(std::path::absolute(&options.file)?.with_file_name(""))?;
    let staging = data_dir::prepare(Some(temporary.path().join("data")))?;
    let shared = match (options.history_database, content::find_bucket(&directory)?) {
        (Some(database), Some((bucket, _))) => {
            Some(SharedHistory { database, bucket }.connect(&staging).await?)
        }
        (Some(_), None) => bail!("pass the --data-dir of a server that uses --history-database"),
        (None, _) => None,
    };
    match HistoryClaim::read(&*source).await?.map(|(claim, _)| claim) {
        Some(HistoryClaim::Directory { id, server })
            if shared.is_some()
                || !piecework_fs::is_data_directory(&directory)
                || id != data_dir::load_or_create_id(&directory)? =>
        {
            bail!("the history is in the data directory of {server}; pass that with --data-dir")
        }
        claim => check_claim(claim.as_ref(), shared.as_ref()).await?,
    }

    let location = StoreLocation::Embedded(staging.clone());
    let copy = open(&location, &options.etcd, Some(source.revision().await?)).await?;
    copy_snapshot(&*source, &*copy).await.context("failed to copy etcd")?;
    HistoryClaim::remove(&*copy).await?;
    Pki::open_shared(&staging.join("pki"), &*copy).await?;
    mark_complete(&*copy).await?;
    let write = move || {
        let mut history = directory.join(history::DIRECTORY);
        // The history is copied later, so it has the result of every item that the store counts.
        if let Some(shared) = shared {
            history = staging.join(history::DIRECTORY);
            let target = Archive::open(&history, Retention::default());
            shared.copy_to(&target).context("failed to copy the history")?;
        }
        write_backup(&directory, &staging, &history, &options.file)
    };
    spawn_blocking(write).await?
}

/// Saves the content and claims of the data directory `directory`, the store and CA of the data
/// directory `state`, and the archive in `history`.
fn write_backup(directory: &Path, state: &Path, history: &Path, file: &Path) -> anyhow::Result<()> {
    let content = directory.join(content::DIRECTORY);
    let describe_claims = || format!("saved {}, but without the files of claims", file.display());
    if !has_embedded_store(state) {
        // Only `piecework run` leaves a history without a CA. A server on etcd has both.
        if history.is_dir() && !directory.join("pki").exists() {
            let from = directory.display();
            let to = file.display();
            piecework_history::backup_standalone(history, &content, file)
                .with_context(|| format!("failed to back up {from} to {to}"))?;
            piecework_history::backup_claims(directory, file).with_context(describe_claims)?;
            print_summary(&format!("backed up the history of {from}, which has no store, to {to}"));
            return Ok(());
        }
        bail!(
            "{} does not contain a store; pass a server's data directory with --data-dir, and \
             its --store if that is etcd",
            directory.display()
        );
    }
    superseded::ensure_not_marked(state)?;
    let mut attachments: Vec<Attachment> = Vec::new();
    for name in CA_FILES {
        let path = ca_dir(state).join(name);
        attachments.push((
            name.to_owned(),
            std::fs::read_to_string(&path)
                .with_context(|| format!("failed to read {}", path.display()))?,
        ));
    }
    let mut records = Ok(None);
    let mut bucket = Ok(());
    let mut claims = Ok(());
    // The history is copied later, so it has the result of every item that the store counts.
    embedded::backup(&state.join("store"), file, &attachments, |file| {
        records = piecework_history::backup(history, file);
        bucket = content::backup_bucket(directory, file);
        claims = piecework_history::backup_claims(directory, file);
        piecework_history::backup_content(&content, file).map_err(|error| {
            piecework_store::Error::Backend(format!("back up {}: {error}", content.display()))
        })
    })?;
    let records = records.with_context(|| {
        format!("saved the store and CA to {}, but not the history", file.display())
    })?;
    bucket.with_context(|| {
        format!("saved {}, but without the files and images in the bucket", file.display())
    })?;
    claims.with_context(describe_claims)?;
    let history = match records {
        None => "which has no history".to_owned(),
        Some(count) => format!("with the history and output of {}", count_jobs(count)),
    };
    let from = directory.display();
    let to = file.display();
    print_summary(&format!("backed up {from}, {history}, to {to}"));
    Ok(())
}

fn restore(options: RestoreOptions) -> anyhow::Result<()> {
    let directory = data_dir::prepare(Some(resolve_data_dir(options.data_dir)?))?;
    let restore_content = || {
        piecework_history::restore_content(&options.file, &directory.join(content::DIRECTORY))
            .context("failed to restore the files and images")?;
        piecework_history::restore_claims(&options.file, &directory)
            .context("failed to restore the files of claims")
    };
    if piecework_history::is_standalone_backup(&options.file) {
        let from = options.file.display();
        let to = directory.display();
        // First, because a directory with a history cannot be restored into again.
        restore_content()?;
        let outcome = piecework_history::restore(&options.file, &directory.join("history"))
            .with_context(|| format!("failed to restore {from}"))?;
        if outcome == RestoreOutcome::KeptExisting {
            bail!("{to} already has a history; restore into a new data directory");
        }
        print_summary(&format!("restored the history of {to} from {from}, which has no store"));
        return Ok(());
    }
    let target = ca_dir(&directory);
    // No store commits a million writes per second, so the time in microseconds exceeds the
    // revision of any earlier restore.
    let min_revision = SystemClock.now().as_microsecond().max(0).cast_unsigned();
    let mut history = RestoreOutcome::NotInBackup;
    let revision =
        embedded::restore(&options.file, &directory.join("store"), min_revision, |attachments| {
            restore_ca(&target, attachments)
                .and_then(|()| {
                    history = piecework_history::restore(&options.file, &directory.join("history"))
                        .context("failed to restore the history")?;
                    content::mark_restored(&directory)?;
                    restore_content()
                })
                .map_err(|error| piecework_store::Error::Backend(format!("{error:#}")))
        })?;
    print_summary(&format!(
        "restored {} from {} at revision {revision}; stop the old server's containers before \
         starting the new one",
        directory.display(),
        options.file.display()
    ));
    print_summary(match history {
        RestoreOutcome::Restored => "restored the history and output of Jobs up to the backup",
        RestoreOutcome::KeptExisting => {
            "kept the history that the data directory already has; to get that of the backup, \
             restore into a new directory"
        }
        RestoreOutcome::NotInBackup => {
            print_warning(
                "the backup has no history, so the attempts and output of earlier Jobs are missing; \
                 if you have the old data directory, replace `history` with its copy",
            );
            return Ok(());
        }
    });
    Ok(())
}

/// Writes the CA files. An identical CA left by an interrupted restore is accepted.
fn restore_ca(target: &Path, attachments: &[Attachment]) -> anyhow::Result<()> {
    let attached = |name: &str| {
        attachments.iter().find(|(attached, _)| attached == name).map(|(_, content)| content)
    };
    let existing = piecework_fs::private::read(&target.join("ca.crt"))
        .with_context(|| format!("failed to read {}", target.display()))?;
    if existing.is_some_and(|existing| Some(&existing) != attached("ca.crt")) {
        bail!(
            "{} exists and contains a different CA; move it aside or restore into a new data \
             directory",
            target.display()
        );
    }
    piecework_fs::private::make_directory(target)
        .with_context(|| format!("failed to create {}", target.display()))?;
    for name in CA_FILES {
        let (path, Some(content)) = (target.join(name), attached(name)) else { continue };
        piecework_fs::private::write(&path, content)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }
    std::fs::File::open(target)
        .and_then(|directory| directory.sync_all())
        .with_context(|| format!("failed to sync {}", target.display()))
}

/// Prints the result, ignoring write errors because the operation has already succeeded.
fn print_summary(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn ca_dir(directory: &Path) -> PathBuf {
    directory.join("pki").join("pki")
}
