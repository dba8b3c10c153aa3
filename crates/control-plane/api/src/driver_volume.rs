//! Inline volumes that need a storage driver: `csi` and the older cloud and network types.
//!
//! piecework runs no drivers. A node mounts the directory to which its administrator has mapped the
//! driver. Without one the Pod waits, as on a Kubernetes node that lacks the driver.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodSpec, Volume};
use piecework_json::Value;

/// Set by the agent on its Node: the drivers that it maps, separated by commas.
pub const DRIVERS_ANNOTATION: &str = "piecework.dev/volume-drivers";

/// The volume types that need a driver, each with its required fields.
const TYPES: &[(&str, &[&str])] = &[
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("azureFile", &["secretName", "shareName"]),
    ("cephfs", &["monitors"]),
    ("cinder", &["volumeID"]),
    ("csi", &["driver"]),
    ("fc", &[]),
    ("flexVolume", &["driver"]),
    ("flocker", &[]),
    ("gcePersistentDisk", &["pdName"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("quobyte", &["registry", "volume"]),
    ("rbd", &["monitors", "image"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("storageos", &["volumeName"]),
    ("vsphereVolume", &["volumePath"]),
];

/// Returns the required fields of a volume type, or `None` if it needs no driver.
pub(crate) fn find_required_fields(volume_type: &str) -> Option<&'static [&'static str]> {
    TYPES.iter().find(|(name, _)| *name == volume_type).map(|(_, fields)| *fields)
}

/// Returns whether a field of a volume is one of the types that need a driver.
pub fn needs_driver(volume_type: &str) -> bool {
    find_required_fields(volume_type).is_some()
}

/// The source of a volume that needs a driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverVolume {
    /// The `driver` of a `csi` or `flexVolume` source; otherwise the type, such as `azureFile`.
    pub driver: String,
    /// Its `volumeAttributes` or `options`; otherwise the source's own string fields.
    pub attributes: BTreeMap<String, String>,
    /// Whether the source forbids writes, whatever its mounts specify.
    pub read_only: bool,
}

impl DriverVolume {
    /// Reads an item of `spec.volumes`. Returns `None` if it needs no driver.
    pub fn parse(volume: &Value) -> Option<Self> {
        let &(name, _) = TYPES.iter().find(|(name, _)| volume[*name].is_object())?;
        let source = &volume[name];
        let (driver, attributes) = match name {
            "csi" => (source["driver"].as_str()?, &source["volumeAttributes"]),
            "flexVolume" => (source["driver"].as_str()?, &source["options"]),
            _ => (name, source),
        };
        let attributes = (attributes.as_object().into_iter().flatten())
            .filter_map(|(key, value)| Some((key.as_str().to_owned(), value.as_str()?.to_owned())))
            .collect();
        let read_only = source["readOnly"].as_bool() == Some(true);
        Some(Self { driver: driver.to_owned(), attributes, read_only })
    }

    /// Like [`Self::parse`], for a typed volume.
    pub fn from_volume(volume: &Volume) -> Option<Self> {
        // Nearly every Pod has one of these, so spare it the encoding.
        if volume.projected.is_some() {
            return None;
        }
        let spec = PodSpec { volumes: Some(vec![volume.clone()]), ..PodSpec::default() };
        let spec: Value = piecework_codec::to_value(&spec).ok()?;
        Self::parse(spec["volumes"].as_array()?.first()?)
    }

    /// Says how an administrator can provide the volume.
    pub fn suggest_mapping(&self) -> String {
        format!("start the server or agent with --volume-driver {}=DIR", self.driver)
    }
}
