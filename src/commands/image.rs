//! `piecework image`: manages the images in a data directory. A running server sees changes
//! immediately.
//!
//! Only `import` and `pull` create a missing `--data-dir`.

use std::path::Path;

use anyhow::bail;
use piecework_cli::image::ImageCommand;
use piecework_images::ImageStore;

use crate::{cli::ImageOptions, data_dir};

/// Returns `--data-dir` if it does not exist and the subcommand must not create it.
pub fn find_missing_directory(options: &ImageOptions) -> Option<&Path> {
    let adds_images =
        matches!(options.command, ImageCommand::Import { .. } | ImageCommand::Pull { .. });
    options.data_dir.as_deref().filter(|directory| !adds_images && !directory.exists())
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
    let directory = data_dir::prepare(options.data_dir)?;
    let store = ImageStore::open(&directory.join("images"))?
        .with_registries(options.registries.to_config());
    Ok(piecework_cli::image::run(&store, options.command).await?)
}
