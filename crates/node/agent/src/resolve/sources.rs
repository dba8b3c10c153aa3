//! Collects a Pod's references to ConfigMaps, Secrets, tokens and claims, and holds the data that
//! the worker fetches for them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    ConfigMap, Container, FileKeySelector, Node, PersistentVolume, PodSpec, Secret, Volume,
};

/// Names of the objects to fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceRefs {
    pub config_maps: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    pub tokens: BTreeSet<TokenRef>,
    /// Set if none of the tokens has been written to its file yet.
    pub has_no_tokens_yet: bool,
    /// Names of PersistentVolumeClaims.
    pub claims: BTreeSet<String>,
    /// Names of `ephemeral` volumes, whose claims the Pod owns.
    pub ephemeral_claims: BTreeSet<String>,
}

/// A ServiceAccount token projected into a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenRef {
    pub volume: String,
    pub path: String,
    /// `None` means the API server's audience.
    pub audience: Option<String>,
    /// `None` means the API default.
    pub expiration_seconds: Option<i64>,
}

/// One key of an env file in an `emptyDir` volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileKey {
    volume: String,
    path: String,
    key: String,
}

impl From<&FileKeySelector> for FileKey {
    fn from(selector: &FileKeySelector) -> Self {
        FileKey {
            volume: selector.volume_name.clone(),
            path: selector.path.clone(),
            key: selector.key.clone(),
        }
    }
}

/// Why a claim has no usable volume. The messages follow upstream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error("failed to fetch PVC from API server: persistentvolumeclaims {0:?} not found")]
    Missing(String),
    #[error("{reason}")]
    NotOwned { reason: String },
    #[error("PVC is being deleted")]
    BeingDeleted,
    #[error("PVC is not bound")]
    NotBound,
    #[error("PVC has empty pvc.Spec.VolumeName")]
    NoVolumeName,
    #[error("failed to fetch PV {0} from API server: persistentvolumes {0:?} not found")]
    VolumeMissing(String),
    #[error("found PV object {0} but it is not bound to the claim")]
    VolumeNotBound(String),
}

/// Data by object name and key; an object that does not exist is absent.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sources {
    pub config_maps: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// (ConfigMap, key) pairs from `binaryData`, which is valid only for files.
    pub binary: BTreeSet<(String, String)>,
    pub secrets: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// Values that `fileKeyRef` selects.
    pub file_values: BTreeMap<FileKey, String>,
    /// By volume and path.
    pub tokens: BTreeMap<(String, String), Vec<u8>>,
    /// Each claim's bound volume or error, by claim name.
    pub volumes: BTreeMap<String, Result<PersistentVolume, ClaimError>>,
    /// This Node. Fetched only if one of `volumes` has node affinity.
    pub node: Node,
}

impl Sources {
    /// Adds the text and binary data of a ConfigMap.
    pub fn add_config_map(&mut self, name: &str, config_map: &ConfigMap) {
        let data = self.config_maps.entry(name.to_owned()).or_default();
        for (key, value) in config_map.data.iter().flatten() {
            data.insert(key.clone(), value.clone().into_bytes());
        }
        for (key, value) in config_map.binary_data.iter().flatten() {
            data.insert(key.clone(), value.0.clone());
            self.binary.insert((name.to_owned(), key.clone()));
        }
    }

    /// Adds the data of a Secret.
    pub fn add_secret(&mut self, name: &str, secret: &Secret) {
        let data = secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone()));
        self.secrets.insert(name.to_owned(), data.collect());
    }
}

impl SourceRefs {
    /// Adds the references of a volume.
    pub fn add_volume(&mut self, volume: &Volume) {
        self.config_maps.extend(volume.config_map.iter().map(|source| source.name.clone()));
        self.secrets.extend(volume.secret.iter().filter_map(|source| source.secret_name.clone()));
        self.claims
            .extend(volume.persistent_volume_claim.iter().map(|source| source.claim_name.clone()));
        self.ephemeral_claims.extend(volume.ephemeral.iter().map(|_| volume.name.clone()));
        for part in volume.projected.iter().flat_map(|source| source.sources.iter().flatten()) {
            self.config_maps.extend(part.config_map.iter().map(|source| source.name.clone()));
            self.secrets.extend(part.secret.iter().map(|source| source.name.clone()));
            self.tokens.extend(part.service_account_token.iter().map(|source| TokenRef {
                volume: volume.name.clone(),
                path: source.path.clone(),
                audience: source.audience.clone().filter(|audience| !audience.is_empty()),
                expiration_seconds: source.expiration_seconds,
            }));
        }
    }
}

/// Collects the references of a container and the volumes that it mounts.
pub fn collect_refs(spec: &PodSpec, container: &Container) -> SourceRefs {
    let mut refs = SourceRefs::default();
    for source in container.env_from.iter().flatten() {
        refs.config_maps
            .extend(source.config_map_ref.iter().map(|reference| reference.name.clone()));
        refs.secrets.extend(source.secret_ref.iter().map(|reference| reference.name.clone()));
    }
    for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref())
    {
        refs.config_maps
            .extend(source.config_map_key_ref.iter().map(|reference| reference.name.clone()));
        refs.secrets.extend(source.secret_key_ref.iter().map(|reference| reference.name.clone()));
    }
    let mounted: BTreeSet<&str> =
        container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str()).collect();
    for volume in
        spec.volumes.iter().flatten().filter(|volume| mounted.contains(volume.name.as_str()))
    {
        refs.add_volume(volume);
    }
    refs
}
