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
    let args: Vec<_> = std::env::args_os().collect();
    let command = help::summarize(help::build_command(), &args);
    match config::parse(command, args, &Environment::capture()) {
        Ok(arguments) => commands::execute(arguments),
        Err(error) => error.exit(),
    }
}
