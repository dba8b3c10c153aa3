//! Opens the history archive of a data directory and attaches it to an API server.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use piecework_apiserver::{ApiServer, HistoryMode};
use piecework_history::{Archive, Retention, RetentionOverrides};

use super::history_location::SharedHistory;
use crate::cli::history::HistoryFlags;

/// The archive's directory in a data directory.
pub const DIRECTORY: &str = "history";

/// The location and retention of the history archive.
#[derive(Debug, Clone)]
pub struct HistoryConfig {
    pub directory: PathBuf,
    /// Replaces `directory` for a server on etcd.
    pub shared: Option<SharedHistory>,
    pub mode: HistoryMode,
    /// A server stores these as the archive's limits. Those of `run` govern only its own records.
    pub limits: RetentionOverrides,
    /// Whether a server's new records are removed with their Job.
    pub ends_with_job: bool,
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

impl HistoryConfig {
    /// Selects the archive of `data_dir`, with no limit set.
    pub fn new(data_dir: &Path, mode: HistoryMode) -> Self {
        let directory = data_dir.join(DIRECTORY);
        let limits = RetentionOverrides::default();
        Self { directory, shared: None, mode, limits, ends_with_job: false }
    }

    /// Attaches the archive to `apiserver`. An unusable archive is logged, and holds up only
    /// commands.
    pub async fn attach(&self, apiserver: &ApiServer) {
        self.attach_archive(self.open_archive(), apiserver).await;
    }

    pub(super) async fn attach_archive(&self, archive: Archive, apiserver: &ApiServer) {
        let max_age = archive.retention().max_age.as_secs();
        if self.limits.max_failure_age_seconds.is_some_and(|age| age < max_age) {
            tracing::warn!("--history-max-failure-age has no effect below --history-max-age");
        }
        apiserver.set_history(Arc::new(archive), self.mode).await;
    }

    pub(super) fn open_archive(&self) -> Archive {
        if self.mode != HistoryMode::Server {
            return Archive::open_for_run(&self.directory, self.limits);
        }
        let ends_with_job = self.ends_with_job;
        let stored = match Retention::load(&self.directory) {
            Ok(stored) => Retention { ends_with_job, ..stored },
            Err(error) => {
                tracing::warn!(%error, "failed to read the history limits; only flags limit it");
                let age = Duration::MAX;
                let unlimited = Retention {
                    max_age: age,
                    max_failure_age: age,
                    max_bytes: u64::MAX,
                    has_chosen_size: false,
                    ends_with_job,
                };
                return Archive::open(&self.directory, self.limits.apply(unlimited));
            }
        };
        let retention = self.limits.apply(stored);
        if stored != retention
            && let Err(error) = retention.save(&self.directory)
        {
            let directory = self.directory.display();
            tracing::warn!(%error, "failed to save the history limits in {directory}");
        }
        Archive::open(&self.directory, retention)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flags_of_a_server_change_the_stored_limits() {
        let data = tempfile::tempdir().unwrap();
        let resolve = |mode, max_bytes| {
            let limits = RetentionOverrides { max_bytes, ..Default::default() };
            let config = HistoryConfig { limits, ..HistoryConfig::new(data.path(), mode) };
            config.open_archive().retention().max_bytes
        };
        assert_eq!(resolve(HistoryMode::Server, Some(1 << 40)), 1 << 40);
        assert_eq!(resolve(HistoryMode::Temporary, Some(1 << 20)), 1 << 20);
        assert_eq!(resolve(HistoryMode::Temporary, None), 1 << 40);
        assert_eq!(resolve(HistoryMode::Server, None), 1 << 40);
        std::fs::write(data.path().join("history/limits.json"), "{").unwrap();
        assert_eq!(resolve(HistoryMode::Server, None), u64::MAX);
    }
}
