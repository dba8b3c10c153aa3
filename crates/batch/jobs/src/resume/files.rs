//! Compares the files that finished items have named with the files that are there now (ADR 0073).

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::{
    files::UPLOAD_DIRECTORY_ANNOTATION,
    items::{ItemIndexes, raw_bytes},
};
use piecework_client::untyped::Failure;
use piecework_snapshot::named_files::{FileState, Observation, is_stable, list_paths};

use super::changes::Changes;
use crate::{
    access::{find_annotation, main_container, pod_spec},
    build::{host::runs_as, preview::visit_commands},
    caller::Caller,
    fields::{unescape, uses_host},
    sweep::{ItemList, Survey},
};

/// A file with one of these extensions that all items name is their code, not their output.
const SCRIPT_EXTENSIONS: [&str; 8] = ["sh", "bash", "py", "R", "jl", "pl", "rb", "js"];

/// Translates the paths that a Job's items see to those of this machine.
pub(super) struct FileView {
    /// The directories of the item that this machine has too, with their paths here.
    mounts: BTreeMap<PathBuf, PathBuf>,
}

impl FileView {
    pub fn from_job(job: &Job) -> Self {
        if uses_host(job) {
            return Self { mounts: [("/".into(), "/".into())].into() };
        }
        let volumes = pod_spec(job).volumes.as_deref().unwrap_or_default();
        let mounts = main_container(job).volume_mounts.iter().flatten().filter_map(|mount| {
            let volume = volumes.iter().find(|volume| volume.name == mount.name)?;
            let source = PathBuf::from(&volume.host_path.as_ref()?.path);
            source.exists().then(|| (mount.mount_path.clone().into(), source))
        });
        Self { mounts: mounts.collect() }
    }

    pub fn list_directories(&self) -> Vec<&PathBuf> {
        self.mounts.keys().collect()
    }

    fn translate(&self, path: &Path) -> Option<PathBuf> {
        let mut innermost_first = self.mounts.iter().rev();
        innermost_first.find_map(|(target, source)| {
            Some(source.iter().chain(path.strip_prefix(target).ok()?).collect())
        })
    }
}

/// How the current command and list name a path.
#[derive(Default)]
pub(super) struct Naming {
    pub items: Vec<u32>,
    is_output: bool,
    is_script: bool,
}

/// Returns the paths that the items of `job` name, as they are on this machine. `job` must have all
/// `items`, whose lines are in `inputs`. Those in an upload lead to the original. Blocks.
pub(super) fn list_named(
    job: &Job,
    items: &ItemList,
    inputs: &[ConfigMap],
    caller: Option<&Caller>,
) -> Result<HashMap<PathBuf, Naming>, Failure> {
    let container = main_container(job);
    let inherited = caller.filter(|caller| runs_as(job, caller)).map(|caller| &caller.variables);
    let own = container.env.iter().flatten();
    let own = BTreeMap::from_iter(
        own.filter_map(|variable| Some((&*variable.name, unescape(variable.value.as_ref()?)?))),
    );
    let find_shared = |name: &str| match own.get(name) {
        Some(value) => Some(value.as_bytes()),
        None => Some(inherited?.get(OsStr::new(name))?.as_bytes()),
    };
    let mut words = HashMap::<PathBuf, Naming>::new();
    let mut indexes = items.indexes.iter();
    visit_commands(job, inputs, &mut |arguments, values| {
        let arguments = Vec::from_iter(arguments.iter().map(|text| raw_bytes::restore(text)));
        let values =
            Vec::from_iter(values.iter().map(|(name, text)| (*name, raw_bytes::restore(text))));
        let find = |wanted: &str| {
            let value = values.iter().find(|(name, _)| *name == wanted);
            value.map(|(_, bytes)| &bytes[..]).or_else(|| find_shared(wanted))
        };
        let index = indexes.next();
        for (word, is_output) in list_paths(&arguments, &find) {
            let naming = words.entry(word).or_default();
            naming.items.extend(index);
            naming.is_output |= is_output;
        }
        Ok(())
    })?;
    let template = container.command.iter().chain(&container.args).flatten();
    let template = Vec::from_iter(template.map(|text| raw_bytes::restore(text)));
    let fixed = list_paths(&template, &find_shared);

    let view = FileView::from_job(job);
    let upload = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).map(Path::new);
    let working = PathBuf::from(container.working_dir.as_deref().unwrap_or_default());
    // The runner sees its directory without links.
    let working = working.canonicalize().ok().filter(|_| uses_host(job)).unwrap_or(working);
    let mut named = HashMap::<PathBuf, Naming>::new();
    for (word, found) in words {
        let path = match upload {
            Some(directory) if word.is_relative() => Some(directory.iter().chain(&word).collect()),
            _ => view.translate(&working.join(&word)),
        };
        let Some(path) = path.filter(|path| is_stable(path)) else { continue };
        let extension = word.extension().and_then(OsStr::to_str).unwrap_or_default();
        let is_code = word.starts_with(".") || SCRIPT_EXTENSIONS.contains(&extension);
        let naming = named.entry(path).or_default();
        naming.items.extend(found.items);
        naming.is_output |= found.is_output;
        naming.is_script |= is_code && fixed.contains_key(&word);
    }
    Ok(named)
}

