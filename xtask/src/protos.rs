//! Generates the etcd and CRI message types from their `.proto` files.
//!
//! The output is checked in, so building piecework needs neither `protoc` nor a build script.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use prost_build::{Config, Module};

/// Each schema and its generated file, relative to the workspace root.
const TARGETS: [(&str, &str); 2] = [
    (
        "crates/control-plane/store/proto/etcd.proto",
        "crates/control-plane/store/src/etcd/proto/generated.rs",
    ),
    ("crates/node/runtime/proto/cri.proto", "crates/node/runtime/src/cri/proto/generated.rs"),
];

/// Regenerates every file in [`TARGETS`].
pub fn main() -> Result<()> {
    for (schema, output) in TARGETS {
        fs::write(workspace_root().join(output), generate(schema)?)
            .with_context(|| format!("failed to write {output}"))?;
    }
    Ok(())
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn generate(schema: &str) -> Result<String> {
    let descriptors = protox::compile([schema], [workspace_root()])
        .with_context(|| format!("failed to compile {schema}"))?;
    let requests = descriptors
        .file
        .into_iter()
        .map(|file| (Module::from_protobuf_package_name(file.package()), file));
    let modules = Config::new()
        .btree_map(["."])
        // `Bytes` lets the store share these buffers instead of copying them.
        .bytes([".etcdserverpb.KeyValue", ".etcdserverpb.PutRequest.value"])
        .generate(requests.collect())?;
    let code =
        modules.into_values().next().with_context(|| format!("{schema} defines no messages"))?;
    Ok(format!("//! Do not edit. Change `{schema}` and run `cargo xtask protos`.\n{code}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_code_is_current() {
        for (schema, output) in TARGETS {
            let checked_in = fs::read_to_string(workspace_root().join(output)).unwrap();
            assert!(
                checked_in == generate(schema).unwrap(),
                "{output} is stale; run `cargo xtask protos`"
            );
        }
    }
}
