#!/usr/bin/env bash
# cel 0.16.1 (Rust) evaluates these valid expressions differently from cel-go in Kubernetes 1.34:
#
# - `getHours()` uses the offset that the timestamp was written with. CEL specifies UTC: 22.
# - `orValue` evaluates its argument although there is a value. cel-go returns 1.
# - `\d` matches the digits of every script. In RE2, which CEL specifies, it is ASCII: false.
# - `string` never uses an exponent. cel-go returns "1e+06".
#
# piecework replaces these functions (crates/control-plane/api/src/expression).
#
# Output seen: the lines under EXPECTED below.
#
# Requires cargo.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q cel@=0.16.1
cat > src/main.rs <<'RUST'
fn main() {
    for source in [
        "timestamp('2027-01-03T00:30:00+02:00').getHours()",
        "optional.of(1).orValue({'a': 2}.b)",
        r"'\u0663'.matches(r'^\d$')",
        "string(1000000.0)",
    ] {
        let program = cel::Env::stdlib().compile(source).unwrap();
        println!("{source} -> {:?}", program.execute(&cel::Context::default()));
    }
}
RUST
CARGO_PROFILE_DEV_DEBUG=false cargo run -q | tee output
diff - output <<'EXPECTED'
timestamp('2027-01-03T00:30:00+02:00').getHours() -> Ok(Int(0))
optional.of(1).orValue({'a': 2}.b) -> Err(NoSuchKey("b"))
'\u0663'.matches(r'^\d$') -> Ok(Bool(true))
string(1000000.0) -> Ok(String("1000000"))
EXPECTED
