//! What a client and its Pods agree on to keep a command's inputs, files and records in a bucket,
//! on a cluster without piecework's node agent (ADR 0069).
//!
//! An init container installs piecework in [`DIRECTORY`]. That copy runs the items of one
//! completion index, as a [`Transfer`] says.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use k8s_openapi::api::{batch::v1::Job, core::v1::PodSpec};
use serde::{Deserialize, Serialize};

use super::{
    items::{ItemIndexes, PathPart, Placeholder, Position, batch::BatchSize},
    sweep::find_original_uid,
};

/// On a command: the URL of the bucket that has its records.
pub const BUCKET_ANNOTATION: &str = "piecework.dev/bucket";
/// On such a command: the key of its next rerun. Objects expire in any order, so only the Job itself
/// can say that its results were superseded.
pub const NEXT_RERUN_ANNOTATION: &str = "piecework.dev/next-rerun";
/// The name of the init container, and of the volume that it fills.
pub const INSTALLER: &str = "piecework-transfer";
/// The init container's only argument.
pub const INSTALL_COMMAND: &str = "install-item-transfer";
/// The first argument in the main container. The items' command follows it.
pub const RUN_COMMAND: &str = "item-transfer";
/// Where the volume is mounted, which is where a node agent mounts the runner.
pub const DIRECTORY: &str = "/dev/piecework";
/// A link to the dynamic loader, whose real name depends on the node's architecture.
pub const LOADER: &str = "/dev/piecework/loader";
/// The arguments with which [`LOADER`] starts the installed copy.
pub const LOADER_ARGUMENTS: [&str; 3] =
    ["--library-path", "/dev/piecework/bin", "/dev/piecework/bin/piecework"];
/// Holds the [`Transfer`] as JSON. Its value comes from a Secret.
pub const TRANSFER_VARIABLE: &str = "PIECEWORK_ITEM_TRANSFER";
/// The variables that tell a Pod about itself, and their downward API paths.
pub const POD_VARIABLES: [(&str, &str); 6] = [
    ("PIECEWORK_POD_NAME", "metadata.name"),
    ("PIECEWORK_POD_UID", "metadata.uid"),
    ("PIECEWORK_POD_NODE", "spec.nodeName"),
    ("PIECEWORK_POD_JOB_NAME", "metadata.labels['batch.kubernetes.io/job-name']"),
    ("PIECEWORK_POD_JOB_UID", "metadata.labels['batch.kubernetes.io/controller-uid']"),
    ("PIECEWORK_POD_INDEX", "metadata.annotations['batch.kubernetes.io/job-completion-index']"),
];
/// The `AWS_*` variables that are credentials.
pub const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// The exit code of a Pod that was stopped, which its Job does not count as a failure.
pub const INTERRUPTED_EXIT_CODE: u8 = 143;
/// Starts a [reference](format_reference). Its digits keep it out of any command's own text.
pub const REFERENCE_PREFIX: &str = "piecework-value-5c1e93a7-";

/// What each Pod of a Job fetches, runs and stores.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    /// `s3://BUCKET/PREFIX`.
    pub bucket: String,
    /// The bucket's `AWS_*` variables.
    pub variables: BTreeMap<String, String>,
    pub namespace: String,
    /// The name of the main container.
    pub container: String,
    /// The digest of the Job's [`ItemIndexes`] as text, unless the Job is not Indexed.
    pub indexes: Option<String>,
    /// The Job's [`Inputs`](crate::items::Inputs), whose chunks are at [`build_chunk_key`].
    pub inputs: Option<String>,
    /// The digest of the Job as it was submitted, or of what all runs of a schedule have in common.
    pub job_template: String,
    /// The numbers of the values that the container refers to.
    pub references: BTreeSet<usize>,
    /// The number of items for each completion index.
    pub batch_size: u32,
    pub retries: u32,
    /// The limit of each item.
    pub timeout: Option<Duration>,
    pub grace_period: Duration,
    /// The digest of the uploaded snapshot.
    pub upload: Option<String>,
    /// The files to collect, or `None` for all that an item writes in its upload.
    pub patterns: Option<Vec<String>>,
}

impl Transfer {
    /// Returns whether it has credentials. Otherwise, the Pod uses its own identity.
    pub fn has_keys(&self) -> bool {
        KEY_VARIABLES.iter().any(|name| self.variables.contains_key(*name))
    }

    /// Hides the credentials in `message`. A service can quote one in its refusal.
    pub fn redact(&self, message: String) -> String {
        let keys = KEY_VARIABLES.iter().filter_map(|name| self.variables.get(*name));
        keys.fold(message, |text, key| text.replace(key, "***"))
    }

