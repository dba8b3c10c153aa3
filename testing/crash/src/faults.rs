//! What the machine can do to a server: end it at a sync, let its disk fail for a while, set its clock.
//!
//! In: a directory. Out: a library that is loaded into the server (`faults.c`). Never: a part in what is shipped.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

const SOURCE: &str = include_str!("faults.c");

/// Builds the library with the machine's C compiler, which building the server needs too.
pub fn library(directory: &Path) -> Result<PathBuf> {
    let (source, library) = (directory.join("faults.c"), directory.join("faults.so"));
    fs::write(&source, SOURCE)?;
    let output = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).output().context("run cc")?;
    ensure!(output.status.success(), "cc: {}", String::from_utf8_lossy(&output.stderr));
    Ok(library)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn dies_at_its_moment() {
        let directory = std::env::temp_dir().join(format!("piecework-faults-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let library = library(&directory).unwrap();
        // `dd` syncs its file once; a shell before it would be the process that is meant.
        let synced = |when: &str, file: &str| {
            let target = directory.join(file);
            let status = Command::new("dd")
                .args(["if=/dev/null", "conv=fsync", &format!("of={}", target.display())])
                .env("LD_PRELOAD", &library)
                .env("PIECEWORK_DIES", when)
                .output()
                .unwrap()
                .status;
            status.success()
        };
        let outcome = [synced("before 1 *", "a"), synced("after 1 */b", "b"), synced("before 2 *", "c"), synced("before 1 */b", "d")];
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(outcome, [false, false, true, true]);
    }
}
