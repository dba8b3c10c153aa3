//! `piecework image`: manages the images of the selected server, or of a data directory.
//!
//! Only `import` and `pull` create a missing `--data-dir`.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use piecework_apiserver::HistoryMode;
use piecework_cli::{
    ServerFlags,
    image::{ImageCommand, ImageTarget, describe_scope},
};
use piecework_history::Archive;
use piecework_images::{
    ImageStore,
    server::{NamespaceImages, Progress, SHARED_NAMESPACE},
};

use crate::{
    cli::ImageOptions,
    client::{
        print_note, print_warning,
        selection::{Connection, Selection, select},
    },
    control_plane::history::HistoryConfig,
    data_dir::{
        self,
        ephemeral::{find_enclosing_data_dir, has_live_server},
    },
    personal::launch::Purpose,
};

/// How long to wait for a server's version.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting server waits for [`publish_imports`], which then goes on in the background.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);

/// Sets `local`, `is_remote` and `data_dir`. Leaves no thread behind, so the process can still
/// enter the user namespace that a data directory needs.
///
/// # Errors
///
/// Fails if the user chose a server that cannot store images.
pub fn choose_target(options: &mut ImageOptions) -> anyhow::Result<()> {
    if options.kubeconfig.is_none() && options.context.is_none() && options.namespace.is_none() {
        options.local |= matches!(options.command, ImageCommand::Pull { .. });
        if let Some(directory) = &options.data_dir {
            options.local |= !directory.join("kubeconfig").exists();
        } else {
            options.data_dir = find_enclosing_data_dir();
            options.local |= options.data_dir.is_some();
        }
    }
    if options.local {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(probe_target(options))
}

async fn probe_target(options: &mut ImageOptions) -> anyhow::Result<()> {
    const ADVICE: &str = "for this host's images, use --local";
    let selection = select(&to_server_flags(options)).await;
    let selection = selection.map_err(|error| anyhow!("{error:#}; {ADVICE}"))?;
    // The images of a data directory are available in all namespaces, so `--namespace` needs the
    // server.
    if let Some(path) = selection.data_dir().filter(|_| options.namespace.is_none()) {
        options.local = matches!(selection, Selection::Directory { .. });
        // The default directory is created if it is missing.
        options.data_dir = Some(path.to_owned()).filter(|path| path.exists());
        return Ok(());
    }
    let connection = selection.connect_to_server(Purpose::Use).await?;
    options.is_remote = true;
    check_server(&connection).await.map_err(|error| anyhow!("{error:#}; {ADVICE}"))
}

async fn check_server(connection: &Connection) -> anyhow::Result<()> {
    let url = connection.server.as_ref().map_or("", |server| &server.url);
    let version = tokio::time::timeout(PROBE_TIMEOUT, connection.client.apiserver_version())
        .await
        .with_context(|| format!("{url} does not respond"))?
        .with_context(|| format!("cannot reach {url}"))?;
    ensure!(
        version.git_version.contains("piecework"),
        "{url} is a Kubernetes cluster, which gets its images only from a registry"
    );
    Ok(())
}

fn to_server_flags(options: &ImageOptions) -> ServerFlags {
    ServerFlags {
        kubeconfig: options.kubeconfig.clone(),
        context: options.context.clone(),
        data_dir: options.data_dir.clone(),
    }
}

/// Returns `--data-dir` if it does not exist and the subcommand must not create it.
pub fn find_missing_directory(options: &ImageOptions) -> Option<&Path> {
    options.data_dir.as_deref().filter(|directory| !adds_images(options) && !directory.exists())
}

fn adds_images(options: &ImageOptions) -> bool {
    matches!(options.command, ImageCommand::Import { .. } | ImageCommand::Pull { .. })
}

/// Runs an image subcommand.
///
/// # Errors
///
/// Fails if the data directory is missing or unusable, or if the subcommand fails.
pub async fn execute(options: ImageOptions) -> anyhow::Result<()> {
    if let Some(directory) = find_missing_directory(&options) {
        bail!("data directory {} does not exist", directory.display());
    }
    if options.local && adds_images(&options) {
        crate::doctor::refusal::check_containers()?;
    }
    let mut target = ImageTarget::default();
    if !options.local {
        let selection = select(&to_server_flags(&options)).await?;
        let Connection { client, server, .. } = selection.connect_to_server(Purpose::Use).await?;
        let images = match &options.namespace {
            Some(namespace) => NamespaceImages::new(&client, namespace),
            None => NamespaceImages::choose(&client).await?,
        };
        // For the administrator of a data directory, `choose` returns the shared namespace unless
        // the server refuses to store images, as it does on etcd without a bucket.
        let stores_images = options.is_remote || images.namespace == SHARED_NAMESPACE;
        let url =
            server.map(|server| format!("{} ({})", server.url, server.label)).unwrap_or_default();
        let scope = describe_scope(&images.namespace);
        if !stores_images {
            print_warning(&format!("using only this host's images: {url} has no --content-store"));
        } else if matches!(options.command, ImageCommand::Import { .. }) {
            let hint = if options.is_remote {
                "; for `run` without --attach, import with --local"
            } else {
                ""
            };
            print_note(&format!("Importing into {url} for {scope}{hint}"));
        }
        target.server = stores_images.then_some((client, images));
    }
    if !options.is_remote {
        let directory = data_dir::prepare(options.data_dir)?;
        let store = ImageStore::open(&directory.join("images"))?;
        target.is_pinned = Some(Arc::new(move |digest: &str| may_be_pinned(&directory, digest)));
        target.store = Some(store.with_registries(options.registries.to_config()));
    }
    Ok(piecework_cli::image::run(&target, options.command).await?)
}

/// Returns whether a record has `digest`, or there may be Jobs that the history does not show.
fn may_be_pinned(data_dir: &Path, digest: &str) -> bool {
    let history = HistoryConfig::new(data_dir, HistoryMode::Offline).directory;
    let mut is_pinned = has_live_server(data_dir);
    if is_pinned || !history.exists() {
        return is_pinned;
    }
    let visited = Archive::open(history, Default::default()).visit_documents(None, |_, text| {
        is_pinned = is_pinned || String::from_utf8_lossy(text).contains(digest);
    });
    is_pinned || visited.is_err()
}

/// Gives all nodes the images that were imported into `directory` while its server was stopped.
/// Failures are logged, and retried at the next start.
pub async fn publish_imports(client: kube::Client, directory: PathBuf) {
    if !directory.exists() {
        return;
    }
    let publish = async move {
        let store = ImageStore::open(&directory)?;
        let shared = NamespaceImages::new(&client, SHARED_NAMESPACE);
        let progress: Progress = Arc::new(|_: &str, _, _| {});
        for name in store.list_unpublished()? {
            if let Err(error) = shared.publish(&store, &name, &progress).await {
                tracing::warn!(name, %error, "failed to share an imported image with other nodes");
            }
        }
        Ok::<(), piecework_images::Error>(())
    };
    if let Ok(Ok(Err(error))) = tokio::time::timeout(PUBLISH_TIMEOUT, tokio::spawn(publish)).await {
        tracing::warn!(%error, "failed to list the imported images");
    }
}
