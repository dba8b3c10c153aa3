//! The variables with which a user or a batch system selects GPUs.

use std::{collections::BTreeMap, path::Path};

use crate::{Device, DeviceId, Inventory};

const NVIDIA: &str = "nvidia.com/gpu";
const AMD: &str = "amd.com/gpu";
/// Each kind of GPU, and the variable that selects among its devices.
const VARIABLES: [(&str, &str); 2] =
    [(NVIDIA, "CUDA_VISIBLE_DEVICES"), (AMD, "ROCR_VISIBLE_DEVICES")];

/// The values of `CUDA_VISIBLE_DEVICES` and `ROCR_VISIBLE_DEVICES`. By default, neither is set.
#[derive(Debug, Clone, Default)]
pub struct VisibleGpus {
    /// By variable.
    values: BTreeMap<&'static str, String>,
    has_only_amd_driver: bool,
}

impl VisibleGpus {
    /// Looks up the variables. The driver decides the vendor if both have the same value.
    pub fn new(read_variable: impl Fn(&str) -> Option<String>, has_only_amd_driver: bool) -> Self {
        let values = VARIABLES.iter().filter_map(|(_, name)| Some((*name, read_variable(name)?)));
        Self { values: values.collect(), has_only_amd_driver }
    }

    /// Returns the name and value of each variable that is set.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values.iter().map(|(name, value)| (*name, value.as_str()))
    }
}

impl Inventory {
    /// Offers exactly the `visible` GPUs of each kind whose variable is set. `is_denied` tells
    /// whether a device cgroup hides a node from this process.
    pub fn select_visible(&mut self, visible: &VisibleGpus, is_denied: impl Fn(&Path) -> bool) {
        // Unless told the vendor, Slurm lists the same GPUs in both variables.
        let [cuda, rocr] = VARIABLES.map(|(_, name)| visible.values.get(name));
        let absent_kind = match [NVIDIA, AMD].map(|kind| self.kinds.contains_key(kind)) {
            _ if cuda != rocr => None,
            [true, true] => None,
            [false, has_amd_spec] if has_amd_spec || visible.has_only_amd_driver => Some(NVIDIA),
            _ => Some(AMD),
        };
        for (kind, variable) in VARIABLES {
            if let Some(value) = visible.values.get(variable).filter(|_| absent_kind != Some(kind))
            {
                let devices = self.select_kind(kind, &parse_selectors(value), &is_denied);
                self.kinds.insert(kind.into(), devices);
            }
        }
    }

    fn select_kind(
        &self,
        kind: &str,
        selectors: &[&str],
        is_denied: &impl Fn(&Path) -> bool,
    ) -> Vec<Device> {
        let mut devices = self.devices(kind).to_vec();
        devices.iter_mut().for_each(|device| device.is_offered = false);
        for selector in selectors {
            let entry = self.find_selected(kind, selector, is_denied);
            let found = entry.and_then(|id| devices.iter_mut().find(|known| known.id.is_same(id)));
            let Some(device) = found else {
                // It may be any device of the spec, so none of them can be given or denied.
                return selectors.iter().map(|each| Device::without_spec(kind, each)).collect();
            };
            device.is_offered = true;
            device.selector = Some((*selector).to_owned());
        }
        devices
    }

    fn find_selected(
        &self,
        kind: &str,
        selector: &str,
        is_denied: &impl Fn(&Path) -> bool,
    ) -> Option<&DeviceId> {
        let Ok(position) = selector.parse::<u8>() else {
            // A UUID may be abbreviated.
            let prefix = format!("{kind}={selector}");
            let mut matches = self.entries.iter().filter(|id| id.name.starts_with(&prefix));
            return matches.next().filter(|_| matches.next().is_none());
        };
        // The libraries number only the GPUs that they can open.
        (0..=u8::MAX)
            .map(|index| self.entries.iter().find(|id| id.name == format!("{kind}={index}")))
            .filter(|entry| !entry.is_some_and(|id| id.nodes.iter().any(|node| is_denied(node))))
            .nth(position.into())?
    }

    /// Returns the variables that limit a host process to the GPUs among these CDI `names`.
    /// `is_restricted` means that it cannot open the nodes of the other devices.
    pub fn build_gpu_variables(
        &self,
        names: &[String],
        is_restricted: bool,
    ) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        for (kind, variable) in VARIABLES {
            let Some(devices) = self.kinds.get(kind) else { continue };
            let allocated = devices.iter().filter(|device| names.contains(&device.id.name));
            let selectors = allocated.enumerate().map(|(position, device)| {
                let selector = self.find_selector(device);
                let is_renumbered =
                    is_restricted && !device.id.nodes.is_empty() && !is_uuid(selector);
                if is_renumbered { position.to_string() } else { selector.to_owned() }
            });
            variables.push((variable.to_owned(), Vec::from_iter(selectors).join(",")));
        }
        variables
    }

    /// Prefers a name that the libraries understand, unlike the `0:1` of a MIG instance.
    fn find_selector<'a>(&'a self, device: &'a Device) -> &'a str {
        let mut names = self.list_aliases(device).map(DeviceId::short_name);
        let selector = device.selector.as_deref().or_else(|| names.find(|name| is_selector(name)));
        selector.unwrap_or(device.id.short_name())
    }
}

/// As in CUDA, the list ends before its first invalid entry, such as `-1`.
fn parse_selectors(value: &str) -> Vec<&str> {
    let mut selectors = Vec::new();
    for selector in value.split(',').map(str::trim).take_while(|entry| is_selector(entry)) {
        if !selectors.contains(&selector) {
            selectors.push(selector);
        }
    }
    selectors
}

fn is_selector(text: &str) -> bool {
    text.parse::<u8>().is_ok() || is_uuid(text)
}

fn is_uuid(text: &str) -> bool {
    text.starts_with("GPU-") || text.starts_with("MIG-")
}
