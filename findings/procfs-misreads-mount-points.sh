#!/usr/bin/env bash
# procfs 0.18.0 (Rust): `MountInfo::mount_point` is a `PathBuf` that keeps the kernel's octal
# escapes, so a mount at "/a b" gets a path that does not exist. One mount point that is not UTF-8
# makes the whole table an error. piecework therefore keeps its own parser
# (crates/node/runtime/src/mounts.rs).
#
# Output seen:
#   plain -> Some(["/", "/a"])
#   space -> Some(["/", "/a\\040b"])
#   Latin-1 -> None
#
# Requires cargo.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q procfs-core@=0.18.0 --no-default-features
cat > src/main.rs <<'RUST'
use procfs_core::{FromRead, process::MountInfos};

fn main() {
    let root = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n".as_slice();
    for (name, path) in [("plain", &b"/a"[..]), ("space", br"/a\040b"), ("Latin-1", b"/caf\xe9")] {
        let table = [root, b"2 1 0:30 / ", path, b" rw - tmpfs tmpfs rw\n"].concat();
        let mounts = MountInfos::from_read(&*table).ok();
        let paths = mounts.map(|all| Vec::from_iter(all.into_iter().map(|one| one.mount_point)));
        println!("{name} -> {paths:?}");
    }
}
RUST
cargo run -q | tee output
diff - output <<'EXPECTED'
plain -> Some(["/", "/a"])
space -> Some(["/", "/a\\040b"])
Latin-1 -> None
EXPECTED
