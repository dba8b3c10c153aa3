//! The agent's instructions to the runner.
//!
//! The agent resolves the command and environment once, with references in place of the values that
//! differ between items, and starts the runner with them. The plan has only those values, so no
//! Secret is written to it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use piecework_snapshot::relocation::Relocation;
use serde::{Deserialize, Serialize};

/// The name of the file that holds the [`Plan`] as JSON.
pub const PLAN_FILE: &str = "plan.json";
/// The name of the bundle of uploaded files.
pub const UPLOAD_FILE: &str = "upload";
/// The variable that holds the [`Plan`] instead, if there is no batch.
pub const PLAN_VARIABLE: &str = "PIECEWORK_RUNNER_PLAN";
/// Variables that would affect the runner's own dynamic loader. The agent passes them with
/// [`WITHHELD_PREFIX`], and the runner restores them for each item.
pub const LOADER_VARIABLES: [&str; 3] = ["LD_PRELOAD", "LD_AUDIT", "LD_DEBUG"];
/// See [`LOADER_VARIABLES`].
pub const WITHHELD_PREFIX: &str = "PIECEWORK_ITEM_";

/// The items of a batch and the limits of each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// In the order in which they start. Empty if the command runs once, without a batch.
    pub items: Vec<PlannedItem>,
    /// How many items run at once, if that is more than one. Such a plan has no files.
    pub slots: usize,
    /// This text, followed by `n` and a semicolon, refers to an item's `n`th value.
    pub reference_prefix: String,
    /// If set, the character with this code plus `n` stands for the byte `n`, from 128 to 255.
    pub raw_byte_base: Option<u32>,
    pub timeout: Option<Duration>,
    /// No further item starts after this many have failed.
    pub max_fails: Option<u32>,
    /// No further item starts once this much time has passed since the first one did.
    pub time_slice: Option<Duration>,
    /// The time between the stop signal and SIGKILL after a timeout.
    pub grace_period: Duration,
    pub stop_signal: i32,

    pub termination_message_path: Option<String>,
    /// Follows the rules of a shell instead of a container's: signals reach all of an item's
    /// processes, and those that outlive the first one get the grace period to finish.
    pub is_command: bool,
    /// Without a [journal](crate::journal), the only item inherits stdout and stderr.
    pub has_journal: bool,
    /// Whether there is a [control file](crate::control).
    pub has_control: bool,
    /// Whether items are held back while the history has not acknowledged earlier ones.
    pub awaits_records: bool,
    /// Whether the output in the journal is also written to the container's log.
    pub copies_to_log: bool,
    /// Whether reading standard input fails, instead of finding it empty.
    pub has_unreadable_input: bool,
    pub umask: Option<u32>,
    /// The directory that `--here` shares with the caller. It is the working directory, and files
    /// in its parents vanish with the container.
    pub caller_directory: Option<PathBuf>,
    /// The mount points of the writable volumes that vanish with the Pod.
    pub scratch_volumes: Vec<String>,
    /// Whether stdio is a terminal, which the item is to control.
    pub has_terminal: bool,
    /// Delays the start until a client has attached to the terminal.
    pub awaits_client: bool,
    pub files: Option<PlannedFiles>,
    /// Comes from the client, through a variable of the container.
    #[serde(skip)]
    pub relocation: Relocation,
    /// The directories in which to record the files that items name. It comes from the client,
    /// through a variable of the container.
    #[serde(skip)]
    pub watched: Vec<PathBuf>,
    /// What to add to the index that an item sees. It also comes through a variable.
    #[serde(skip)]
    pub index_offset: u64,
}

/// The working directory that each item gets afresh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFiles {
    /// The runner removes everything else from its parent.
    pub directory: PathBuf,
    /// Whether there is an [`UPLOAD_FILE`].
    pub has_upload: bool,
    /// The files to [hand over](crate::handover), or `None` for all that an item writes.
    pub patterns: Option<Vec<String>>,
    /// The container's restart count. The first item's request has the next number.
    pub restart: u32,
}

/// One item of a [`Plan`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedItem {
    pub index: u32,
    pub input: Option<String>,
    pub values: Vec<String>,
}

impl Plan {
    /// Reads a plan file.
    pub fn load(path: &Path) -> io::Result<Self> {
        let read = || -> io::Result<Self> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
        read().map_err(crate::add_path(path))
    }

    /// Replaces the references in `text` with the values of `item`, which are not searched again.
    pub fn substitute(&self, text: &str, item: &PlannedItem) -> String {
        let mut parts = text.split(&self.reference_prefix);
        let mut result = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let found = part.split_once(';').and_then(|(number, rest)| {
                Some([item.values.get(number.parse::<usize>().ok()?)?.as_str(), rest])
            });
            match found {
                Some(texts) => result.extend(texts),
                None => result.extend([self.reference_prefix.as_str(), part]),
            }
        }
        result
    }

    /// Returns the bytes that `text` stands for. See [`Self::raw_byte_base`].
    pub fn restore_bytes(&self, text: String) -> Vec<u8> {
        let Some(base) = self.raw_byte_base else { return text.into_bytes() };
        let mut bytes = Vec::with_capacity(text.len());
        for character in text.chars() {
            match u8::try_from(u32::from(character).wrapping_sub(base)) {
                Ok(byte @ 128..) => bytes.push(byte),
                _ => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        bytes
    }
}
