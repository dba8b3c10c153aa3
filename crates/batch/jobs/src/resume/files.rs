//! Compares the files that finished items have named with the files that are there now (ADR 0073).

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsStr,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use kube::ResourceExt;
use piecework_batch_api::{
    files::UPLOAD_DIRECTORY_ANNOTATION,
    items::{ItemIndexes, raw_bytes},
};
use piecework_client::untyped::Failure;
use piecework_snapshot::named_files::{FileState, Role, is_stable, list_paths};

use crate::{
    command::{
        caller::Caller,
        host::runs_as,
        passed_variables,
        preview::{list_items, visit_commands},
    },
    object::{
        access::{find_annotation, main_container},
        fields::{unescape, uses_host},
    },
    sweep::{Survey, Sweep, SweepRun},
    verdict::{
        changes::Changes,
        context::list_own_outputs,
        files::{FileView, NamedFile, Sighting, add_change, collect_sightings, show},
    },
};

const OVERFLOWED: &str = "an item names too many files to compare them";

/// How the current command and list name a path.
#[derive(Debug, Clone, Default)]
pub(super) struct Naming {
    pub items: Vec<u32>,
    pub role: Role,
    is_named_by_all: bool,
}

/// The paths that the items of a Job name. Items without a result are searched only on demand, so
/// that a large Job starts at once.
pub(super) struct NamedFiles<'a> {
    job: Job,
    inputs: &'a [ConfigMap],
    caller: Option<&'a Caller>,
    /// Those of the kept items and of one other, which shows most paths that not all items name.
    kept: HashMap<PathBuf, Naming>,
    all: OnceLock<HashMap<PathBuf, Naming>>,
}

impl<'a> NamedFiles<'a> {
    /// `job` must have all items, whose lines are in `inputs`. Blocks.
    pub fn new(
        job: &Job,
        kept: &ItemIndexes,
        inputs: &'a [ConfigMap],
        caller: Option<&'a Caller>,
    ) -> Result<Self, Failure> {
        let all = list_items(job);
        let other = all.iter().find(|index| !kept.contains(*index));
        let items = ItemIndexes::from_iter(kept.intersection(&all).iter().chain(other));
        let kept = list_named(job, &items, inputs, caller)?;
        Ok(Self { job: job.clone(), inputs, caller, kept, all: OnceLock::new() })
    }

    /// Returns the paths of all items. Blocks.
    pub fn list_all(&self) -> Result<&HashMap<PathBuf, Naming>, Failure> {
        if let Some(all) = self.all.get() {
            return Ok(all);
        }
        let all = list_named(&self.job, &list_items(&self.job), self.inputs, self.caller)?;
        Ok(self.all.get_or_init(|| all))
    }

    /// Returns how `path` is named, exactly enough for a [`NamedFile`] with these `sightings`.
    fn find(&self, path: &Path, sightings: &[Sighting]) -> Result<Option<&Naming>, Failure> {
        let naming = self.kept.get(path);
        let all = || sightings.iter().map(|each| &each.observation);
        let is_input = all().all(|it| it.before == it.after);
        let is_output = all().all(|it| it.role == Role::Write || it.before == FileState::Missing)
            && naming.is_none_or(|naming| !naming.is_named_by_all);
        // Who else names a file matters only for logs and for changes in place.
        let is_clear = (is_input || is_output) && all().all(|it| it.role != Role::Append);
        Ok(if is_clear { naming } else { self.list_all()?.get(path) })
    }
}

/// Returns the paths that `items` of `job` name, as they are on this machine. Those in an upload
/// lead to the original. Blocks.
pub(super) fn list_named(
    job: &Job,
    items: &ItemIndexes,
    inputs: &[ConfigMap],
    caller: Option<&Caller>,
) -> Result<HashMap<PathBuf, Naming>, Failure> {
    let container = main_container(job);
    let inherited = caller.filter(|caller| runs_as(job, caller)).map(|caller| &caller.variables);
    let own = container.env.iter().flatten();
    let mut own = BTreeMap::from_iter(
        own.filter_map(|variable| Some((&*variable.name, unescape(variable.value.as_ref()?)?))),
    );
    let passed = passed_variables::read(job, caller);
    own.extend(passed.map(|(name, value)| (name, value.to_string_lossy().into())));
    let find_shared = |name: &str| match own.get(name) {
        Some(value) => Some(value.as_bytes()),
        None => Some(inherited?.get(OsStr::new(name))?.as_bytes()),
    };
    let mut words = HashMap::<PathBuf, Naming>::new();
    let mut indexes = items.iter();
    visit_commands(job, inputs, items, &mut |arguments, values| {
        let arguments = Vec::from_iter(arguments.iter().map(|text| raw_bytes::restore(text)));
        let values =
            Vec::from_iter(values.iter().map(|(name, text)| (*name, raw_bytes::restore(text))));
        let find = |wanted: &str| {
            let value = values.iter().find(|(name, _)| *name == wanted);
            value.map(|(_, bytes)| &bytes[..]).or_else(|| find_shared(wanted))
        };
        let index = indexes.next();
        for (word, role) in list_paths(&arguments, &find) {
            let naming = words.entry(word).or_default();
            naming.items.extend(index);
            naming.role = naming.role.max(role);
        }
        Ok(())
    })?;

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
        let naming = named.entry(path).or_default();
        naming.items.extend(found.items);
        naming.items.sort();
        naming.items.dedup();
        naming.is_named_by_all = naming.items.len() == items.len() as usize;
        naming.role = naming.role.max(found.role);
    }
    Ok(named)
}