/// An observation that some successful attempts have in common.
struct Sighting {
    observation: Observation,
    /// Those of their items whose results count.
    items: Vec<u32>,
}

/// Adds the changes of files outside the upload, in the directory `upload` if there is one. `done`
/// has the items with a result. Returns the shared outputs that have lost contents. Blocks.
pub(super) fn compare(
    survey: &Survey,
    done: &ItemIndexes,
    named: &HashMap<PathBuf, Naming>,
    upload: Option<&Path>,
    changes: &mut Changes,
) -> Vec<String> {
    // The newest sighting of each file comes first.
    let mut files = HashMap::<PathBuf, Vec<Sighting>>::new();
    for (share, summary) in survey.iter() {
        let view = FileView::from_job(&share.execution.job);
        let current = share.map_own_indexes();
        for (line, own) in summary.named_files.iter().rev() {
            let own = ItemIndexes::parse(own).unwrap_or_default();
            let items = own.iter().filter_map(|index| current.get(&index).copied());
            let items = items.filter(|index| done.contains(*index));
            let Some(observation) = Observation::decode(line) else {
                let description = "the command names too many files to compare them".to_owned();
                changes.add(description, share.execution.uid().into(), items);
                continue;
            };
            if let Some(path) = view.translate(&observation.path) {
                files
                    .entry(path)
                    .or_default()
                    .push(Sighting { observation, items: items.collect() });
            }
        }
    }
    let here = std::env::current_dir().unwrap_or_default();
    let show = |path: &Path| path.strip_prefix(&here).unwrap_or(path).display().to_string();
    let unnamed = Naming::default();
    let mut emptied = Vec::new();
    for (path, sightings) in &files {
        let now = FileState::read(path, sightings[0].observation.after);
        let naming = named.get(path).unwrap_or(&unnamed);
        let is_written_by_all = sightings.iter().all(|each| each.observation.has_changed());
        let file = NamedFile { now, naming, sightings, is_written_by_all };
        let newest = &sightings[0].observation;
        if file.is_shared_output(newest) && now.size() < newest.after.size() {
            emptied.push(show(path));
        }
        for Sighting { observation, items } in sightings {
            if let Some(verb) = file.judge(observation) {
                let evidence =
                    format!("{:?}", [observation.after, now].map(FileState::fingerprint));
                changes.add(format!("{} {verb}", show(path)), evidence, items.iter().copied());
            }
        }
    }
    let is_uploaded = |path: &Path| upload.is_some_and(|directory| path.starts_with(directory));
    for (path, naming) in
        named.iter().filter(|(path, naming)| !naming.is_output && !is_uploaded(path))
    {
        let sightings = files.get(path).map_or(&[][..], Vec::as_slice);
        let seen = ItemIndexes::from_iter(sightings.iter().flat_map(|each| &each.items).copied());
        let mut blind = naming
            .items
            .iter()
            .copied()
            .filter(|index| done.contains(*index) && !seen.contains(*index))
            .peekable();
        let is_made_by_work =
            sightings.iter().any(|each| each.observation.before == FileState::Missing);
        if blind.peek().is_some() && !is_made_by_work {
            let now = FileState::read(path, FileState::Missing);
            // An empty file is a marker or a lock, such as one that an interrupted item has left.
            if now.size() > Some(0) {
                changes.add(
                    format!("{} is new", show(path)),
                    format!("{:?}", now.fingerprint()),
                    blind,
                );
            }
        }
    }
    emptied
}

/// All that is known about one file.
struct NamedFile<'a> {
    now: FileState,
    naming: &'a Naming,
    sightings: &'a [Sighting],
    is_written_by_all: bool,
}

impl NamedFile<'_> {
    /// Says how the file has changed for the items of one observation, if it has.
    fn judge(&self, observation: &Observation) -> Option<&'static str> {
        let is_written = observation.is_output || observation.has_changed();
        // A later run of the item may have written it again.
        let expected = if is_written { &self.sightings[0].observation } else { observation }.after;
        match self.now {
            _ if self.is_shared_output(observation) => None,
            _ if is_written && !self.is_output(observation) => Some("changed while it was in use"),
            now if now.fingerprint() == expected.fingerprint() => None,
            FileState::Missing => Some("was deleted"),
            _ => Some("has changed"),
        }
    }

    /// Returns whether several items write the file, as with a log. No result depends on that, and
    /// items that fail or are interrupted write to it without a record.
    fn is_shared_output(&self, observation: &Observation) -> bool {
        self.naming.items.len() > 1
            && (observation.is_output || (observation.has_changed() && self.is_output(observation)))
    }

    /// Returns whether the work has written the file, as opposed to the user while it ran.
    fn is_output(&self, observation: &Observation) -> bool {
        // One edit by the user looks the same to all items that were running.
        let is_own = self.naming.items.len() <= 1 || self.sightings.len() > 1;
        match observation.before {
            _ if observation.is_output => true,
            FileState::Missing => true,
            _ if self.naming.is_script => false,
            before => before.size() == Some(0) || (self.is_written_by_all && is_own),
        }
    }
}
