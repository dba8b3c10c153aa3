#!/usr/bin/env bash
# tokio-postgres 0.7.19 (Rust): `connect_timeout` limits only the TCP handshake, as its documentation
# says, while the same URL parameter of libpq limits each host's whole login. A host that accepts the
# connection and stays silent therefore keeps the library from trying the next one. piecework gives
# it one address at a time (crates/batch/history/src/login.rs).
#
# Output seen, with a silent first host, a closed second one and connect_timeout=2:
#   psql: tried the second host
#   tokio-postgres: still at the first host after 6 s
#
# Requires cargo and psql.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q tokio-postgres@=0.7.19
cargo add -q tokio@1 --features macros,rt,time
cat > src/main.rs <<'RUST'
use std::{net::TcpListener, process::Command, time::Duration};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let first = silent.local_addr().unwrap();
    let url = format!("postgresql://u@{first},127.0.0.1:1/db?connect_timeout=2");
    let psql = Command::new("psql").arg(&url).output().unwrap();
    if String::from_utf8_lossy(&psql.stderr).contains("port 1 failed") {
        println!("psql: tried the second host");
    }
    let login = tokio_postgres::connect(&url, tokio_postgres::NoTls);
    match tokio::time::timeout(Duration::from_secs(6), login).await {
        Ok(_) => println!("tokio-postgres: tried the second host"),
        Err(_) => println!("tokio-postgres: still at the first host after 6 s"),
    }
}
RUST
cargo run -q | tee output
diff - output <<'EXPECTED'
psql: tried the second host
tokio-postgres: still at the first host after 6 s
EXPECTED
