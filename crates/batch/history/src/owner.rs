//! Reserves an archive for one host if locks cannot keep the others out.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::Path,
};

use crate::directory::list_generations;

/// Fails unless this host may use the archive. Requires the archive's lock.
pub(crate) fn claim(root: &Path, has_global_locks: bool) -> io::Result<()> {
    let path = root.join("owner");
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let reason = match fs::read_to_string(&path) {
        Ok(owner) if owner.trim() == host => return Ok(()),
        // An earlier write of the file failed, on a full disk for example.
        Ok(owner) if owner.is_empty() => return fs::write(path, host),
        Ok(owner) => format!("it belongs to the host {:?}", owner.trim()),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Err(_) if has_global_locks => return Ok(()),
        Err(_) if list_generations(root)?.is_empty() => {
            let mut file = File::create_new(path)?;
            file.write_all(host.as_bytes())?;
            return file.sync_all();
        }
        // Hosts whose locks work, such as the file server, leave no sign that they have it open.
        Err(_) => "another host may be using it".to_owned(),
    };
    Err(io::Error::other(format!(
        "{reason}, and its file locks may not work across hosts; use a local --data-dir, or stop \
         piecework on the other hosts and run `uname -n > {}`",
        path.display()
    )))
}
