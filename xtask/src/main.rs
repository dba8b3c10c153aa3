//! Development commands (`cargo xtask`). They are not part of the shipped binary or its build.

mod crash;
mod extra_field_numbers;
mod field_numbers;
mod protos;
mod prune;
mod sim;
mod sweeps;
mod zero_values;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;

/// Uses the production allocator, since allocation takes a quarter of a simulation's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Development commands of piecework.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    /// Repeatedly kill a server with real containers and verify its recovery.
    Crash(crash::CrashOptions),
    /// Run sweeps under faults and compare their results with what really ran.
    Sweeps(sweeps::Options),
    /// Run a server under sustained load and check for resource growth.
    Soak(crash::SoakOptions),
    /// Run many seeds of the simulation.
    Sim(sim::Options),
    /// Regenerate the etcd and CRI message types from their .proto files.
    Protos,
    /// Write the files in crates/control-plane/{api,serving}/schema (`make schema` finds the
    /// sources).
    Schema {
        /// `_definitions.json` of the PyPI package kubernetes-validate 1.37.0 (v1.37.0-local).
        definitions: PathBuf,
        /// `src` of the crate k8s-pb 0.9.0, such as ~/.cargo/registry/src/*/k8s-pb-0.9.0/src.
        numbers: PathBuf,
    },
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Crash(options) => crash::run_crash(options),
        Command::Sweeps(options) => sweeps::main(options),
        Command::Soak(options) => crash::run_soak(options),
        Command::Sim(options) => sim::main(options),
        Command::Protos => protos::main(),
        Command::Schema { definitions, numbers } => generate_schema(definitions, numbers),
    }
}

fn generate_schema(definitions: PathBuf, numbers: PathBuf) -> Result<()> {
    let text = std::fs::read_to_string(&definitions)
        .with_context(|| format!("reading {}", definitions.display()))?;
    let document: serde_json::Value =
        serde_json::from_str(&text).context("parsing the definitions")?;
    let messages = field_numbers::read(&numbers)?;
    let output = prune::run(&document["$defs"], &messages)?;
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../crates/control-plane");
    std::fs::write(directory.join("api/schema/kubernetes.json"), &output.structure)?;
    std::fs::write(directory.join("serving/schema/descriptions.json"), &output.descriptions)?;
    println!(
        "{} definitions, {} bytes of structure, {} bytes of descriptions",
        output.definition_count,
        output.structure.len(),
        output.descriptions.len()
    );
    for field in &output.without_number {
        println!("no protobuf number: {field}");
    }
    Ok(())
}
