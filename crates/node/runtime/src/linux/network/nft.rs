//! Runs `nft` scripts atomically.
//!
//! A missing `nft` is reported as `Error::Unsupported`, so that callers can still start Pods.

use std::{io::Write, process::Stdio};

use crate::{Error, bridge_netns, host::programs::build_command};

/// Looked up in `PATH` and `SBIN_PATH`.
const PROGRAM: &str = "nft";

/// Applies a script in one transaction.
///
/// # Errors
///
/// Fails if `nft` cannot be run or rejects the script.
pub fn run(script: &str) -> Result<(), Error> {
    run_with(PROGRAM, script)
}

/// Returns whether the table has this chain.
pub fn has_chain(table: &str, chain: &str) -> Result<bool, Error> {
    match run(&format!("list chain ip {table} {chain}\n")) {
        Err(Error::Failed(_)) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Removes the table if it exists.
///
/// # Errors
///
/// Fails if `nft` is installed but fails.
pub fn remove(table: &str) -> Result<(), Error> {
    match run(&format!("add table ip {table}\ndelete table ip {table}\n")) {
        Err(Error::Unsupported(_)) => Ok(()),
        result => result,
    }
}

fn run_with(program: &str, script: &str) -> Result<(), Error> {
    let child = build_command(program).and_then(|mut command| {
        command
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        bridge_netns::run(|| command.spawn())
    });
    let mut child = match child {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Error::Unsupported(
                "nft is not installed, so Pods cannot reach Services or external networks: \
                 install the package `nftables`"
                    .into(),
            ));
        }
        Err(source) => return Err(Error::Io { context: "start nft".into(), source }),
        Ok(child) => child,
    };
    let io = |source| Error::Io { context: "run nft".into(), source };
    if let Some(mut input) = child.stdin.take() {
        input.write_all(script.as_bytes()).map_err(io)?;
    }
    let output = child.wait_with_output().map_err(io)?;
    if output.status.success() {
        Ok(())
    } else {
        let text = String::from_utf8_lossy(&output.stderr);
        // Include the second line, the failing rule. "No such file or directory" alone does not
        // reveal which kernel feature is missing.
        let first_lines: Vec<&str> = text.lines().take(2).map(str::trim).collect();
        Err(Error::Failed(format!(
            "nft: {}",
            if first_lines.is_empty() {
                "failed without a message".into()
            } else {
                first_lines.join(": ")
            }
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_nft_error_names_the_package() {
        match run_with("/nonexistent/nft", "") {
            Err(Error::Unsupported(text)) => {
                assert!(text.contains("install the package `nftables`"), "{text}")
            }
            other => panic!("{other:?}"),
        }
    }
}
