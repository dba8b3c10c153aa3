//! `piecework image`: the verbs of the local image store, on a data directory (a running server sees the change at once).
//!
//! In: a verb and the data directory. Out: the store as the verb leaves it. Never: a new directory where `--data-dir` names none that
//! exists, except for verbs that fill the store.

use anyhow::bail;
use piecework_cli::image::ImageCommand;
use piecework_images::ImageStore;

use crate::{cli::ImageOptions, data_dir};

pub async fn execute(options: ImageOptions) -> anyhow::Result<()> {
    let fills = matches!(options.command, ImageCommand::Import { .. } | ImageCommand::Pull { .. });
    if let Some(directory) = options.data_dir.as_ref().filter(|directory| !fills && !directory.exists()) {
        bail!("there is no data directory {}", directory.display());
    }
    let directory = data_dir::prepare(options.data_dir)?;
    let store = ImageStore::open(&directory.join("images"))?.with_registries(options.registries.to_config());
    Ok(piecework_cli::image::run(&store, options.command).await?)
}
