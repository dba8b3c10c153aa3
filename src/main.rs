//! The `piecework` binary.

use std::process::ExitCode;

use piecework::{
    cli::help,
    commands,
    config::{self, Environment},
    process,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(code) = process::bootstrap() {
        return code;
    }
    let args = std::env::args_os().collect();
    match config::parse(help::build_command(), args, &Environment::capture()) {
        Ok(arguments) => commands::execute(arguments),
        Err(error) => error.exit(),
    }
}
