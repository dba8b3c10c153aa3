//! The `piecework image` commands, which manage the images of a server or a data directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{IsTerminal, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Subcommand;
use piecework_api::quantity::format_size;
use piecework_client::untyped::Reporter;
use piecework_images::{
    ImageStore, Naming, PinCheck,
    server::{NamespaceImages, Progress, SHARED_NAMESPACE},
};

use crate::terminal::Terminal;

/// Manage container images.
#[derive(Debug, Clone, Subcommand)]
pub enum ImageCommand {
    /// Import an OCI layout (directory or tar) or a `docker save` archive.
    #[command(after_help = "Examples:
  docker save sim:1 | piecework image import -
  piecework image import sim.tar.gz
  piecework image import ./oci-layout --name sim:2")]
    Import {
        /// The directory or archive (uncompressed, gzip or zstd) to import, or `-` for standard
        /// input.
        path: PathBuf,
        /// Import the image under this name instead of the names in the archive.
        #[arg(long, alias = "tag", short = 't')]
        name: Option<String>,
        /// The repository to use for unnamed or tag-only images. Tag-only images default to the
        /// file name.
        #[arg(long, value_name = "REPOSITORY", conflicts_with = "name")]
        base_name: Option<String>,
    },
    /// Pull images from a registry into this host's data directory.
    #[command(after_help = "Examples:
  piecework image pull busybox python:3.13-slim
  piecework image pull registry.lan:5000/sim:1 --insecure-registry registry.lan:5000")]
    Pull {
        /// The images to pull.
        #[arg(required = true, value_name = "REFERENCE")]
        references: Vec<String>,
    },
    /// List images.
    #[command(alias = "list")]
    #[command(after_help = "Examples:
  piecework image ls
  piecework image ls --quiet --data-dir /srv/piecework")]
    Ls {
        /// Print only image references.
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove images.
    #[command(alias = "remove")]
    #[command(after_help = "Examples:
  piecework image rm sim:1 sim:2")]
    Rm {
        /// The references or IDs of the images to remove.
        #[arg(required = true, value_name = "REFERENCE|ID")]
        references: Vec<String>,
    },
}

/// A failed image command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The image store reported an error.
    #[error(transparent)]
    Store(#[from] piecework_images::Error),
    /// The namespace has no such tag.
    #[error("no image {reference} was imported for {scope}; see `piecework image ls`")]
    NotOnServer {
        /// The name or ID that the user gave.
        reference: String,
        /// See [`describe_scope`].
        scope: String,
    },
    /// `pull` was given a server or a namespace.
    #[error("`image pull` works only on this host; the nodes of a server pull what they need")]
    PullIntoServer,
    /// The output could not be written.
    #[error(transparent)]
    Output(#[from] std::io::Error),
}

/// Where a command acts. A data directory whose server is running has a store and a server.
#[derive(Default)]
pub struct ImageTarget {
    /// The store of a data directory on this host.
    pub store: Option<ImageStore>,
    /// Tells which images of `store` its Jobs need.
    pub is_pinned: Option<PinCheck>,
    /// A server, and the namespace on it that the command changes.
    pub server: Option<(kube::Client, NamespaceImages)>,
}

/// Runs an image command and prints its result to stdout.
///
/// # Errors
/// Fails if the store or the server fails, or stdout cannot be written.
pub async fn run(target: &ImageTarget, command: ImageCommand) -> Result<(), Error> {
    run_to(target, command, &mut std::io::stdout()).await
}

async fn run_to(
    target: &ImageTarget,
    command: ImageCommand,
    out: &mut dyn Write,
) -> Result<(), Error> {
    match command {
        ImageCommand::Import { path, name, base_name } => {
            let naming = name
                .map(Naming::Reference)
                .or(base_name.map(Naming::BaseName))
                .unwrap_or(Naming::FromArchive);
            for reference in import(target, &path, naming).await? {
                writeln!(out, "{reference} imported")?;
            }
        }
        ImageCommand::Pull { references } => {
            let store = target.store.as_ref().ok_or(Error::PullIntoServer)?;
            for reference in references {
                let image = store.pull(&reference).await?;
                writeln!(out, "{reference} pulled ({})", format_short_id(&image.id))?;
            }
        }
        ImageCommand::Ls { quiet: true } => {
            for reference in list(target, false).await?.keys() {
                writeln!(out, "{reference}")?;
            }
        }
        ImageCommand::Ls { quiet: false } => {
            let mut rows = Vec::new();
            for (reference, ListedImage { details, scope }) in list(target, true).await? {
                let details = details.map(|(id, size)| (format_short_id(&id), format_size(size)));
                let (id, size) = details.unwrap_or_else(|| ("-".into(), "-".into()));
                rows.push(vec![
                    ("REFERENCE", reference),
                    ("IMAGE ID", id),
                    ("SIZE", size),
                    ("AVAILABLE TO", scope),
                ]);
            }
            let terminal = Terminal::standard();
            if rows.is_empty() {
                terminal.report("No images are stored.");
            }
            out.write_all(terminal.layout.format_table(&rows).as_bytes())?;
        }
        ImageCommand::Rm { references } => {
            for reference in references {
                remove(target, &reference).await?;
                writeln!(out, "{reference} removed")?;
            }
        }
    }
    Ok(())
}

async fn import(
    target: &ImageTarget,
    path: &Path,
    naming: Naming,
) -> Result<BTreeSet<String>, Error> {
    let progress: Progress = Arc::new(print_progress);
    let mut names = BTreeSet::new();
    if let Some(store) = &target.store {
        let images = store.import_as(path, naming).await?;
        names.extend(images.into_iter().flat_map(|image| image.references));
        if let Some((_, server)) = &target.server {
            for name in &names {
                server.publish(store, name, &progress).await?;
            }
        }
    } else if let Some((_, server)) = &target.server {
        names.extend(server.import(path, naming, &progress).await?);
    }
    Ok(names)
}

fn print_progress(name: &str, sent: u64, total: u64) {
    let mut stderr = std::io::stderr();
    let [done, size] = [sent, total].map(format_size);
    let _ = match (sent, stderr.is_terminal()) {
        (0, _) => writeln!(stderr, "{name}: sending {size} that the server does not have"),
        (_, true) if sent < total => write!(stderr, "\x1b[K{done} of {size}\r"),
        (_, true) => write!(stderr, "\x1b[K"),
        (_, false) => Ok(()),
    };
}

struct ListedImage {
    /// The ID and the size in bytes, if the user can read them.
    details: Option<(String, u64)>,
    scope: String,
}

/// Returns the image that a Pod would get for each name.
async fn list(
    target: &ImageTarget,
    needs_details: bool,
) -> Result<BTreeMap<String, ListedImage>, Error> {
    let mut rows = BTreeMap::new();
    if let Some(store) = &target.store {
        for image in store.list().await? {
            for name in image.references {
                let details = Some((image.id.clone(), image.size_bytes));
                rows.insert(name, ListedImage { details, scope: "this host".into() });
            }
        }
    }
    if let Some((client, server)) = &target.server {
        let mut tags = NamespaceImages::new(client, SHARED_NAMESPACE).list().await?;
        tags.extend(server.list().await?);
        for (name, image) in tags {
            let details = if needs_details { image.inspect(client).await.ok() } else { None };
            rows.insert(name, ListedImage { details, scope: describe_scope(&image.namespace) });
        }
    }
    Ok(rows)
}

/// Names the Pods that can use the images of `namespace`.
pub fn describe_scope(namespace: &str) -> String {
    match namespace {
        SHARED_NAMESPACE => "all namespaces".into(),
        _ => format!("namespace {namespace}"),
    }
}

async fn remove(target: &ImageTarget, reference: &str) -> Result<(), Error> {
    let mut is_removed = false;
    if let Some((client, server)) = &target.server {
        is_removed = server.remove(reference).await?;
        let digits = reference.trim_start_matches("sha256:");
        if !is_removed && digits.len() >= 12 && digits.chars().all(|c| c.is_ascii_hexdigit()) {
            let prefix = format!("sha256:{digits}");
            for (name, image) in server.list().await? {
                match image.inspect(client).await {
                    Ok((id, _)) if id.starts_with(&prefix) => {
                        is_removed |= server.remove(&name).await?
                    }
                    Err(piecework_images::Error::Server(error)) if error.is_transient() => {
                        return Err(Error::Store(error.into()));
                    }
                    _ => {}
                }
            }
        }
        if !is_removed && target.store.is_none() {
            let scope = describe_scope(&server.namespace);
            return Err(Error::NotOnServer { reference: reference.to_owned(), scope });
        }
    }
    let Some(store) = &target.store else { return Ok(()) };
    let is_pinned = target.is_pinned.clone().unwrap_or_else(|| Arc::new(|_: &str| false));
    let removal = match store.remove_unpinned(reference, is_pinned).await {
        Err(piecework_images::Error::NotFound(_)) if is_removed => return Ok(()),
        result => result?,
    };
    let terminal = Terminal::standard();
    for name in removal.kept {
        terminal.report(&format!(
            "A Job or its rerun may need this version, so it stays until the disk fills up; to \
             delete it now: piecework image rm {name}"
        ));
    }
    if removal.was_published && target.server.is_none() {
        terminal.warn(&format!(
            "this directory's server keeps its copy of {reference}; to remove that, repeat the \
             command while the server runs, without --local"
        ));
    }
    Ok(())
}

fn format_short_id(id: &str) -> String {
    // Another user may have written the manifest, and this goes to a terminal.
    id.rsplit(':').next().unwrap_or(id).chars().filter(char::is_ascii_hexdigit).take(12).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn handles_empty_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = Some(ImageStore::open(directory.path()).unwrap());
        let target = ImageTarget { store, ..ImageTarget::default() };
        let mut out = Vec::new();
        run_to(&target, ImageCommand::Ls { quiet: false }, &mut out).await.unwrap();
        assert!(out.is_empty());
        let error =
            run_to(&target, ImageCommand::Rm { references: vec!["perl".into()] }, &mut Vec::new())
                .await
                .unwrap_err();
        assert_eq!(error.to_string(), "no image perl in the local store");
    }
}