/// The files on this machine that the items of a new Job name.
pub(super) struct LocalFiles<'a> {
    sweep: &'a Sweep,
    named: &'a NamedFiles<'a>,
    /// The directory of the upload, which is compared as a whole.
    upload: Option<&'a Path>,
    outputs: Vec<PathBuf>,
}

impl<'a> LocalFiles<'a> {
    pub fn new(sweep: &'a Sweep, named: &'a NamedFiles<'a>, job: &'a Job) -> Self {
        let upload = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).map(Path::new);
        Self { sweep, named, upload, outputs: list_own_outputs().map(PathBuf::from).collect() }
    }

    fn is_own_output(&self, path: &Path) -> bool {
        !self.outputs.is_empty() && path.canonicalize().is_ok_and(|it| self.outputs.contains(&it))
    }

    /// Iterates over the files outside the upload whose role passes `filter`.
    fn select(&self, filter: fn(Role) -> bool) -> impl Iterator<Item = (&PathBuf, &Naming)> {
        self.named.kept.iter().filter(move |(path, naming)| {
            filter(naming.role) && !self.upload.is_some_and(|directory| path.starts_with(directory))
        })
    }

    /// Adds the changes for the results of `done`. Returns the logs that have lost contents. Blocks.
    pub fn compare(
        &self,
        survey: &Survey,
        done: &ItemIndexes,
        changes: &mut Changes,
    ) -> Result<Vec<String>, Failure> {
        let (files, overflowed) = collect_sightings(survey, done);
        for (part, _) in survey.iter() {
            let own = part.indexes.intersection(&overflowed);
            changes.add(OVERFLOWED.into(), part.run.uid().into(), own.iter());
        }
        let first = survey.iter().last().and_then(|(part, _)| part.run.job.creation_timestamp());
        let started_at = first.map(|time| time.0.as_second());
        let unnamed = Naming::default();
        let mut emptied = Vec::new();
        for (path, sightings) in &files {
            let Naming { items, is_named_by_all, .. } =
                self.named.find(path, sightings)?.unwrap_or(&unnamed);
            let file = NamedFile::new(path, sightings, items.len(), *is_named_by_all);
            let Some(file) = file else { continue };
            let newest = &file.sightings[0].observation;
            let now = FileState::read(path, newest.after);
            let name = show(self.sweep, path);
            for Sighting { observation, items, .. } in &file.sightings {
                let verb = file.judge(observation, now);
                if let Some(verb) = verb.filter(|_| !self.is_own_output(path)) {
                    add_change(changes, &name, verb, [observation.after, now], items);
                }
            }
            if file.is_log(newest) && now.size() < newest.after.size() {
                emptied.push(name);
            }
        }
        for (path, naming) in self.select(|role| !role.is_redirection()) {
            let sightings = files.get(path).map_or(&[][..], Vec::as_slice);
            let seen = ItemIndexes::from_iter(sightings.iter().flat_map(|it| &it.items).copied());
            let blind = naming.items.iter().copied();
            let blind =
                Vec::from_iter(blind.filter(|it| done.contains(*it) && !seen.contains(*it)));
            let is_made_by_work =
                sightings.iter().any(|each| each.observation.before == FileState::Missing);
            if blind.is_empty() || is_made_by_work {
                continue;
            }
            let now = FileState::read(path, FileState::Missing);
            // Earlier releases have recorded fewer of the modules that a command names.
            let is_old_module = naming.role == Role::Code
                && path.metadata().is_ok_and(|file| Some(file.ctime()) <= started_at);
            // An empty file is a marker or a lock, such as one that an interrupted item has left.
            if now.size() > Some(0) && !is_old_module && !self.is_own_output(path) {
                let evidence = format!("{path:?} {:?}", now.fingerprint());
                let (unknown, unaware): (Vec<_>, _) =
                    blind.into_iter().partition(|index| overflowed.contains(*index));
                changes.add(OVERFLOWED.into(), evidence.clone(), unknown);
                changes.add(format!("{} is new", show(self.sweep, path)), evidence, unaware);
            }
        }
        Ok(emptied)
    }

    /// Like [`Self::compare`], for a run of an earlier release that has not recorded its files. Only
    /// their modification times can tell. An item may have written any but its script. Blocks.
    pub fn compare_times(&self, run: &SweepRun, done: &ItemIndexes, changes: &mut Changes) {
        let created_at = run.job.metadata.creation_timestamp.as_ref().map(|time| time.0);
        for (path, naming) in self.select(|role| !role.is_redirection()) {
            let used_until = if naming.role == Role::Code { created_at } else { run.finished_at };
            if let Ok(file) = path.metadata()
                && file.is_file()
                && file.len() > 0
                && used_until.is_some_and(|time| file.mtime() > time.as_second())
                && !self.is_own_output(path)
            {
                let items = naming.items.iter().copied().filter(|index| done.contains(*index));
                let description = format!("{} has changed", show(self.sweep, path));
                changes.add(description, file.mtime().to_string(), items);
            }
        }
    }

    /// Lists the files that hold what one of `items` has appended. Blocks.
    pub fn list_appended(&self, items: &ItemIndexes) -> Vec<String> {
        let targets = self.select(|role| role == Role::Append).filter(|(path, naming)| {
            naming.items.iter().any(|index| items.contains(*index)) && path.is_file()
        });
        targets.map(|(path, _)| show(self.sweep, path)).collect()
    }
}
