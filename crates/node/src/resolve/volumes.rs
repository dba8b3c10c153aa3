//! Volumes of a Pod as directories on this machine, and their mounts.
//!
//! In: the Pod, the fetched ConfigMaps and Secrets, the directory of its volumes. Out: what to make, and where to mount it.
//! Never: I/O; a file outside the volume's directory.

use std::cell::Cell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, EmptyDirVolumeSource, KeyToPath, PodSpec, Volume, VolumeMount};
use piecework_api::quantity::Quantity;
use piecework_runtime::Mount;

use super::projected::{Origin, downward_api, projected};
use super::{ConfigError, Unmade};
use super::{claims, expand};
use crate::limits::CONTAINER_FILES_BYTES;
use crate::pod::resources;

/// Mode of files of a ConfigMap or Secret when none is given.
pub(super) const DEFAULT_FILE_MODE: i32 = 0o644;

/// Everyone may write to an emptyDir, as the API promises: containers may run as any user.
const EMPTY_DIR_MODE: u32 = 0o777;
/// What a file takes beside its content, however small it is.
const FILE_OVERHEAD_BYTES: usize = 4096;
/// Longest `subPath`, in bytes (the kernel's PATH_MAX, with the end).
const SUB_PATH_BYTES: usize = 4095;

/// What has to exist before a container that mounts the volume starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preparation {
    /// An empty directory, made once. `memory`: a filesystem in memory of at most so many bytes.
    EmptyDir { path: PathBuf, group: Option<u32>, mode: u32, memory: Option<u64> },
    /// A directory of files; written anew where they differ.
    Files { path: PathBuf, files: Vec<File>, group: Option<u32> },
    /// Files that were written before and cannot be made anew, as when their ConfigMap is gone: they stay as they are.
    Kept,
    /// A directory that outlives the Pod, given to its group. `on_mismatch`: only when that was not done before.
    Shared { path: PathBuf, kind: HostPathKind, group: Option<u32>, on_mismatch: bool },
    /// A path of the machine, checked or made as its type says.
    HostPath { path: PathBuf, kind: HostPathKind },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// Below the volume, never outside.
    pub path: PathBuf,
    pub content: Vec<u8>,
    pub mode: u32,
    /// None: the machine's root.
    pub owner: Option<u32>,
}

/// Counts what the files of one container's volumes take: first in the server's own memory, then in what all Pods share.
#[derive(Debug, Default)]
pub struct Taken(Cell<usize>);

impl Taken {
    /// Asked before a content is copied.
    pub(super) fn add(&self, content: &[u8]) -> Result<(), ConfigError> {
        let taken = self.0.get().saturating_add(content.len()).saturating_add(FILE_OVERHEAD_BYTES);
        self.0.set(taken);
        if taken > CONTAINER_FILES_BYTES {
            return Err(ConfigError(format!("files of more than {CONTAINER_FILES_BYTES} bytes in the volumes of one container")));
        }
        Ok(())
    }
}

/// `hostPath.type` (API reference, HostPathVolumeSource), or what a `local` volume has to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPathKind {
    Unchecked,
    DirectoryOrCreate,
    Directory,
    FileOrCreate,
    File,
    Socket,
    CharDevice,
    BlockDevice,
    /// A directory that nobody makes.
    Local,
}

/// One volume as a container gets it.
pub(super) struct Prepared {
    /// As messages call it.
    pub name: String,
    pub preparation: Preparation,
    pub source: PathBuf,
    pub read_only: bool,
}

/// What to prepare and mount for one container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// One for each volume, with the name that messages call it: that behind a claim has its own.
    pub preparations: Vec<(String, Preparation)>,
    /// In the order of `volumeMounts`.
    pub mounts: Vec<Mount>,
}

/// The group that volumes belong to.
pub fn group(spec: &PodSpec) -> Option<u32> {
    spec.security_context.as_ref().and_then(|context| context.fs_group).and_then(|group| u32::try_from(group).ok())
}

