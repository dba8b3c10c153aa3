//! `piecework claims`: lists or deletes the claims that local runs have kept.

use anyhow::{Context, ensure};
use piecework_api::quantity::format_size;
use piecework_apiserver::HistoryMode;
use piecework_cli::terminal::Terminal;

use crate::{
    cli::ClaimsOptions,
    client::print_note,
    control_plane::history::HistoryConfig,
    data_dir::{self, claims, ephemeral},
};

/// Prints the kept claims, after deleting them if `options.purge` is set.
///
/// # Errors
///
/// Fails if the data directory is unusable, or if a claim cannot be read or deleted.
pub async fn execute(options: ClaimsOptions) -> anyhow::Result<()> {
    if let Some(path) = &options.data_dir {
        ensure!(path.exists(), "data directory {} does not exist", path.display());
    }
    let base = data_dir::prepare(options.data_dir)?;
    // The claims of a killed run are still in its working directory.
    ephemeral::collect_abandoned(&base, &HistoryConfig::new(&base, HistoryMode::Temporary)).await;
    let heading = if options.purge { "DELETED" } else { "CLAIM" };
    let mut rows = Vec::new();
    for run in claims::list_runs(&base)? {
        let path = run.display();
        if options.purge && claims::is_reused(&run) {
            print_note(&format!("Keeping {path}, which was used as a --volume."));
            continue;
        }
        let kept = claims::list_claims(&run).with_context(|| format!("failed to read {path}"))?;
        if options.purge {
            piecework_fs::remove_own_tree(&run)
                .with_context(|| format!("failed to delete {path}"))?;
        }
        for claim in kept {
            let size = format_size(claim.bytes);
            let path = claim.path.display().to_string();
            rows.push(vec![(heading, claim.name), ("SIZE", size), ("PATH", path)]);
        }
    }
    if rows.is_empty() {
        print_note(if options.purge { "No claims were deleted." } else { "No claims are kept." });
        return Ok(());
    }
    let terminal = Terminal::standard();
    Ok(terminal.write_result(&terminal.layout.format_table(&rows))?)
}
