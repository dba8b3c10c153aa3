//! What a data directory remembers about its last server.
//!
//! The record of every release stays readable. A release that changes any format of the data
//! directory raises [`FORMAT`], so that no earlier one replaces its server and then fails to start.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use anyhow::{Context, ensure};
use piecework_fs::private;
use piecework_runtime::host::process::ProcessIdentity;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::limits::Limits;

pub(super) const FILE: &str = "server.json";
/// The records of version 0.1.0 have no number.
const FORMAT: u64 = 1;

/// Who starts the server, and how it last ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerState {
    /// It is not a personal server, so no command starts it.
    Manual,
    /// It runs, or has died and may have left work. Every command restarts it.
    Active,
    /// It has exited without work. Commands start it if the history is not enough for them.
    Idle,
    /// `server --stop` has ended it. Only `--start` and a submission start it.
    Stopped { has_work: bool },
}

/// The contents of `server.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerRecord {
    #[serde(default)]
    format: u64,
    pub state: ServerState,
    /// The process that wrote the record.
    pub process: ProcessIdentity,
    /// The limits of that process.
    #[serde(default)]
    pub limits: Limits,
    /// The build of that process, from [`identify_build`].
    version: String,
}

impl ServerRecord {
    /// Returns `None` if there is no record, or if it is another user's.
    ///
    /// # Errors
    ///
    /// Fails if it is unreadable, because a server may be running all the same.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        let own_uid = nix::unistd::geteuid().as_raw();
        if !path.symlink_metadata().is_ok_and(|file| file.uid() == own_uid) {
            return Ok(None);
        }
        let describe = || format!("cannot read {}", path.display());
        let text = private::read(&path).with_context(describe)?;
        text.map(|text| Self::parse(&text)).transpose().with_context(describe)
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let advise = |error| {
            anyhow::anyhow!(
                "{error}; end the server if it still runs, delete this file, and start the server \
                 again (a personal one with `piecework server --start`)"
            )
        };
        let mut record: Value = serde_json::from_str(text).map_err(advise)?;
        ensure!(
            record["format"].as_u64() <= Some(FORMAT),
            "it was written by piecework {}; use that version or a newer one",
            record["version"].as_str().unwrap_or("of a later version")
        );
        // The first release wrote this state only if work was left.
        if record["state"] == "Stopped" {
            record["state"] = json!(ServerState::Stopped { has_work: true });
        }
        serde_json::from_value(record).map_err(advise)
    }

    /// Records `state` in the name of this process.
    pub fn write(data_dir: &Path, state: ServerState) -> anyhow::Result<()> {
        let record = Self {
            format: FORMAT,
            state,
            process: ProcessIdentity::from_pid(nix::unistd::getpid().as_raw())?,
            limits: Limits::measure(),
            version: identify_build(),
        };
        let path = data_dir.join(FILE);
        private::write(&path, &serde_json::to_string(&record)?)
            .with_context(|| format!("failed to write {}", path.display()))
    }

    /// Returns the record of a server that has become ready and has not exited.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::read`].
    pub fn read_running(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        Ok(Self::read(data_dir)?.filter(Self::is_running))
    }

    /// Returns whether the server has become ready and has not exited.
    pub fn is_running(&self) -> bool {
        matches!(self.state, ServerState::Manual | ServerState::Active)
            && self.process.is_alive().unwrap_or(true)
    }

    /// Returns whether the server is another build than this program.
    pub fn is_other_build(&self) -> bool {
        self.version != identify_build()
    }
}

/// The program's size tells apart builds of one commit, and those of sources without a commit.
fn identify_build() -> String {
    let bytes = fs::metadata("/proc/self/exe").map_or(0, |program| program.len());
    format!("{}, {bytes} bytes", crate::VERSION)
}

/// Returns the state of the directory's server, if it has a record.
///
/// # Errors
///
/// Fails like [`ServerRecord::read`].
pub fn read_state(data_dir: &Path) -> anyhow::Result<Option<ServerState>> {
    Ok(ServerRecord::read(data_dir)?.map(|record| record.state))
}

/// Returns the process ID of the directory's server, if that is known to be running.
pub fn find_pid(data_dir: &Path) -> Option<i32> {
    Some(ServerRecord::read_running(data_dir).ok()??.process.pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> anyhow::Result<Option<ServerRecord>> {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), text).unwrap();
        ServerRecord::read(directory.path())
    }

    #[test]
    fn reads_every_form_that_a_release_wrote() {
        let first = r#""time":"2027-01-04T10:00:00Z""#;
        let second = r#""limits":{"CPUs":2,"priority":20}"#;
        for (state, rest, expected) in [
            (r#""Manual""#, first, ServerState::Manual),
            (r#""Active""#, first, ServerState::Active),
            (r#""Idle""#, first, ServerState::Idle),
            (r#""Stopped""#, first, ServerState::Stopped { has_work: true }),
            (r#""Active""#, second, ServerState::Active),
            (r#"{"Stopped":{"has_work":false}}"#, second, ServerState::Stopped { has_work: false }),
        ] {
            let process = r#""process":{"pid":7,"start_time":1,"boot":"b"}"#;
            let text = format!(r#"{{"state":{state},{process},"version":"0.1.0",{rest}}}"#);
            let record = read(&text).unwrap().unwrap();
            assert_eq!((record.state, record.process.pid), (expected, 7), "{text}");
            assert!(record.is_other_build());
        }
    }

    #[test]
    fn recognizes_its_own_build() {
        let directory = tempfile::tempdir().unwrap();
        assert!(ServerRecord::read(directory.path()).unwrap().is_none());
        ServerRecord::write(directory.path(), ServerState::Active).unwrap();
        let record = ServerRecord::read_running(directory.path()).unwrap().unwrap();
        assert!(!record.is_other_build());
    }

    #[test]
    fn an_unreadable_record_is_an_error() {
        for (text, expected) in [
            ("", "delete this file"),
            ("[]", "delete this file"),
            (r#"{"state":"Sleeping"}"#, "delete this file"),
            (r#"{"format":2,"version":"9.0.0"}"#, "written by piecework 9.0.0"),
        ] {
            let error = format!("{:#}", read(text).unwrap_err());
            assert!(error.contains(FILE) && error.contains(expected), "{error}");
        }
    }
}
