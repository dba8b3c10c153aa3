//! The flags of `piecework server` that concern the personal server.

use std::ffi::OsString;

use clap::Args;

use super::{ServerOptions, list_given_flags};

/// The flags under this heading are actions, which no variable or file can set.
pub const HEADING: &str = "Personal server";

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = HEADING)]
#[group(multiple = false)]
pub struct PersonalFlags {
    /// Start it in the background, as `piecework submit` does, and continue its work.
    #[arg(long)]
    pub start: bool,
    /// Stop it. Running items go on, and the rest of its work waits for its next start.
    #[arg(long)]
    pub stop: bool,
    /// Make it survive logouts and reboots, with a systemd user unit.
    #[arg(long)]
    pub install: bool,
    /// Be the personal server, which exits when it has neither work nor schedules.
    #[arg(long = "personal", hide = true)]
    pub is_server: bool,
}

impl PersonalFlags {
    /// Returns whether the command controls a server instead of being one.
    pub fn is_control(&self) -> bool {
        self.start || self.stop || self.install
    }

    /// Returns a flag in `args` that only a server itself can honour.
    pub fn find_ignored_flag(args: impl IntoIterator<Item = OsString>) -> Option<String> {
        list_given_flags(&ServerOptions::augment_args(clap::Command::new("server")), args)
            .into_iter()
            .find(|name| !["start", "stop", "install", "data-dir"].contains(name))
            .map(|name| format!("--{name}"))
    }
}
