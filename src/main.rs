//! The `piecework` binary.

use std::process::ExitCode;

use clap::FromArgMatches;
use piecework::{
    cli::{Arguments, help},
    commands, process,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = process::bootstrap() {
        return code;
    }
    let matches = help::build_command().get_matches();
    commands::execute(Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()))
}
