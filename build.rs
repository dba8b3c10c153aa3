//! Names the commit in the version, and links debug builds at a fixed address.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = env!("CARGO_PKG_VERSION");
    match find_commit() {
        Some(commit) => println!("cargo::rustc-env=FULL_VERSION={version} ({commit})"),
        None => println!("cargo::rustc-env=FULL_VERSION={version}"),
    }

    // An unoptimized binary has 600,000 relocations. The loader would apply them whenever a test
    // starts a command, a shim or a runner. Release builds remain position-independent.
    let is_set_to = |name, value| env::var(name).is_ok_and(|actual| actual == value);
    if is_set_to("PROFILE", "debug") && is_set_to("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}

/// Returns `None` outside a checkout, also if the sources lie in another project's repository.
fn find_commit() -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("--git-dir=.git").args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    // Git appends to this log whenever the checked-out commit changes.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&log).exists() {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}