/// Where the volumes of one Pod are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Places {
    /// What the Pod writes.
    pub volumes: PathBuf,
    /// What the API's objects say.
    pub files: PathBuf,
    /// Volumes whose files are there already.
    pub written: BTreeSet<String>,
}

/// The volumes that this container mounts. `variables`: what the Pod defines, for `subPathExpr`.
pub fn plan(
    spec: &PodSpec,
    container: &Container,
    from: &Origin<'_>,
    places: &Places,
    variables: &BTreeMap<String, String>,
) -> Result<Plan, Unmade> {
    let mut plan = Plan::default();
    // What the mounts of one volume have in common.
    let mut volumes: BTreeMap<&str, Mount> = BTreeMap::new();
    for mount in container.volume_mounts.iter().flatten() {
        let volume = match volumes.entry(&mount.name) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name).ok_or_else(|| {
                    ConfigError(format!("cannot find volume {:?} to mount into container {:?}", mount.name, container.name))
                })?;
                let Prepared { name, preparation, source, read_only } = prepare(spec, volume, from, places)?;
                let of_pod = matches!(preparation, Preparation::EmptyDir { .. } | Preparation::Files { .. } | Preparation::Kept);
                plan.preparations.push((name, preparation));
                place.insert(Mount { source, of_pod, read_only, ..Mount::default() })
            }
        };
        plan.mounts.push(Mount {
            sub_path: sub_path(mount, variables)?,
            target: absolute(&mount.mount_path),
            read_only: volume.read_only || mount.read_only == Some(true),
            ..volume.clone()
        });
    }
    Ok(plan)
}

/// What has to exist for volumes that other containers mount.
pub fn preparations(spec: &PodSpec, volumes: &[&Volume], from: &Origin<'_>, places: &Places) -> Result<Vec<(String, Preparation)>, Unmade> {
    let mut preparations = Vec::new();
    for volume in volumes {
        let Prepared { name, preparation, .. } = prepare(spec, volume, from, places)?;
        let preparation = match preparation {
            // It is given to its group when a container mounts it, which may take long.
            Preparation::Shared { path, kind, .. } => Preparation::HostPath { path, kind },
            other => other,
        };
        preparations.push((name, preparation));
    }
    Ok(preparations)
}

/// A path in the container as the runtime takes it: the API allows relative ones, which begin at the root, and a slash after
/// the name of a file.
pub(super) fn absolute(path: &str) -> String {
    format!("/{}", path.trim_matches('/'))
}

/// The part of the volume that is mounted; `None`: all of it.
fn sub_path(mount: &VolumeMount, variables: &BTreeMap<String, String>) -> Result<Option<String>, ConfigError> {
    let expression = mount.sub_path_expr.as_deref().filter(|text| !text.is_empty());
    let path = match expression {
        Some(expression) => {
            // An empty value would mount the whole volume where a part was meant.
            let missing: Vec<String> = expand::without_value(expression, variables).into_iter().collect();
            if !missing.is_empty() {
                return Err(ConfigError(format!("missing value for {}", missing.join(", "))));
            }
            expand::expand(expression, variables)
        }
        None => mount.sub_path.clone().unwrap_or_default(),
    };
    if path.is_empty() {
        return Ok(None);
    }
    if path.len() > SUB_PATH_BYTES {
        return Err(ConfigError(format!("the subPath mounted at {} has more than {SUB_PATH_BYTES} bytes", mount.mount_path)));
    }
    if path.starts_with('/') {
        return Err(ConfigError(format!("error SubPath `{path}` must not be an absolute path")));
    }
    if Path::new(&path).components().any(|component| component == Component::ParentDir) {
        return Err(ConfigError(format!("unable to provision SubPath `{path}`: must not contain '..'")));
    }
    Ok(Some(path))
}

fn prepare(spec: &PodSpec, volume: &Volume, from: &Origin<'_>, places: &Places) -> Result<Prepared, Unmade> {
    if let Some(claim) = piecework_api::volume_binding::claim_name(from.pod, volume) {
        return claims::prepare(spec, volume, &claim, from);
    }
    let own = prepare_own(spec, volume, from, places);
    let (preparation, source, read_only) = own.map_err(|error| Unmade::set_up(&volume.name, error.0))?;
    Ok(Prepared { name: volume.name.clone(), preparation, source, read_only })
}

