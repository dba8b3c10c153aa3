#!/usr/bin/env bash
# mimalloc 3.7.3 (Rust): the `no_thp` feature disables transparent huge pages for the whole process
# before `main`, and every program that the process starts inherits that. In 0.1.52, the same
# feature affects only the allocator. A launcher of compute jobs must therefore enable them again,
# as piecework does in src/process/mod.rs.
#
# Output seen:
#   0.1.52 THP_enabled: 1
#   3.7.3 THP_enabled: 0
#
# Requires cargo, a C compiler, and Linux with transparent huge pages.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
for version in 0.1.52 3.7.3; do
  cargo new -q --name finding --vcs none $version
  cargo add -q --manifest-path $version/Cargo.toml mimalloc@=$version --features no_thp
  cat > $version/src/main.rs <<'RUST'
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut child = std::process::Command::new("grep");
    child.args(["THP_enabled", "/proc/self/status"]).status().unwrap();
}
RUST
  echo "$version $(cargo run -q --manifest-path $version/Cargo.toml | tr '\t' ' ')"
done | tee output
diff - output <<'EXPECTED'
0.1.52 THP_enabled: 1
3.7.3 THP_enabled: 0
EXPECTED
