//! Named moments to die at: right before or right after the server's n-th sync. What it has written and told by then is exactly known, and
//! each stage of a controller's plan ends with such a moment. And a disk that fails for a while.
//!
//! In: a directory. Out: a library that is loaded into the server (`syncs.c`). Never: a part in what is shipped.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use rand::{Rng, rngs::StdRng};

const SOURCE: &str = include_str!("syncs.c");
/// A server syncs a dozen times while it starts; then each write of the workload costs one at most.
const LATEST_SYNC: u32 = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    after: bool,
    /// From 1 on.
    sync: u32,
}

impl Moment {
    pub fn choose(random: &mut StdRng) -> Self {
        Moment { after: random.random_bool(0.5), sync: random.random_range(1..=LATEST_SYNC) }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", if self.after { "after" } else { "before" }, self.sync)
    }
}

/// Builds the library with the machine's C compiler, which building the server needs too.
pub fn library(directory: &Path) -> Result<PathBuf> {
    let (source, library) = (directory.join("syncs.c"), directory.join("syncs.so"));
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
        let directory = std::env::temp_dir().join(format!("piecework-syncs-{}", std::process::id()));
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
        let outcome = [synced("before 1", "a"), synced("after 1", "b"), synced("before 2", "c")];
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(outcome, [false, false, true]);
    }
}
