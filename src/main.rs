//! The `piecework` binary.

use std::process::ExitCode;

use clap::Parser;
use piecework::{cli::Arguments, commands, process};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = process::bootstrap() {
        return code;
    }
    commands::execute(Arguments::parse())
}
