//! Opens the history archive of a data directory and attaches it to an API server.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use piecework_apiserver::{ApiServer, HistoryMode};
use piecework_history::{Archive, Retention};

/// The file, next to the archive, in which a server saves its limits for `piecework run`.
const LIMITS_FILE: &str = "history-limits.json";

/// The location and retention of the history archive.
///
/// An unset limit has its default for a server. For `run`, it has the value that the directory's
/// server last used.
#[derive(Debug, Clone)]
pub struct HistoryConfig {
    pub directory: PathBuf,
    pub mode: HistoryMode,
    pub max_age: Option<Duration>,
    pub max_failure_age: Option<Duration>,
    pub max_bytes: Option<u64>,
}

impl HistoryConfig {
    /// Selects the archive of `data_dir`, with no limit set.
    pub fn new(data_dir: &Path, mode: HistoryMode) -> Self {
        let directory = data_dir.join("history");
        Self { directory, mode, max_age: None, max_failure_age: None, max_bytes: None }
    }

    /// Attaches the archive to `apiserver`. An unusable archive is logged, and does not prevent
    /// Jobs from running.
    pub async fn attach(&self, apiserver: &ApiServer) {
        let archive = Archive::open(&self.directory, self.resolve_retention());
        apiserver.set_history(Arc::new(archive), self.mode).await;
    }

    /// Fills in the unset limits. A server also saves the result.
    fn resolve_retention(&self) -> Retention {
        let path = self.directory.with_file_name(LIMITS_FILE);
        let saved = load_retention(&path).unwrap_or_default();
        let is_server = self.mode == HistoryMode::Server;
        let defaults = if is_server { Retention::default() } else { saved };
        let retention = Retention {
            max_age: self.max_age.unwrap_or(defaults.max_age),
            max_failure_age: self.max_failure_age.unwrap_or(defaults.max_failure_age),
            max_bytes: self.max_bytes.unwrap_or(defaults.max_bytes),
        };
        if self.max_failure_age.is_some_and(|age| age < retention.max_age) {
            tracing::warn!("--history-max-failure-age has no effect below --history-max-age");
        }
        if is_server
            && retention != saved
            && let Err(error) = save_retention(&path, retention)
        {
            tracing::warn!(%error, "failed to save the history limits in {}", path.display());
        }
        retention
    }
}

fn load_retention(path: &Path) -> Option<Retention> {
    let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    Some(Retention {
        max_age: Duration::from_secs(saved["maxAgeSeconds"].as_u64()?),
        max_failure_age: Duration::from_secs(saved["maxFailureAgeSeconds"].as_u64()?),
        max_bytes: saved["maxBytes"].as_u64()?,
    })
}

fn save_retention(path: &Path, retention: Retention) -> std::io::Result<()> {
    let saved = serde_json::json!({
        "maxAgeSeconds": retention.max_age.as_secs(),
        "maxFailureAgeSeconds": retention.max_failure_age.as_secs(),
        "maxBytes": retention.max_bytes,
    });
    piecework_fs::private::write(path, &saved.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_inherits_the_limits_of_the_server() {
        let data = tempfile::tempdir().unwrap();
        let resolve = |mode, max_bytes| {
            let config = HistoryConfig { max_bytes, ..HistoryConfig::new(data.path(), mode) };
            config.resolve_retention().max_bytes
        };
        assert_eq!(resolve(HistoryMode::Server, Some(1 << 40)), 1 << 40);
        assert_eq!(resolve(HistoryMode::Temporary, Some(1 << 20)), 1 << 20);
        assert_eq!(resolve(HistoryMode::Temporary, None), 1 << 40);
        assert_eq!(resolve(HistoryMode::Server, None), Retention::default().max_bytes);
    }
}
