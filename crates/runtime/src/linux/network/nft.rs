//! Runs `nft`.
//!
//! In: a script. Out: all of it in force, or nothing.
//! Never: stops Pods from starting because `nft` is not installed (`Error::Unsupported` says what they lack).

use std::{
    io::Write,
    os::unix::process::CommandExt,
    process::{Command, Stdio},
};

use crate::{Error, bridge_netns};

/// Found through `PATH`, or where only administrators look.
const PROGRAM: &str = "nft";
const ADMINISTRATORS_PATH: &str = "/usr/sbin:/sbin";

/// Applies a script in one transaction.
pub fn run(script: &str) -> Result<(), Error> {
    nft(PROGRAM, script)
}

/// Whether the table has this chain.
pub fn has_chain(table: &str, chain: &str) -> Result<bool, Error> {
    match run(&format!("list chain ip {table} {chain}\n")) {
        Err(Error::Failed(_)) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Removes the table; fine if it is not there.
pub fn remove(table: &str) -> Result<(), Error> {
    match run(&format!("add table ip {table}\ndelete table ip {table}\n")) {
        Err(Error::Unsupported(_)) => Ok(()),
        result => result,
    }
}

/// Where programs that change networks are found.
pub fn search_path() -> String {
    format!("{}:{ADMINISTRATORS_PATH}", std::env::var("PATH").unwrap_or_default())
}

fn nft(program: &str, script: &str) -> Result<(), Error> {
    let mut command = Command::new(program);
    command.args(["-f", "-"]).env("PATH", search_path()).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    // A Ctrl-C is for this program, which may just be taking its network down.
    command.process_group(0);
    let start = || command.spawn();
    let child = bridge_netns::on(start);
    let mut child = match child {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Error::Unsupported(
                "nft is not installed, so Pods reach this host and each other, but no Service and nothing beyond: install the package `nftables`".into(),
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
        // The second line is the rule, which tells what a kernel lacks; "No such file or directory" does not.
        let first: Vec<&str> = text.lines().take(2).map(str::trim).collect();
        Err(Error::Failed(format!("nft: {}", if first.is_empty() { "failed without a message".into() } else { first.join(": ") })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_nft_the_text_says_what_to_install() {
        match nft("/nonexistent/nft", "") {
            Err(Error::Unsupported(text)) => assert!(text.contains("install the package `nftables`"), "{text}"),
            other => panic!("{other:?}"),
        }
    }
}
