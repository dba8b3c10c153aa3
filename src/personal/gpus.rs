//! The GPUs that the user has listed for a personal server. They hold for all later starts.

use std::{collections::BTreeMap, env, path::Path};

use anyhow::Context;
use piecework_agent::VisibleGpus;
use piecework_fs::private;

use super::enclosure::Enclosure;

const FILE: &str = "personal-gpus.json";

/// The values of variables such as `CUDA_VISIBLE_DEVICES`, by name.
pub type GpuVariables = BTreeMap<String, String>;

/// Returns the lists that the user has set, as opposed to those of an item or an allocation.
pub(super) fn read_environment() -> GpuVariables {
    let is_own = Enclosure::detect().is_none();
    let read = |name: &str| env::var(name).ok().filter(|list| !list.is_empty() && is_own);
    VisibleGpus::new(read, false).iter().map(|(name, list)| (name.into(), list.into())).collect()
}

/// Returns the stored lists, if there are any.
pub fn read(data_dir: &Path) -> anyhow::Result<Option<GpuVariables>> {
    let path = data_dir.join(FILE);
    let describe = || format!("cannot read {}", path.display());
    let text = private::read(&path).with_context(describe)?;
    text.map(|text| serde_json::from_str(&text)).transpose().with_context(describe)
}

pub(super) fn write(data_dir: &Path, variables: &GpuVariables) -> anyhow::Result<()> {
    let path = data_dir.join(FILE);
    private::write(&path, &serde_json::to_string(variables)?)
        .with_context(|| format!("failed to write {}", path.display()))
}

pub(super) fn format(variables: &GpuVariables) -> String {
    Vec::from_iter(variables.iter().map(|(name, list)| format!("{name}={list}"))).join(" ")
}
