//! Builds the test-only `LD_PRELOAD` fault injection library (`faults.c`).
//!
//! The library can kill a server at a sync, make its disk fail temporarily and shift its clock.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

const SOURCE: &str = include_str!("faults.c");

/// Compiles the library into `directory` and returns its path. Uses `cc`, which the server build
/// already requires.
pub fn build_library(directory: &Path) -> Result<PathBuf> {
    let source = directory.join("faults.c");
    let library = directory.join("faults.so");
    fs::write(&source, SOURCE)?;
    let output = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&source)
        .output()
        .context("failed to run cc")?;
    ensure!(output.status.success(), "cc: {}", String::from_utf8_lossy(&output.stderr));
    Ok(library)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn kills_process_at_selected_sync() {
        let directory =
            std::env::temp_dir().join(format!("piecework-faults-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let library = build_library(&directory).unwrap();
        // `dd` syncs its file once. Run it directly, or the library would target the parent shell.
        let survives = |trigger: &str, file: &str| {
            let target = directory.join(file);
            let status = Command::new("dd")
                .args(["if=/dev/null", "conv=fsync", &format!("of={}", target.display())])
                .env("LD_PRELOAD", &library)
                .env("PIECEWORK_DIES", trigger)
                .output()
                .unwrap()
                .status;
            status.success()
        };
        let outcome = [
            survives("before 1 *", "a"),
            survives("after 1 */b", "b"),
            survives("before 2 *", "c"),
            survives("before 1 */b", "d"),
        ];
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!(outcome, [false, false, true, true]);
    }
}