/// A volume that is described in the Pod itself.
fn prepare_own(spec: &PodSpec, volume: &Volume, from: &Origin<'_>, places: &Places) -> Result<(Preparation, PathBuf, bool), ConfigError> {
    let group = group(spec);
    if let Some(source) = &volume.empty_dir {
        let own = places.volumes.join(&volume.name);
        let preparation = Preparation::EmptyDir {
            path: own.clone(),
            group,
            mode: source.mode.and_then(|mode| u32::try_from(mode).ok()).map_or(EMPTY_DIR_MODE, |mode| mode & 0o7777),
            memory: memory_bytes(spec, source, from.facts.memory_bytes),
        };
        return Ok((preparation, own, false));
    }
    if let Some(source) = &volume.host_path {
        let path = PathBuf::from(&source.path);
        return Ok((Preparation::HostPath { path: path.clone(), kind: host_path_kind(source.type_.as_deref())? }, path, false));
    }
    let own = places.files.join(&volume.name);
    let preparation = match api_files(volume, from) {
        Ok(files) => Preparation::Files { path: own.clone(), files, group },
        // As upstream: what was mounted stays mounted, and only its renewal fails.
        Err(_) if places.written.contains(&volume.name) => Preparation::Kept,
        Err(error) => return Err(error),
    };
    Ok((preparation, own, true))
}

/// Bytes of an emptyDir in memory: its own limit, the memory that the Pod may use, or the machine's, whichever is least. `None`: it is on
/// disk.
fn memory_bytes(spec: &PodSpec, source: &EmptyDirVolumeSource, machine: i64) -> Option<u64> {
    source.medium.as_deref().filter(|medium| *medium == "Memory")?;
    let own = source.size_limit.as_ref().and_then(|limit| Quantity::parse(&limit.0).ok()).map(|limit| limit.value());
    let of_pod = resources::pod_resources(spec).memory_limit_bytes;
    // A size of 0 would mean no limit to the kernel.
    let least = [own, of_pod].into_iter().flatten().filter(|bytes| *bytes > 0).fold(machine.max(1), i64::min);
    u64::try_from(least).ok()
}

/// The files of a volume that comes from the API.
pub fn api_files(volume: &Volume, from: &Origin<'_>) -> Result<Vec<File>, ConfigError> {
    let sources = from.sources;
    let (kind, name, data, items, mode, optional) = if let Some(source) = &volume.config_map {
        ("configmap", source.name.clone(), &sources.config_maps, &source.items, source.default_mode, source.optional)
    } else if let Some(source) = &volume.secret {
        let name = source.secret_name.clone().unwrap_or_default();
        ("secret", name, &sources.secrets, &source.items, source.default_mode, source.optional)
    } else if let Some(source) = &volume.projected {
        return projected(&volume.name, source, from);
    } else if let Some(source) = &volume.downward_api {
        return downward_api(source, from);
    } else {
        return Err(ConfigError(format!("volume {:?} has a type that is not supported", volume.name)));
    };
    let optional = optional == Some(true);
    match data.get(&name) {
        Some(data) => files(kind, data, items.as_deref(), mode.unwrap_or(DEFAULT_FILE_MODE), optional, &from.taken),
        None if optional => Ok(Vec::new()),
        None => Err(ConfigError(format!("{kind} {name:?} not found"))),
    }
}

/// Permission bits of a mode as the API has it.
pub(super) fn mode_bits(mode: i32) -> u32 {
    u32::try_from(mode).unwrap_or(0o644) & 0o777
}

