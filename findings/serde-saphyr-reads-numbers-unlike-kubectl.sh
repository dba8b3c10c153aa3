#!/usr/bin/env bash
# serde-saphyr 3.3.0 (Rust), with `legacy_octal_numbers`: `08` becomes a string, and an unquoted
# hexadecimal ID of 80 bits makes a document unreadable as a `serde_json::Value`. kubectl reads the
# first as 8 and the second as a string, and so does serde-saphyr 2.2.0. piecework therefore uses
# version 2 for the YAML bodies of API requests.
#
# Output seen:
#   2.2.0: 08 -> 8.0
#   2.2.0: 0x1234567890abcdef1234 -> "0x1234567890abcdef1234"
#   3.3.0: 08 -> "08"
#   3.3.0: 0x1234567890abcdef1234 -> error
#
# Requires cargo.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q serde_json@=1.0.158
cat > src/main.rs <<'RUST'
fn main() {
    for text in ["08", "0x1234567890abcdef1234"] {
        let options = serde_saphyr::options! { legacy_octal_numbers: true };
        match serde_saphyr::from_str_with_options::<serde_json::Value>(text, options) {
            Ok(value) => println!("{text} -> {value}"),
            Err(_) => println!("{text} -> error"),
        }
    }
}
RUST
for version in 2.2.0 3.3.0; do
  cargo add -q serde-saphyr@=$version
  cargo run -q | sed "s/^/$version: /"
done | tee output
diff - output <<'EXPECTED'
2.2.0: 08 -> 8.0
2.2.0: 0x1234567890abcdef1234 -> "0x1234567890abcdef1234"
3.3.0: 08 -> "08"
3.3.0: 0x1234567890abcdef1234 -> error
EXPECTED
