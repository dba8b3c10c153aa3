//! `piecework server --start`, `--stop` and `--install`: control the personal server.

use anyhow::{bail, ensure};
use piecework_fs::is_network_directory;

use crate::{
    cli::{ServerOptions, personal::PersonalFlags},
    client::print_note,
    data_dir,
    personal::{
        self, format_command,
        launch::{self, Purpose},
        survival, unit,
    },
};

/// Runs the action that `options.personal` selects.
///
/// # Errors
///
/// Fails if a flag would be ignored, if the directory has another server, or if the server or
/// systemd fails.
pub async fn execute(options: ServerOptions) -> anyhow::Result<()> {
    if let Some(flag) = PersonalFlags::find_ignored_flag(std::env::args_os()) {
        bail!("{flag} cannot be used with --start, --stop or --install; set it in server.toml");
    }
    let default = data_dir::default_path().ok();
    let chosen = options.data_dir.map_or_else(data_dir::standard_path, Ok)?;
    let is_default = default.as_ref() == Some(&chosen);
    if options.personal.stop {
        let directory = if is_default { personal::locate(chosen) } else { chosen };
        print_note(&if launch::stop(&directory).await? {
            format!(
                "The personal server is stopped, and has kept its work. Running items go on, but \
                 nothing else starts, not even on a schedule, until {} or the next submission.",
                format_command("--start", &directory)
            )
        } else {
            "The personal server is stopped, and no work is left.".to_owned()
        });
        return Ok(());
    }
    let mut directory = data_dir::prepare(Some(chosen))?;
    if options.personal.install {
        ensure!(
            !is_network_directory(&directory),
            "{} is on a network filesystem, so its server is in a temporary directory; for \
             lasting schedules, set PIECEWORK_DATA_DIR to a local one and submit them again",
            directory.display()
        );
        unit::install(&directory)?;
        print_note(&format!("Enabled the systemd user unit {}.", unit::format_name(&directory)));
        launch::stop(&directory).await?;
    } else if is_default {
        directory = launch::prepare_default_directory()?;
    }
    if !launch::start(&directory, Purpose::Submit { uses_gpus: true }).await? {
        print_note(&format!("The personal server of {} is running.", directory.display()));
    }
    survival::describe(&directory).iter().for_each(|note| print_note(note));
    Ok(())
}
