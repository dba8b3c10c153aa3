//! Audits Jobs with batches (ADR 0050) and commands (ADR 0055) by the attempts of their items.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_batch_api::attempts::is_command;

use crate::audit::TRACKING_FINALIZER;

/// Records every start and exit in a file for the Pod and item. Item 1 fails once, and item 3
/// always.
pub const SCRIPT: &str = r"
mkdir -p /evidence/$SHAPE-$JOB; cd /evidence/$SHAPE-$JOB
item=$JOB_COMPLETION_INDEX
echo start >> $POD.$item.item
code=0
case $item in
  1) ! mkdir job.first 2> /dev/null || code=1 ;;
  2) sleep $PAUSE ;;
  3) code=1 ;;
esac
echo item $item
echo $code >> $POD.$item.item
exit $code
";

/// The index and exit code of each attempt, if no shim is killed.
const EXPECTED_EXITS: [(u32, i32); 7] = [(0, 0), (1, 0), (1, 1), (2, 0), (3, 1), (3, 1), (4, 0)];

/// The exit code of each started item, if it got that far, by Pod UID and index.
pub type ItemEvidence = BTreeMap<(String, u32), Option<i32>>;

/// Reads a Job's evidence directory. The result is empty if the Job has no batches.
///
/// # Errors
///
/// Fails if a Pod started an item twice, or if a file is unreadable.
pub fn read_evidence(directory: &Path) -> Result<ItemEvidence> {
    let mut evidence = ItemEvidence::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(stem) = name.strip_suffix(".item") else { continue };
        let (pod, index) = stem.split_once('.').context("an evidence file names no item")?;
        let text = fs::read_to_string(&path)?;
        ensure!(text.matches("start").count() <= 1, "Pod {pod} started item {index} twice");
        let code = text.lines().nth(1).map(str::parse).transpose()?;
        evidence.insert((pod.to_owned(), index.parse()?), code);
    }
    Ok(evidence)
}

/// Checks a finished Job. `lost` counts the Pods whose shim was killed; each may fail one item,
/// except in a command.
///
/// # Errors
///
/// Fails if an attempt was repeated, or was not counted exactly once.
pub fn check_counts(job: &Job, pods: &[Pod], evidence: &ItemEvidence, lost: i32) -> Result<()> {
    let mut finalizers = pods.iter().flat_map(|pod| pod.finalizers());
    ensure!(
        finalizers.all(|finalizer| finalizer != TRACKING_FINALIZER),
        "a Pod of the finished Job still has the tracking finalizer"
    );
    let status = job.status.clone().unwrap_or_default();
    let succeeded = status.succeeded.unwrap_or(0);
    let failed = status.failed.unwrap_or(0);
    let mut exits = Vec::from_iter(evidence.iter().map(|((_, index), code)| (*index, *code)));
    exits.sort_unstable();
    let is_correct = if lost == 0 {
        exits == EXPECTED_EXITS.map(|(index, code)| (index, Some(code)))
            && (succeeded, failed) == (4, 3)
            && status.failed_indexes.as_deref() == Some("3")
    } else if is_command(&job.metadata) {
        // The one failure of item 1 may have been lost with its container.
        succeeded == 4 && (2..=3).contains(&failed) && status.failed_indexes.as_deref() == Some("3")
    } else {
        let successes = BTreeSet::from_iter(exits.iter().filter(|(_, code)| *code == Some(0)));
        // A runner may outlive its shim, and then fail item 1 unnoticed.
        (4 - lost..=successes.len().try_into()?).contains(&succeeded)
            && (2..=3 + lost).contains(&failed)
    };
    ensure!(is_correct, "the status contradicts the exits {exits:?} with {lost} lost Pods");
    Ok(())
}
