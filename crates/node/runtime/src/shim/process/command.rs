//! Looks up the executable inside the container and reports start errors to the shim.
//!
//! The report socket is close-on-exec, so EOF means that the exec succeeded.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
};

use crate::{
    Error,
    error::Context as _,
    shim::{control, seccomp::listener::SeccompListener},
};

/// `PATH` of a container whose image and Pod set none (the usual default of container runtimes).
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Longest start error kept, in bytes.
const MAX_REPORT_BYTES: usize = 4096;
/// Sent by a child that waits for the shim, and sent back to resume it.
const PAUSE: &[u8] = b"\0";

/// The shim's end of the socket on which the child reports start errors.
pub struct ReportSocket(UnixStream);

impl ReportSocket {
    /// Returns the shim's end and the child's close-on-exec end.
    pub fn pair() -> io::Result<(ReportSocket, OwnedFd)> {
        let (read, write) = UnixStream::pair()?;
        Ok((ReportSocket(read), write.into()))
    }

    /// Blocks until the child execs. Returns its seccomp listener, if it sent one.
    /// `on_pause` runs while the child is in [`wait_for_shim`].
    ///
    /// # Errors
    ///
    /// Returns the child's start error, or fails if `on_pause` or the socket does.
    pub fn wait(
        mut self,
        on_pause: impl Fn() -> Result<(), Error>,
    ) -> Result<Option<SeccompListener>, Error> {
        let mut text = [0; MAX_REPORT_BYTES];
        let mut listener = None;
        loop {
            let (count, mut descriptors) = control::receive(&self.0, &mut text)
                .map_err(|error| Error::Failed(format!("read the start report: {error}")))?;
            match descriptors.pop() {
                Some(descriptor) => listener = Some(SeccompListener(descriptor)),
                None if count == 0 => return Ok(listener),
                None if text[..count] == *PAUSE => {
                    on_pause()?;
                    self.0.write_all(PAUSE).context(|| "resume the container's start".into())?;
                }
                None => {
                    return Err(Error::Failed(
                        String::from_utf8_lossy(&text[..count]).into_owned(),
                    ));
                }
            }
        }
    }
}

/// Blocks the child until the shim has run the `on_pause` of [`ReportSocket::wait`].
///
/// # Errors
///
/// Fails if the shim has exited.
pub fn wait_for_shim(report: BorrowedFd<'_>) -> io::Result<()> {
    let mut socket = File::from(report.try_clone_to_owned()?);
    socket.write_all(PAUSE)?;
    socket.read_exact(&mut [0])
}

/// Sends a start error from the child.
pub fn report_error(mut socket: &File, text: &str) {
    let _ = socket.write_all(&text.as_bytes()[..text.len().min(MAX_REPORT_BYTES)]);
}

/// Resolves `program` against the search `path`.
///
/// # Errors
///
/// Fails if it is empty, missing or not executable.
pub fn find_executable(
    program: impl AsRef<OsStr>,
    path: impl AsRef<OsStr>,
) -> Result<PathBuf, String> {
    let program = program.as_ref();
    if program.is_empty() {
        return Err("exec: no command: neither the Pod nor the image names a program".into());
    }
    if program.as_encoded_bytes().contains(&b'/') {
        return check_executable(Path::new(program)).map(|()| PathBuf::from(program)).map_err(
            |error| {
                if error.kind() == io::ErrorKind::NotFound {
                    format!(
                        "exec: {program:?}: stat {}: no such file or directory",
                        program.display()
                    )
                } else {
                    format!("exec: {program:?}: {}", format_errno(&error))
                }
            },
        );
    }
    let mut denied = None;
    for directory in std::env::split_paths(&path) {
        let candidate = if directory.as_os_str().is_empty() {
            Path::new(".").join(program)
        } else {
            directory.join(program)
        };
        match check_executable(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => denied = Some(error),
            Err(_) => {}
        }
    }
    Err(match denied {
        Some(error) => format!("exec: {program:?}: {}", format_errno(&error)),
        None => format!("exec: {program:?}: executable file not found in $PATH"),
    })
}

/// Checks that `path` is a file that this process may execute.
fn check_executable(path: &Path) -> io::Result<()> {
    if path.metadata()?.is_dir() {
        return Err(io::Error::from_raw_os_error(libc::EACCES));
    }
    Ok(nix::unistd::faccessat(
        nix::fcntl::AT_FDCWD,
        path,
        nix::unistd::AccessFlags::X_OK,
        nix::fcntl::AtFlags::AT_EACCESS,
    )?)
}

/// Formats an OS error in lower case, without the `(os error N)` suffix.
pub fn format_errno(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn finds_programs_whose_paths_are_not_utf8() {
        let name = <OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(b"\xe4");
        let directory = tempfile::Builder::new().prefix(name).tempdir().unwrap();
        let program = directory.path().join(name);
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        assert_eq!(find_executable(name, directory.path()), Ok(program));
    }

    #[test]
    fn finds_executables_or_reports_why_not() {
        let directory = tempfile::tempdir().unwrap();
        let join = |name: &str| directory.path().join(name);
        fs::create_dir_all(join("bin/dir")).unwrap();
        for (name, mode) in [("bin/yes", 0o755), ("bin/no", 0o644)] {
            fs::write(join(name), "").unwrap();
            fs::set_permissions(join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let path = format!("/nowhere:{}", join("bin").display());
        let yes = join("bin/yes").display().to_string();
        let missing = join("x/y").display().to_string();
        let rows = [
            ("yes", Ok(yes.clone())),
            (yes.as_str(), Ok(yes.clone())),
            ("no", Err("exec: \"no\": permission denied".to_owned())),
            ("dir", Err("exec: \"dir\": permission denied".to_owned())),
            ("absent", Err("exec: \"absent\": executable file not found in $PATH".to_owned())),
            (
                missing.as_str(),
                Err(format!("exec: {missing:?}: stat {missing}: no such file or directory")),
            ),
            ("", Err("exec: no command: neither the Pod nor the image names a program".to_owned())),
        ];
        for (program, expected) in rows {
            assert_eq!(
                find_executable(program, &path).map(|found| found.display().to_string()),
                expected,
                "{program}"
            );
        }
    }
}
