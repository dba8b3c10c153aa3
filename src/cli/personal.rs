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
    /// Start your personal server in the background, as `piecework submit` does, and continue its work.
    #[arg(long)]
    pub start: bool,
    /// Stop your personal server. Running Pods go on, and the rest of its work waits for its next start.
    #[arg(long)]
    pub stop: bool,
    /// Stop it, or any other server of the data directory, and end its Pods on this host. Objects,
    /// results and claims are kept.
    #[arg(long)]
    pub shutdown: bool,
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
        self.start || self.install || self.is_stop()
    }

    /// Returns whether the command leaves the server stopped.
    pub fn is_stop(&self) -> bool {
        self.stop || self.shutdown
    }

    /// Returns a flag in `args` that only a server itself can honour.
    pub fn find_ignored_flag(&self, args: impl IntoIterator<Item = OsString>) -> Option<String> {
        let is_used = |name: &str| match name {
            "start" | "stop" | "shutdown" | "install" | "data-dir" => true,
            "runtime" => self.is_stop(),
            "shutdown-grace-period" => self.shutdown,
            _ => false,
        };
        list_given_flags(&ServerOptions::augment_args(clap::Command::new("server")), args)
            .into_iter()
            .find(|name| !is_used(name))
            .map(|name| format!("--{name}"))
    }
}