pub(super) fn files(
    kind: &str,
    data: &BTreeMap<String, Vec<u8>>,
    items: Option<&[KeyToPath]>,
    default_mode: i32,
    optional: bool,
    taken: &Taken,
) -> Result<Vec<File>, ConfigError> {
    let file = |path: &str, content: &Vec<u8>, mode: i32| -> Result<File, ConfigError> {
        taken.add(content)?;
        Ok(File { path: inside(path)?, content: content.clone(), mode: mode_bits(mode), owner: None })
    };
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data.iter().map(|(key, content)| file(key, content, default_mode)).collect();
    };
    let mut files = Vec::new();
    for item in items {
        match data.get(&item.key) {
            Some(content) => files.push(file(&item.path, content, item.mode.unwrap_or(default_mode))?),
            None if optional => {}
            None if kind == "secret" => return Err(ConfigError(format!("references non-existent secret key: {}", item.key))),
            None => return Err(ConfigError(format!("configmap references non-existent config key: {}", item.key))),
        }
    }
    Ok(last_of_each_path(files))
}

/// Where two items name one path, the later one counts.
pub(super) fn last_of_each_path(files: Vec<File>) -> Vec<File> {
    let by_path: BTreeMap<PathBuf, File> = files.into_iter().map(|file| (file.path.clone(), file)).collect();
    by_path.into_values().collect()
}

/// A relative path without `..`, cleaned of `.`.
pub(super) fn inside(path: &str) -> Result<PathBuf, ConfigError> {
    let path: PathBuf = std::path::Path::new(path).components().filter(|component| *component != Component::CurDir).collect();
    let plain = path.components().all(|component| matches!(component, Component::Normal(_)));
    if plain && path.components().next().is_some() {
        Ok(path)
    } else {
        Err(ConfigError(format!("path {path:?} would lie outside its volume")))
    }
}