    /// Returns whether each item gets a directory of its own.
    pub fn has_files(&self) -> bool {
        self.upload.is_some() || self.patterns.as_ref().is_some_and(|all| !all.is_empty())
    }

    /// Returns an item's values by their numbers. Those without a reference are empty.
    pub fn list_values(&self, index: u32, input: Option<&str>) -> Vec<String> {
        let last = self.references.last().copied().unwrap_or(0);
        let find_value = Placeholder::bind(index, input);
        let evaluate = |(number, placeholder): (usize, Placeholder)| {
            let is_used = placeholder == Placeholder::Index || self.references.contains(&number);
            is_used.then(|| find_value(placeholder)).flatten().unwrap_or_default()
        };
        (0..=last).zip(iter_placeholders()).map(evaluate).collect()
    }
}

/// Gives every placeholder a number, so that a reference can be reversed without a table.
fn iter_placeholders() -> impl Iterator<Item = Placeholder> {
    let columns = (0..usize::from(u16::MAX))
        .flat_map(|column| PathPart::ALL.map(|part| Placeholder::Column(column, part)));
    [Placeholder::Index].into_iter().chain(PathPart::ALL.map(Placeholder::Line)).chain(columns)
}

/// Returns the text that the runner replaces with a value of each item.
pub fn format_reference(placeholder: Placeholder) -> Option<String> {
    let number = iter_placeholders().position(|other| other == placeholder)?;
    Some(format!("{REFERENCE_PREFIX}{number};"))
}

/// Reverses [`format_reference`], and also returns the value's number.
pub fn parse_reference(text: &str) -> Option<(usize, Placeholder)> {
    let number = text.strip_prefix(REFERENCE_PREFIX)?.strip_suffix(';')?.parse().ok()?;
    Some((number, iter_placeholders().nth(number)?))
}

/// Returns the key of the object that has an input ConfigMap as JSON.
pub fn build_chunk_key(namespace: &str, name: &str) -> String {
    format!("inputs/{namespace}/{name}")
}

/// Returns the key of the object that has a Job as JSON. One listing finds it by its name, its UID
/// or that of its original.
pub fn build_job_key(job: &Job) -> String {
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let uid = job.metadata.uid.as_deref().unwrap_or_default();
    format!("{}/{name}/{uid}", build_sweep_directory(job))
}

/// Returns the directory that has the keys of all Jobs in the sweep of `job`.
pub fn build_sweep_directory(job: &Job) -> String {
    let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
    format!("jobs/{namespace}/{}", find_original_uid(job))
}

/// Returns the URL of the bucket that has the records of `job`, if there is one.
pub fn find_bucket(job: &Job) -> Option<&str> {
    job.metadata.annotations.as_ref()?.get(BUCKET_ANNOTATION).map(String::as_str)
}

/// Returns how many items each Pod of such a Job runs.
pub fn find_batch_size(job: &Job) -> u32 {
    match BatchSize::from_job(job) {
        Some(BatchSize::Fixed(size)) => size,
        _ => 1,
    }
}

/// Returns those of `items` that the Pods with the completion index `batch` run.
pub fn select_batch(items: &ItemIndexes, size: u32, batch: u32) -> impl Iterator<Item = u32> {
    let first = batch.saturating_mul(size);
    (first..first.saturating_add(size)).map_while(|n| items.nth(Position(n.try_into().ok()?)))
}

/// Returns whether the first container of such a Pod starts through piecework.
pub fn has_transfer(pod: &PodSpec) -> bool {
    pod.init_containers.iter().flatten().any(|container| container.name == INSTALLER)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_selects_the_value_of_its_placeholder() {
        let input = Some(r#"["a/b.txt","c/d.csv"]"#);
        for placeholder in
            [Placeholder::Index, Placeholder::INPUT, Placeholder::Column(1, PathPart::Stem)]
        {
            let (number, parsed) =
                parse_reference(&format_reference(placeholder).unwrap()).unwrap();
            assert_eq!(parsed, placeholder);
            let transfer = Transfer { references: [number].into(), ..Transfer::default() };
            let value = transfer.list_values(7, input).swap_remove(number);
            assert_eq!(Some(value), placeholder.evaluate(7, input));
        }
    }

    #[test]
    fn batches_divide_the_items_in_order() {
        let items = ItemIndexes::parse("3,10-16:2").unwrap();
        let batches = [0, 1, 2, 3, u32::MAX].map(|n| Vec::from_iter(select_batch(&items, 2, n)));
        assert_eq!(batches, [vec![3, 10], vec![12, 14], vec![16], vec![], vec![]]);
    }
}
