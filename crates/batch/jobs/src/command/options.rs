//! Records a command's options in its Job, so that they can be compared and changed (ADR 0066).
//!
//! The annotation is a JSON object with the fields of [`CommandSpec`] that differ from their
//! defaults. `rerun` merges its changes into them, and `--resume` compares them with its own.
//! Its field `items` has the options that gave the items, which are only ever shown.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    attempts::is_command,
    items::raw_bytes,
    sweep::{COMMAND_LINE_ANNOTATION, OPTIONS_ANNOTATION},
};
use piecework_client::untyped::Failure;
use piecework_explain::text::{quote, shorten};
use serde_json::{Map, Value, json};

use super::{
    arguments::{has_placeholder_for, refuse_unfilled},
    line::Argument,
    spec::CommandSpec,
};
use crate::object::{
    access::{find_annotation, remove_annotations, set_annotation},
    fields::uses_host,
};

/// Longer options are not recorded, because a Job's annotations are limited to 256 KiB in total.
const MAX_OPTIONS_BYTES: usize = 64 << 10;
/// A longer list of values is not recorded, because the other options need the room.
const MAX_ITEM_ARGUMENTS_BYTES: usize = 4 << 10;
const MAX_COMMAND_LINE_BYTES: usize = 1000;

/// Why a Job has no usable options. Callers put the message after one that names the Job.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OptionsError {
    #[error("it comes from a manifest, or its command exceeds 64 KiB")]
    NotRecorded,
    #[error("this version cannot read its options")]
    Unreadable,
    #[error("its manifest has been edited")]
    Edited,
}

impl CommandSpec {
    /// Reads the options that `job` was built from. Its name and its sources of items are not
    /// recorded, so those fields are empty.
    pub(crate) fn from_job(job: &Job) -> Result<Self, OptionsError> {
        let text = find_annotation(job, OPTIONS_ANNOTATION).ok_or(OptionsError::NotRecorded)?;
        let options: Self = serde_json::from_str(text).map_err(|_| OptionsError::Unreadable)?;
        // Anyone who edits the Job can leave the annotation behind. Building a Job from it could
        // then move a command from a container to the host.
        if !is_command(&job.metadata) || options.host != uses_host(job) {
            return Err(OptionsError::Edited);
        }
        Ok(options)
    }

    /// Adds the arguments of `--set` to the options of `job`, if it has any.
    ///
    /// # Errors
    ///
    /// Fails if one has a placeholder.
    pub fn record_set(job: &mut Job, set: Vec<String>) -> Result<(), Failure> {
        // As a whole value, `{}` is an empty JSON object.
        let has_placeholder =
            |text: &&String| has_placeholder_for(job, text.trim_end_matches("={}"));
        if let Some(text) = set.iter().find(has_placeholder) {
            return Err(refuse_unfilled("--set", text));
        }
        if let Ok(options) = Self::from_job(job) {
            let items = read_item_arguments(job);
            Self { set, ..options }.record(job, &items);
        }
        Ok(())
    }

    /// Writes these options and those that gave its `items` to `job`, together with the command line
    /// that lists show.
    pub(super) fn record(&self, job: &mut Job, items: &[Argument]) {
        let mut fields = self.list_non_default();
        if !items.is_empty() && json!(items).to_string().len() <= MAX_ITEM_ARGUMENTS_BYTES {
            fields.insert("items".into(), json!(items));
        }
        let text = Value::Object(fields).to_string();
        if text.len() <= MAX_OPTIONS_BYTES {
            set_annotation(job, OPTIONS_ANNOTATION, text);
        } else {
            remove_annotations(job, &[OPTIONS_ANNOTATION]);
        }
        let line = match &self.image {
            Some(image) if self.command.is_empty() => image.clone(),
            _ if self.shell => self.command.join(" "),
            _ => self.quote_command(),
        };
        let line = shorten(&raw_bytes::escape(&line), MAX_COMMAND_LINE_BYTES);
        set_annotation(job, COMMAND_LINE_ANNOTATION, line);
    }

    /// Formats the words after `--` as the user would type them in a shell.
    pub fn quote_command(&self) -> String {
        let words = self.command.iter().map(|word| {
            // A shell leaves the braces of a placeholder alone, but expands `{a,b}` and `{1..3}`.
            let unbraced = word.replace("{#}", "x").replace(['{', '}'], "x");
            let needs_quotes =
                quote(&unbraced) != unbraced || word.contains(',') || word.contains("..");
            if needs_quotes { quote(word) } else { word.clone() }
        });
        Vec::from_iter(words).join(" ")
    }

    /// Returns the options that differ from their defaults, by field name.
    fn list_non_default(&self) -> Map<String, Value> {
        let [given, defaults] =
            [self, &Self::default()].map(|spec| serde_json::to_value(spec).unwrap_or_default());
        let Value::Object(mut given) = given else { return Map::new() };
        given.retain(|name, value| defaults[name] != *value);
        given
    }

