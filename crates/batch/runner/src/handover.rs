//! The files through which the runner hands an item's collected files to the agent.
//!
//! The runner writes a bundle to [`OUTBOX_FILE`] and a new number to [`REQUEST_FILE`], and waits
//! until [`RESPONSE_FILE`] has that number. The item ends only then, and a restarted agent finds
//! the request again. While an item runs, the request file also has its [`PendingItem`].

use std::{
    fs::{File, Permissions},
    io::{self, Write},
    os::{
        fd::AsFd,
        unix::fs::{FileExt, OpenOptionsExt, PermissionsExt},
    },
    path::Path,
    time::Duration,
};

use nix::sys::{signal::SigSet, signalfd::SignalFd};
use piecework_content::Digest;
use piecework_runtime::{HostProcess, full_disk::is_out_of_space};
use piecework_snapshot::Selection;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::fstatvfs,
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{add_path, container_files::PassedFiles};

/// The name of the bundle of collected files.
pub const OUTBOX_FILE: &str = "outbox";
/// The name of the file with the number of the latest request.
pub const REQUEST_FILE: &str = "request";
/// The name of the file with the number of the last answered request, and its [`Response`].
pub const RESPONSE_FILE: &str = "receipt";
/// The size of those two files. They start as zeros, so that writing them needs no more space.
pub const SLOT_BYTES: usize = 4096;
const NUMBER_BYTES: usize = size_of::<u32>();
/// The offset of a byte in the request file, after the [`PendingItem`]. It is 1 while the runner
/// waits for disk space to write the bundle.
const WAITING_OFFSET: u64 = 16;
const SPACE_PAUSE: Duration = Duration::from_secs(1);
/// A reason of this many characters fits even if it consists of JSON escapes.
const MAX_REASON_LENGTH: usize = 600;
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The agent's answer to a request to store files.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The files are stored as the snapshot with this root.
    #[serde(rename = "Ok")]
    Stored(Digest),
    /// The files were not stored. The text becomes part of the item's message.
    #[serde(rename = "Err")]
    Failed(String),
}

/// What the agent needs to collect an item's files itself if the runner is killed.
#[derive(Clone, Copy, Debug, Default)]
pub struct PendingItem {
    /// The number that its request would have, or 0 between items.
    pub number: u32,
    /// The latest ctime of an uploaded file, in nanoseconds since 1970.
    pub pristine_ctime: i64,
}

impl PendingItem {
    /// Reads it from the request file.
    ///
    /// # Errors
    ///
    /// Fails if the file is too short or unreadable.
    pub fn read(file: &File) -> io::Result<Self> {
        let mut number = [0; NUMBER_BYTES];
        let mut ctime = [0; size_of::<i64>()];
        file.read_exact_at(&mut number, NUMBER_BYTES as u64)?;
        file.read_exact_at(&mut ctime, 2 * NUMBER_BYTES as u64)?;
        Ok(Self { number: u32::from_le_bytes(number), pristine_ctime: i64::from_le_bytes(ctime) })
    }
}

/// Creates the files for any container user, unless they exist. Blocking.
pub fn create_files(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    for (name, mode) in [(OUTBOX_FILE, 0o666), (REQUEST_FILE, 0o666), (RESPONSE_FILE, 0o644)] {
        let mut file = File::options().append(true).create(true).open(directory.join(name))?;
        file.set_permissions(Permissions::from_mode(mode))?;
        if name != OUTBOX_FILE && file.metadata()?.len() == 0 {
            file.write_all(&[0; SLOT_BYTES])?;
        }
    }
    Ok(())
}

/// Opens one of the files for the agent.
pub fn open(directory: &Path, name: &str) -> io::Result<File> {
    // A lease on the file would otherwise block the call.
    File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(directory.join(name))
}

/// Returns the number in a request or response file, which is 0 at first.
///
/// # Errors
///
/// Fails if the file is too short or unreadable.
pub fn read_number(file: &File) -> io::Result<u32> {
    let mut bytes = [0; NUMBER_BYTES];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(u32::from_le_bytes(bytes))
}

/// Returns whether the request file says that the disk has no room for the bundle.
pub fn is_waiting_for_space(file: &File) -> bool {
    let mut flag = [0];
    file.read_exact_at(&mut flag, WAITING_OFFSET).is_ok() && flag == [1]
}

/// Sets the number in a request or response file.
pub fn write_number(file: &File, number: u32) -> io::Result<()> {
    file.write_all_at(&number.to_le_bytes(), 0)
}

