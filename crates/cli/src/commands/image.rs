//! The `piecework image` commands, which manage the local image store.

use std::{collections::BTreeSet, io::Write, path::PathBuf};

use clap::Subcommand;
use piecework_images::{Image, ImageStore, Naming};

use crate::output::align::align;

/// Manage the local image store.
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
    /// Pull images from a registry.
    #[command(after_help = "Examples:
  piecework image pull busybox python:3.13-slim
  piecework image pull registry.lan:5000/sim:1 --insecure-registry registry.lan:5000")]
    Pull {
        /// The images to pull.
        #[arg(required = true, value_name = "REFERENCE")]
        references: Vec<String>,
    },
    /// List local images.
    #[command(alias = "list")]
    #[command(after_help = "Examples:
  piecework image ls
  piecework image ls --quiet --data-dir /srv/piecework")]
    Ls {
        /// Print only image references.
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove local images.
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
    /// The output could not be written.
    #[error(transparent)]
    Output(#[from] std::io::Error),
}

/// Runs an image command and prints its result to stdout.
///
/// # Errors
/// Fails if the store operation fails or stdout cannot be written.
pub async fn run(store: &ImageStore, command: ImageCommand) -> Result<(), Error> {
    run_to(store, command, &mut std::io::stdout()).await
}

async fn run_to(
    store: &ImageStore,
    command: ImageCommand,
    out: &mut dyn Write,
) -> Result<(), Error> {
    match command {
        ImageCommand::Import { path, name, base_name } => {
            let naming = name
                .map(Naming::Reference)
                .or(base_name.map(Naming::BaseName))
                .unwrap_or(Naming::FromArchive);
            let images = store.import_as(&path, naming).await?;
            for reference in
                images.iter().flat_map(|image| &image.references).collect::<BTreeSet<_>>()
            {
                writeln!(out, "{reference} imported")?;
            }
        }
        ImageCommand::Pull { references } => {
            for reference in references {
                let image = store.pull(&reference).await?;
                writeln!(out, "{reference} pulled ({})", format_short_id(&image))?;
            }
        }
        ImageCommand::Ls { quiet } => {
            let images = store.list().await?;
            let rows = images
                .iter()
                .flat_map(|image| image.references.iter().map(move |reference| (reference, image)));
            if quiet {
                for (reference, _) in rows {
                    writeln!(out, "{reference}")?;
                }
                return Ok(());
            }
            let mut text = String::from("REFERENCE\tIMAGE ID\tSIZE\n");
            for (reference, image) in rows {
                text.push_str(&format!(
                    "{reference}\t{}\t{}\n",
                    format_short_id(image),
                    format_size(image.size_bytes)
                ));
            }
            out.write_all(align(&text).as_bytes())?;
        }
        ImageCommand::Rm { references } => {
            for reference in references {
                store.remove(&reference).await?;
                writeln!(out, "{reference} removed")?;
            }
        }
    }
    Ok(())
}

fn format_short_id(image: &Image) -> String {
    image.id.trim_start_matches("sha256:").chars().take(12).collect()
}

/// Formats a size in decimal units, as Docker does.
fn format_size(bytes: u64) -> String {
    let mut value = bytes as f64;
    for unit in ["B", "kB", "MB", "GB"] {
        if value < 1000.0 {
            return if unit == "B" { format!("{bytes}B") } else { format!("{value:.1}{unit}") };
        }
        value /= 1000.0;
    }
    format!("{value:.1}TB")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes() {
        for (bytes, expected) in [
            (0, "0B"),
            (999, "999B"),
            (1000, "1.0kB"),
            (22_500_000, "22.5MB"),
            (5_000_000_000_000, "5.0TB"),
        ] {
            assert_eq!(format_size(bytes), expected);
        }
    }

    #[tokio::test]
    async fn handles_empty_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path()).unwrap();
        let mut out = Vec::new();
        run_to(&store, ImageCommand::Ls { quiet: false }, &mut out).await.unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "REFERENCE  IMAGE ID  SIZE\n");
        let error =
            run_to(&store, ImageCommand::Rm { references: vec!["perl".into()] }, &mut Vec::new())
                .await
                .unwrap_err();
        assert_eq!(error.to_string(), "no image perl in the local store");
    }
}
