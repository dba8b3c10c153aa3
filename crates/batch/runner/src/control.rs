//! The instructions that the agent can change while a command runs.
//!
//! The agent appends each version to a file as a line of JSON, so a partial write is never applied.
//! While it keeps the file locked, no item starts.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
    time::Duration,
};

use nix::fcntl::{FcntlArg, fcntl};
use serde::{Deserialize, Serialize};

/// The name of the file.
pub const CONTROL_FILE: &str = "control";
/// How often the runner looks for a new version while an item runs.
pub(crate) const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Locks or unlocks a control file that is open for writing. Unlike a change of the file, a lock needs
/// no disk space and ends with the agent.
pub fn set_held(file: &File, is_held: bool) -> io::Result<()> {
    let lock = describe_lock(if is_held { libc::F_WRLCK } else { libc::F_UNLCK });
    Ok(fcntl(file, FcntlArg::F_OFD_SETLK(&lock)).map(drop)?)
}

/// Returns whether the file is locked. This takes no lock, which could make [`set_held`] fail.
pub fn is_held(file: &File) -> bool {
    let mut lock = describe_lock(libc::F_RDLCK);
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && i32::from(lock.l_type) != libc::F_UNLCK
}

fn describe_lock(kind: i32) -> libc::flock {
    libc::flock { l_type: kind as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

/// The changes to a [`Plan`](crate::plan::Plan).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Control {
    /// Replaces the plan's timeout, also for the running item.
    pub timeout: Option<Duration>,
    /// The indexes of the batch's items that must stop or never start.
    pub cancelled: BTreeSet<u32>,
    /// Whether the batch ends after its current item.
    pub is_draining: bool,
}

impl Control {
    /// Returns the bytes to append. They start a new line, because the last write may have failed.
    pub fn encode(&self) -> Vec<u8> {
        [b"\n", &serde_json::to_vec(self).unwrap_or_default()[..], b"\n"].concat()
    }
}

/// Follows the file.
#[derive(Default)]
pub(crate) struct ControlReader {
    pub current: Control,
    file: Option<BufReader<File>>,
    partial_line: Vec<u8>,
}

impl ControlReader {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path).map_err(crate::add_path(path))?;
        Ok(Self { file: Some(BufReader::new(file)), ..Self::default() })
    }

    /// Returns whether there is a file to follow.
    pub fn is_open(&self) -> bool {
        self.file.is_some()
    }

    /// Returns whether the agent holds back the next item.
    pub fn is_held(&self) -> bool {
        self.file.as_ref().map(BufReader::get_ref).is_some_and(is_held)
    }

    /// Updates [`Self::current`] with the newest complete version.
    pub fn refresh(&mut self) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        while file.read_until(b'\n', &mut self.partial_line)? > 0
            && self.partial_line.ends_with(b"\n")
        {
            if let Ok(control) = serde_json::from_slice(&self.partial_line) {
                self.current = control;
            }
            self.partial_line.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_lock_holds_items_back_until_its_file_is_closed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let reader = ControlReader::open(file.path()).unwrap();
        assert!(!reader.is_held());
        set_held(file.as_file(), true).unwrap();
        assert!(reader.is_held());
        drop(file);
        assert!(!reader.is_held());
    }

    #[test]
    fn only_complete_versions_are_applied() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut reader = ControlReader::open(file.path()).unwrap();
        let [first, second] =
            [1, 2].map(|index| Control { cancelled: [index].into(), ..Control::default() });
        for (bytes, expected) in [
            (&first.encode()[..9], &Control::default()),
            (&first.encode()[9..], &first),
            (&second.encode()[..9], &first),
            (&second.encode()[..], &second),
        ] {
            file.write_all(bytes).unwrap();
            reader.refresh().unwrap();
            assert_eq!(&reader.current, expected);
        }
    }
}
