//! `piecework image`: manages the images in a data directory. A running server sees changes
//! immediately.
//!
//! Only `import` and `pull` create a missing `--data-dir`.

use anyhow::bail;
use piecework_cli::image::ImageCommand;
use piecework_images::ImageStore;

use crate::{cli::ImageOptions, data_dir};

/// Runs an image subcommand.
///
/// # Errors
///
/// Fails if the data directory is missing or unusable, or if the subcommand fails.
pub async fn execute(options: ImageOptions) -> anyhow::Result<()> {
    let adds_images =
        matches!(options.command, ImageCommand::Import { .. } | ImageCommand::Pull { .. });
    if let Some(directory) =
        options.data_dir.as_ref().filter(|directory| !adds_images && !directory.exists())
    {
        bail!("data directory {} does not exist", directory.display());
    }
    let directory = data_dir::prepare(options.data_dir)?;
    let store = ImageStore::open(&directory.join("images"))?
        .with_registries(options.registries.to_config());
    Ok(piecework_cli::image::run(&store, options.command).await?)
}
