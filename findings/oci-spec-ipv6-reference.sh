#!/usr/bin/env bash
# oci-spec 0.10.0 (Rust): `Reference` rejects an image reference whose registry is a bracketed IPv6
# address, although the reference grammar of the distribution project allows it. The same reference
# with an IPv4 address parses. piecework therefore keeps its own parser
# (crates/node/images/src/oci/reference.rs).
#
# Output seen:
#   127.0.0.1:5000/tool:1 -> Ok("127.0.0.1:5000")
#   [::1]:5000/tool:1 -> Err(ReferenceInvalidFormat)
#
# Requires cargo.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q oci-spec@=0.10.0 --no-default-features --features distribution
cat > src/main.rs <<'RUST'
fn main() {
    for text in ["127.0.0.1:5000/tool:1", "[::1]:5000/tool:1"] {
        let parsed = text.parse::<oci_spec::distribution::Reference>();
        println!("{text} -> {:?}", parsed.map(|reference| reference.registry().to_owned()));
    }
}
RUST
cargo run -q | tee output
diff - output <<'EXPECTED'
127.0.0.1:5000/tool:1 -> Ok("127.0.0.1:5000")
[::1]:5000/tool:1 -> Err(ReferenceInvalidFormat)
EXPECTED
