//! ConfigMaps, Secrets and tokens that a Pod names, as plain data.
//!
//! In: the Pod. Out: which objects are wanted; the fetched data by name.
//! Never: a request (the shell fetches); secret data in a message.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, FileKeySelector, Node, PersistentVolume, PodSpec, Volume};

/// Names of the objects to fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    pub config_maps: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    pub tokens: BTreeSet<WantedToken>,
    /// It is known that none of them is in its file already.
    pub has_no_tokens_yet: bool,
    /// PersistentVolumeClaims, whose volumes are wanted.
    pub claims: BTreeSet<String>,
    /// Names of `ephemeral` volumes, whose claims are the Pod's own.
    pub own_claims: BTreeSet<String>,
}

/// A token of the Pod's account in one file of a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedToken {
    pub volume: String,
    pub path: String,
    /// None: the API server itself.
    pub audience: Option<String>,
    /// Seconds; None: the API's default.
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
        FileKey { volume: selector.volume_name.clone(), path: selector.path.clone(), key: selector.key.clone() }
    }
}

/// Data by object name and key; an object that does not exist is absent.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sources {
    pub config_maps: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// Keys of ConfigMaps that are `binaryData`: for files, not for variables.
    pub binary: BTreeSet<(String, String)>,
    pub secrets: BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    /// Values that `fileKeyRef` selects.
    pub file_values: BTreeMap<FileKey, String>,
    /// By volume and path.
    pub tokens: BTreeMap<(String, String), Vec<u8>>,
    /// The volume that a claim is bound to, by the claim's name, or why there is none for the Pod.
    pub volumes: BTreeMap<String, Result<PersistentVolume, String>>,
    /// This machine's, where one of `volumes` is not on every node.
    pub node: Node,
}

impl Wanted {
    /// Adds what a volume is made of.
    pub fn of_volume(&mut self, volume: &Volume) {
        self.config_maps.extend(volume.config_map.iter().map(|source| source.name.clone()));
        self.secrets.extend(volume.secret.iter().filter_map(|source| source.secret_name.clone()));
        self.claims.extend(volume.persistent_volume_claim.iter().map(|source| source.claim_name.clone()));
        self.own_claims.extend(volume.ephemeral.iter().map(|_| volume.name.clone()));
        for part in volume.projected.iter().flat_map(|source| source.sources.iter().flatten()) {
            self.config_maps.extend(part.config_map.iter().map(|source| source.name.clone()));
            self.secrets.extend(part.secret.iter().map(|source| source.name.clone()));
            self.tokens.extend(part.service_account_token.iter().map(|source| WantedToken {
                volume: volume.name.clone(),
                path: source.path.clone(),
                audience: source.audience.clone().filter(|audience| !audience.is_empty()),
                expiration_seconds: source.expiration_seconds,
            }));
        }
    }
}

/// What this container and the volumes it mounts refer to.
pub fn wanted(spec: &PodSpec, container: &Container) -> Wanted {
    let mut wanted = Wanted::default();
    for source in container.env_from.iter().flatten() {
        wanted.config_maps.extend(source.config_map_ref.iter().map(|reference| reference.name.clone()));
        wanted.secrets.extend(source.secret_ref.iter().map(|reference| reference.name.clone()));
    }
    for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
        wanted.config_maps.extend(source.config_map_key_ref.iter().map(|reference| reference.name.clone()));
        wanted.secrets.extend(source.secret_key_ref.iter().map(|reference| reference.name.clone()));
    }
    let mounted: BTreeSet<&str> = container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str()).collect();
    for volume in spec.volumes.iter().flatten().filter(|volume| mounted.contains(volume.name.as_str())) {
        wanted.of_volume(volume);
    }
    wanted
}