/// Returns the response for request `number`, if the file has it.
///
/// # Errors
///
/// Fails if the file is damaged.
pub fn read_response(file: &File, number: u32) -> io::Result<Option<Response>> {
    if read_number(file)? != number {
        return Ok(None);
    }
    let mut json = [0; SLOT_BYTES - NUMBER_BYTES];
    file.read_exact_at(&mut json, NUMBER_BYTES as u64)?;
    Ok(Some(serde_json::from_slice(&json)?))
}

/// Returns the root of an item's files, if the latest response is for that item. Blocking.
///
/// `position` counts the earlier items of its batch. For a single item, it is the container's
/// restart count.
pub fn find_stored(directory: &Path, position: u32) -> Option<String> {
    match read_response(&open(directory, RESPONSE_FILE).ok()?, position + 1).ok()?? {
        Response::Stored(root) => Some(root.into()),
        Response::Failed(_) => None,
    }
}

/// Answers request `number`.
pub fn write_response(file: &File, number: u32, mut response: Response) -> io::Result<()> {
    if let Response::Failed(reason) = &mut response {
        *reason = reason.chars().take(MAX_REASON_LENGTH).collect();
    }
    let mut json = serde_json::to_vec(&response)?;
    json.resize(SLOT_BYTES - NUMBER_BYTES, b' ');
    file.write_all_at(&json, NUMBER_BYTES as u64)?;
    // Writing the number last keeps the runner from reading a partial response.
    write_number(file, number)
}

/// Returns the next pause between two reads of a file, which is about a tenth of the wait so far.
pub fn lengthen_pause(previous: Duration) -> Duration {
    (previous + previous / 10).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// The runner's side of the files.
pub(crate) struct Outbox {
    bundle: File,
    request: File,
    response: File,
}

impl Outbox {
    pub fn open(files: &PassedFiles) -> io::Result<Self> {
        let open_passed = |name: &str| {
            let path = files.locate(name);
            let file = File::options().read(true).write(name != RESPONSE_FILE).open(&path);
            file.map_err(add_path(&path))
        };
        Ok(Self {
            bundle: open_passed(OUTBOX_FILE)?,
            request: open_passed(REQUEST_FILE)?,
            response: open_passed(RESPONSE_FILE)?,
        })
    }

    pub fn set_pending(&self, item: PendingItem) -> io::Result<()> {
        let bytes =
            [&item.number.to_le_bytes()[..], &item.pristine_ctime.to_le_bytes()[..]].concat();
        self.request.write_all_at(&bytes, NUMBER_BYTES as u64)
    }

    /// Waits until the agent has stored or refused the files, and with `may_wait` also for space.
    pub fn send(&self, selection: &Selection, number: u32, may_wait: bool) -> io::Result<Response> {
        let mut written = selection.write_bundle(&self.bundle);
        while may_wait && written.as_ref().is_err_and(is_out_of_space) {
            self.bundle.set_len(0)?;
            // On a copy-on-write filesystem even this can fail, which loses only the Event.
            let _ = self.request.write_all_at(&[1], WAITING_OFFSET);
            sleep_unless_orphaned(SPACE_PAUSE)?;
            // Try again only if the bundle fits, because a failed try fills the disk for other
            // writers.
            let disk = fstatvfs(&self.bundle)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) > selection.size() {
                written = selection.write_bundle(&self.bundle);
            }
        }
        let _ = self.request.write_all_at(&[0], WAITING_OFFSET);
        let response = match written {
            Ok(()) => self.request_storage(number)?,
            Err(error) => {
                Response::Failed(format!("cannot copy them to the node's data directory: {error}"))
            }
        };
        self.bundle.set_len(0)?;
        Ok(response)
    }

    fn request_storage(&self, number: u32) -> io::Result<Response> {
        write_number(&self.request, number)?;
        let mut pause = Duration::ZERO;
        loop {
            if let Some(response) = read_response(&self.response, number)? {
                return Ok(response);
            }
            pause = lengthen_pause(pause);
            sleep_unless_orphaned(pause)?;
        }
    }
}

/// Sleeps, but fails if the shim dies. A stop signal is left pending, so that the transfer can
/// continue during the grace period.
fn sleep_unless_orphaned(pause: Duration) -> io::Result<()> {
    let orphaned = SignalFd::new(&SigSet::from_iter([HostProcess::ORPHANED_SIGNAL]))?;
    let mut sources = [PollFd::from_borrowed_fd(orphaned.as_fd(), PollFlags::IN)];
    match poll(&mut sources, Timespec::try_from(pause).ok().as_ref()) {
        Ok(0) | Err(Errno::INTR) => Ok(()),
        Ok(_) => Err(io::Error::other("its shim has died")),
        Err(error) => Err(error.into()),
    }
}
