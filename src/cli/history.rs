//! The history flags of `server` and `run`.

use std::time::Duration;

use clap::Args;
use piecework_jobs::command::duration::parse_positive;

use super::store::parse_limit;

#[derive(Debug, Clone, Default, Args)]
pub struct HistoryFlags {
    /// Keep the history of successful Jobs for this long, such as 12h or 30d. A server stores its
    /// history limits for later starts; those of a run govern only its own Jobs [default: 30d].
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, help_heading = "History")]
    pub history_max_age: Option<Duration>,
    /// Keep the history of Jobs with failures for this long [default: 90d, or --history-max-age if
    /// that is longer].
    #[arg(long, value_name = "DURATION", value_parser = parse_positive, help_heading = "History")]
    pub history_max_failure_age: Option<Duration>,
    /// Disk space for the history; beyond it, the largest namespace loses its oldest results
    /// [default: 10Gi, and more for unread output while the disk has room].
    #[arg(long, value_name = "SIZE", value_parser = parse_limit, help_heading = "History")]
    pub history_max_size: Option<usize>,
    /// Keep the records and output of new Jobs only as long as the Jobs exist.
    #[arg(
        long,
        conflicts_with_all = ["history_max_age", "history_max_failure_age", "history_max_size"],
        help_heading = "History"
    )]
    pub no_history: bool,
}