    /// Returns these options with the `changes` of a rerun.
    ///
    /// `--env`, `--mount` and `--collect` add to the earlier lists. Any other option replaces its
    /// earlier value, and removes the earlier options that it cannot be combined with.
    pub fn merge(mut self, changes: &Self) -> Result<Self, Failure> {
        self.remove_replaced_entries(changes);
        self.remove_conflicting_limits(changes);
        self.remove_conflicting_modes(changes);
        let mut given = self.list_non_default();
        given.extend(changes.list_non_default());
        let mut merged: Self = serde_json::from_value(given.into())
            .map_err(|error| Failure::usage(format!("cannot combine the options: {error}")))?;
        merged.execution.env = [self.execution.env, changes.execution.env.clone()].concat();
        merged.execution.passed_env =
            [self.execution.passed_env, changes.execution.passed_env.clone()].concat();
        merged.mount = [self.mount, changes.mount.clone()].concat();
        merged.collect = [self.collect, changes.collect.clone()].concat();
        Ok(merged)
    }

    /// Removes the list entries that `changes` set again, so that the merged lists have each once.
    fn remove_replaced_entries(&mut self, changes: &Self) {
        let is_kept = |name: &String| changes.execution.list_variables().all(|new| new != name);
        self.execution.env.retain(|(name, _)| is_kept(name));
        self.execution.passed_env.retain(is_kept);
        self.mount.retain(|old| changes.mount.iter().all(|new| new.destination != old.destination));
        self.collect.retain(|pattern| !changes.collect.contains(pattern));
    }

    fn remove_conflicting_limits(&mut self, changes: &Self) {
        // With the earlier `--max-fails`, the same failures would stop the rerun before it reached
        // the items that have not run yet.
        self.execution.max_fails = None;
        // `--max-memory` needs a Pod for each item, and must not be below `--memory`.
        self.execution.batch.take_if(|_| changes.execution.max_memory.is_some());
        self.execution.max_memory.take_if(|cap| changes.execution.has_outgrown(cap));
    }

    /// Removes the earlier choices of how the command starts and in which directory it works, where
    /// `changes` make another.
    fn remove_conflicting_modes(&mut self, changes: &Self) {
        // A new command of several words is not a script: joining them would lose their quotes.
        self.shell &= changes.command.len() <= 1 && !changes.keep_entrypoint;
        self.keep_entrypoint &= !changes.shell && !changes.host;
        self.shared_dir &= changes.image.is_none() && changes.upload.is_none();
        self.upload.take_if(|_| changes.shared_dir);
        self.collect.retain(|_| !changes.no_collect);
        if changes.host {
            self.image = None;
            self.here = false;
            self.mount.clear();
        } else if self.host && changes.image.is_some() {
            // In the image, the command keeps its directory, unless it works in an upload.
            self.host = false;
            self.here = self.upload.is_none();
        }
        // `--here` and `--workdir` exclude each other, and also `--upload` and `--collect`.
        if changes.here || changes.workdir.is_some() {
            self.upload = None;
            self.workdir = None;
            self.here = false;
            self.collect.clear();
        } else if changes.upload.is_some() || !changes.collect.is_empty() {
            self.workdir = None;
            self.here = false;
        }
        self.no_collect &= changes.collect.is_empty() && self.upload.is_some();
    }

    /// Names the options that differ from `other` and can change an item's result. The caller
    /// compares the command, the image and the uploaded files separately.
    pub fn list_differences(&self, other: &Self) -> Vec<String> {
        let flags = [
            ("--shell", self.shell != other.shell),
            ("--replace", self.replace != other.replace),
            ("--keep-entrypoint", self.keep_entrypoint != other.keep_entrypoint),
            ("--host", self.host != other.host),
            ("--here", self.here != other.here),
            ("--workdir", self.workdir != other.workdir),
            ("--set", self.set != other.set),
            ("--gang", self.gang != other.gang),
            ("--mount", subtract_common(&self.mount, &other.mount).next().is_some()),
            ("--collect", subtract_common(&self.collect, &other.collect).next().is_some()),
            ("--no-collect", self.no_collect && !other.no_collect),
        ];
        let flags = flags.into_iter().filter(|(_, differs)| *differs).map(|(flag, _)| flag.into());
        // Only the names are listed, because the values may be secrets.
        let variables = subtract_common(&self.execution.env, &other.execution.env);
        let variables = variables.map(|(name, _)| format!("--env {name}"));
        flags.chain(BTreeSet::from_iter(variables)).collect()
    }
}

/// Returns the options that gave the items of `job`, if they are recorded.
pub(super) fn read_item_arguments(job: &Job) -> Vec<Argument> {
    let text = find_annotation(job, OPTIONS_ANNOTATION).unwrap_or_default();
    let mut options: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
    serde_json::from_value(options.remove("items").unwrap_or_default()).unwrap_or_default()
}

/// Returns the elements that are in only one of the two lists.
fn subtract_common<'a, T: PartialEq>(left: &'a [T], right: &'a [T]) -> impl Iterator<Item = &'a T> {
    left.iter().chain(right).filter(|each| left.contains(each) != right.contains(each))
}
