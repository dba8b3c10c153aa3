//! The history flags of `server` and `run`.

use std::{path::Path, time::Duration};

use clap::Args;
use piecework_apiserver::HistoryMode;
use piecework_cli::since::parse_age;
use piecework_history::RetentionOverrides;

use super::store::parse_limit;
use crate::control_plane::history::HistoryConfig;

#[derive(Debug, Clone, Default, Args)]
pub struct HistoryFlags {
    /// Keep the history of successful Jobs for this long, such as 12h or 30d. A server stores its
    /// history limits for later starts; those of a run govern only its own Jobs [default: 30d].
    #[arg(long, value_name = "DURATION", value_parser = parse_age, help_heading = "History")]
    pub history_max_age: Option<Duration>,
    /// Keep the history of Jobs with failures for this long [default: 90d, or --history-max-age if
    /// that is longer].
    #[arg(long, value_name = "DURATION", value_parser = parse_age, help_heading = "History")]
    pub history_max_failure_age: Option<Duration>,
    /// Disk space for the history; beyond it, the largest namespace loses its oldest results
    /// [default: 10Gi].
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

impl HistoryFlags {
    /// Returns the configuration of the archive in `data_dir`.
    pub fn to_config(&self, data_dir: &Path, mode: HistoryMode) -> HistoryConfig {
        HistoryConfig {
            ends_with_job: self.no_history,
            limits: RetentionOverrides {
                max_age_seconds: self.history_max_age.map(|age| age.as_secs()),
                max_failure_age_seconds: self.history_max_failure_age.map(|age| age.as_secs()),
                max_bytes: self.history_max_size.map(|bytes| bytes as u64),
            },
            ..HistoryConfig::new(data_dir, mode)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ages_with_days() {
        for (text, hours) in [("2d", 48), ("1d12h", 36), ("120m", 2)] {
            assert_eq!(parse_age(text), Ok(Duration::from_secs(hours * 3600)));
        }
        for text in ["", "0s", "0d", "d", "-1d", "7", "1w"] {
            assert!(parse_age(text).is_err(), "{text}");
        }
    }
}