pub(super) fn host_path_kind(text: Option<&str>) -> Result<HostPathKind, ConfigError> {
    Ok(match text.unwrap_or_default() {
        "" => HostPathKind::Unchecked,
        "DirectoryOrCreate" => HostPathKind::DirectoryOrCreate,
        "Directory" => HostPathKind::Directory,
        "FileOrCreate" => HostPathKind::FileOrCreate,
        "File" => HostPathKind::File,
        "Socket" => HostPathKind::Socket,
        "CharDevice" => HostPathKind::CharDevice,
        "BlockDevice" => HostPathKind::BlockDevice,
        other => return Err(ConfigError(format!("hostPath.type {other:?} is not known"))),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};

    use super::*;
    use crate::resolve::{downward::NodeFacts, sources::Sources};

    fn places() -> Places {
        Places { volumes: "/vol".into(), files: "/files".into(), written: BTreeSet::new() }
    }

    fn run(volume: Value) -> Result<Plan, Unmade> {
        run_at("/m", volume)
    }

    fn run_at(path: &str, volume: Value) -> Result<Plan, Unmade> {
        let mut volume = volume;
        volume["name"] = json!("v");
        let spec: PodSpec = piecework_codec::from_value(
            json!({"containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": path}]}], "volumes": [volume]}),
        )
        .unwrap();
        let data: BTreeMap<String, Vec<u8>> = [("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())].into();
        let sources = Sources {
            config_maps: [("cm".to_owned(), data.clone())].into(),
            secrets: [("s".to_owned(), data)].into(),
            ..Sources::default()
        };
        let from = Origin { pod: &Pod::default(), facts: &NodeFacts::default(), sources: &sources, taken: Taken::default() };
        plan(&spec, &spec.containers[0], &from, &places(), &BTreeMap::new())
    }

    fn written(plan: Plan) -> String {
        match &plan.preparations[0].1 {
            Preparation::Files { files, .. } => files
                .iter()
                .map(|file| format!("{}={}:{:o}", file.path.display(), String::from_utf8_lossy(&file.content), file.mode))
                .collect::<Vec<_>>()
                .join(" "),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn files_of_maps_and_secrets() {
        let cases = [
            (json!({"configMap": {"name": "cm"}}), "a=1:644 b=2:644"),
            (json!({"secret": {"secretName": "s", "defaultMode": 256}}), "a=1:400 b=2:400"),
            (json!({"configMap": {"name": "cm", "items": [{"key": "b", "path": "x/y", "mode": 448}]}}), "x/y=2:700"),
            (json!({"configMap": {"name": "no", "optional": true}}), ""),
            (json!({"configMap": {"name": "cm", "optional": true, "items": [{"key": "no", "path": "x"}]}}), ""),
        ];
        for (volume, wanted) in cases {
            assert_eq!(written(run(volume.clone()).unwrap()), wanted, "{volume}");
        }
        let refused = [
            (json!({"configMap": {"name": "no"}}), "not found"),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "no", "path": "x"}]}}),
                "configmap references non-existent config key: no",
            ),
            (json!({"configMap": {"name": "cm", "items": [{"key": "a", "path": "../x"}]}}), "outside"),
            (json!({"configMap": {"name": "cm", "items": [{"key": "a", "path": "/x"}]}}), "outside"),
            (json!({"nfs": {"server": "x", "path": "/"}}), "not supported"),
            (json!({"hostPath": {"path": "/x", "type": "Odd"}}), "not known"),
        ];
        for (volume, part) in refused {
            assert!(run(volume).unwrap_err().to_string().contains(part), "{part}");
        }
    }

    #[test]
    fn paths_of_items_are_cleaned() {
        for (path, expected) in [("./a", Some("a")), ("a/./b/", Some("a/b")), (".", None), ("./../a", None), ("/a", None)] {
            assert_eq!(inside(path).ok().as_ref().and_then(|path| path.to_str()), expected, "{path}");
        }
    }

    #[test]
    fn what_was_written_outlives_its_source() {
        let spec: PodSpec = piecework_codec::from_value(json!({
            "containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": "/m"}]}],
            "volumes": [{"name": "v", "configMap": {"name": "gone"}}],
        }))
        .unwrap();
        let from = Origin { pod: &Pod::default(), facts: &NodeFacts::default(), sources: &Sources::default(), taken: Taken::default() };
        let with = |written: &str| {
            let places = Places { written: [written.to_owned()].into(), ..places() };
            plan(&spec, &spec.containers[0], &from, &places, &BTreeMap::new())
        };
        let kept = with("v").unwrap();
        assert_eq!(kept.preparations, [("v".to_owned(), Preparation::Kept)]);
        assert_eq!((kept.mounts[0].source.clone(), kept.mounts[0].read_only), (PathBuf::from("/files/v"), true));
        assert!(with("other").unwrap_err().to_string().contains("configmap \"gone\" not found"));
    }

    #[test]
    fn a_volume_is_made_once_and_one_container_has_room_for_so_many() {
        let secret: BTreeMap<String, Vec<u8>> = [("a".to_owned(), vec![0; 1 << 20])].into();
        let sources = Sources { secrets: [("s".to_owned(), secret)].into(), ..Sources::default() };
        // Volumes, mounts of each, how many are made.
        for (volumes, mounts, made) in [(1, 1100, Some(1)), (100, 2, Some(100)), (1100, 1, None)] {
            let named = |number: usize| json!({"name": format!("v{number}"), "secret": {"secretName": "s"}});
            let mount = |number: usize| json!({"name": format!("v{}", number % volumes), "mountPath": format!("/m{number}")});
            let spec: PodSpec = piecework_codec::from_value(json!({
                "containers": [{"name": "a", "volumeMounts": (0..volumes * mounts).map(mount).collect::<Vec<_>>()}],
                "volumes": (0..volumes).map(named).collect::<Vec<_>>(),
            }))
            .unwrap();
            let from = Origin { pod: &Pod::default(), facts: &NodeFacts::default(), sources: &sources, taken: Taken::default() };
            match (plan(&spec, &spec.containers[0], &from, &places(), &BTreeMap::new()), made) {
                (Ok(plan), Some(made)) => assert_eq!((plan.preparations.len(), plan.mounts.len()), (made, volumes * mounts)),
                (Err(error), None) => assert!(error.to_string().contains("files of more than 134217728 bytes"), "{error}"),
                (plan, _) => panic!("{volumes} volumes: {:?}", plan.map(|plan| plan.mounts.len())),
            }
        }
    }

    #[test]
    fn mounts() {
        let empty = run(json!({"emptyDir": {}})).unwrap();
        assert_eq!(empty.mounts, [Mount { source: "/vol/v".into(), of_pod: true, target: "/m".into(), ..Mount::default() }]);
        assert_eq!(run_at("m", json!({"emptyDir": {}})).unwrap().mounts, empty.mounts, "a relative path begins at the root");
        let host = run(json!({"hostPath": {"path": "/x", "type": "File"}})).unwrap();
        assert_eq!(host.mounts[0].source, PathBuf::from("/x"));
        assert!(run(json!({"configMap": {"name": "cm"}})).unwrap().mounts[0].read_only, "files of the API are read-only");
    }

    #[test]
    fn empty_directories() {
        let limited = json!({"limits": {"memory": "64Mi"}});
        // emptyDir, resources, mode, bytes in memory
        let cases = [
            (json!({}), json!({}), 0o777, None),
            (json!({"mode": 0o1750, "sizeLimit": "1Mi"}), limited.clone(), 0o1750, None),
            (json!({"medium": "Memory"}), json!({}), 0o777, Some(1 << 30)),
            (json!({"medium": "Memory"}), limited.clone(), 0o777, Some(64 << 20)),
            (json!({"medium": "Memory", "sizeLimit": "1Mi"}), limited.clone(), 0o777, Some(1 << 20)),
            (json!({"medium": "Memory", "sizeLimit": "100Gi"}), limited, 0o777, Some(64 << 20)),
            (json!({"medium": "Memory", "sizeLimit": "0"}), json!({}), 0o777, Some(1 << 30)),
        ];
        for (source, resources, mode, memory) in cases {
            let spec: PodSpec = piecework_codec::from_value(json!({
                "containers": [{"name": "a", "resources": resources, "volumeMounts": [{"name": "v", "mountPath": "/m"}]}],
                "volumes": [{"name": "v", "emptyDir": source}], "securityContext": {"fsGroup": 7}
            }))
            .unwrap();
            let facts = NodeFacts { memory_bytes: 1 << 30, ..NodeFacts::default() };
            let from = Origin { pod: &Pod::default(), facts: &facts, sources: &Sources::default(), taken: Taken::default() };
            let plan = plan(&spec, &spec.containers[0], &from, &places(), &BTreeMap::new()).unwrap();
            let wanted = Preparation::EmptyDir { path: "/vol/v".into(), group: Some(7), mode, memory };
            assert_eq!(plan.preparations, [("v".to_owned(), wanted)], "{source}");
        }
    }

    #[test]
    fn sub_paths() {
        let cases = [
            (json!({}), Ok(None)),
            (json!({"subPath": "a/b"}), Ok(Some("a/b"))),
            (json!({"subPathExpr": "$(POD)/x"}), Ok(Some("web/x"))),
            (json!({"subPathExpr": "$$(POD)"}), Ok(Some("$(POD)"))),
            (json!({"subPathExpr": "$(NO)/$(POD)"}), Err("missing value for NO")),
            (json!({"subPathExpr": "$(NO)$(EMPTY)$(NO)"}), Err("missing value for EMPTY, NO")),
            (json!({"subPathExpr": "$(EMPTY)"}), Err("missing value for EMPTY")),
            (json!({"subPathExpr": "$(ROOT)"}), Err("must not be an absolute path")),
            (json!({"subPathExpr": "a/$(UP)"}), Err("must not contain '..'")),
            (json!({"subPathExpr": "$(LONG)/$(LONG)"}), Err("the subPath mounted at /m has more than 4095 bytes")),
        ];
        let long = "x".repeat(2048);
        let variables = [("POD", "web"), ("ROOT", "/etc"), ("UP", "../.."), ("EMPTY", ""), ("LONG", long.as_str())];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (mut asked, wanted) in cases {
            asked["name"] = json!("v");
            asked["mountPath"] = json!("/m");
            let got = sub_path(&serde_json::from_value(asked.clone()).unwrap(), &variables);
            match wanted {
                Ok(wanted) => assert_eq!(got.unwrap().as_deref(), wanted, "{asked}"),
                Err(part) => assert!(got.unwrap_err().0.contains(part), "{asked}"),
            }
        }
    }
}
