//! The items of a batch, stored in its Pod's annotations.

use std::{num::NonZeroU32, time::Duration};

use k8s_openapi::api::core::v1::Pod;

use super::{
    BATCH_INDEXES_ANNOTATION, BATCH_INPUTS_ANNOTATION, BATCH_MAX_FAILS_ANNOTATION,
    BATCH_SLICE_ANNOTATION, ITEM_TIMEOUT_ANNOTATION, MAX_BATCH_ITEMS,
};
use crate::items::ItemIndexes;

/// The items that one Pod starts, in ascending order. All have failed equally often before, so the
/// Pod's `batch.kubernetes.io/job-index-failure-count` annotation applies to each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// From 1 to [`MAX_BATCH_ITEMS`] item indexes.
    pub indexes: ItemIndexes,
    /// One line for each index, each followed by a newline. `None` if the Job has no inputs.
    pub inputs: Option<String>,
    /// How long each item may run, in whole seconds.
    pub timeout: Option<Duration>,
    /// The number of failed items after which no more start.
    pub max_fails: Option<NonZeroU32>,
    /// How long after the first item further ones may start, in whole milliseconds.
    pub time_slice: Option<Duration>,
}

/// One item of an [`Assignment`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item<'a> {
    pub index: u32,
    pub input: Option<&'a str>,
}

/// An invalid batch annotation on a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AssignmentError {
    #[error("annotation {BATCH_INDEXES_ANNOTATION} must list 1 to {MAX_BATCH_ITEMS} indexes")]
    Indexes,
    #[error("annotation {BATCH_INPUTS_ANNOTATION} must have one line without NUL for each index")]
    Inputs,
    #[error("annotation {ITEM_TIMEOUT_ANNOTATION} must be a positive number of seconds")]
    Timeout,
    #[error("annotation {BATCH_MAX_FAILS_ANNOTATION} must be a positive number")]
    MaxFails,
    #[error("annotation {BATCH_SLICE_ANNOTATION} must be a number of milliseconds")]
    TimeSlice,
}

impl Assignment {
    /// Reads a Pod's assignment. Returns `None` if the Pod does not run a batch.
    pub fn from_pod(pod: &Pod) -> Result<Option<Self>, AssignmentError> {
        Self::parse(&|name| Some(pod.metadata.annotations.as_ref()?.get(name)?.as_str()))
    }

    /// Like [`Self::from_pod`], for the annotations that `get` returns by name.
    pub fn parse<'a>(
        get: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Self>, AssignmentError> {
        let Some(indexes) = get(BATCH_INDEXES_ANNOTATION) else { return Ok(None) };
        let indexes = parse_indexes(indexes).ok_or(AssignmentError::Indexes)?;
        let inputs = get(BATCH_INPUTS_ANNOTATION);
        if inputs.is_some_and(|text| {
            text.contains('\0') || text.split_terminator('\n').count() != indexes.len() as usize
        }) {
            return Err(AssignmentError::Inputs);
        }
        let timeout = match get(ITEM_TIMEOUT_ANNOTATION).map(str::parse::<u32>) {
            None => None,
            Some(Ok(seconds @ 1..)) => Some(Duration::from_secs(seconds.into())),
            Some(_) => return Err(AssignmentError::Timeout),
        };
        let max_fails = get(BATCH_MAX_FAILS_ANNOTATION).map(str::parse::<NonZeroU32>).transpose();
        let max_fails = max_fails.map_err(|_| AssignmentError::MaxFails)?;
        let millis = get(BATCH_SLICE_ANNOTATION).map(str::parse::<u64>).transpose();
        let time_slice = millis.map_err(|_| AssignmentError::TimeSlice)?.map(Duration::from_millis);
        let inputs = inputs.map(str::to_owned);
        Ok(Some(Assignment { indexes, inputs, timeout, max_fails, time_slice }))
    }

    /// Reads only the indexes of a Pod's assignment. Returns `None` if they are absent or invalid.
    pub fn read_indexes(pod: &Pod) -> Option<ItemIndexes> {
        parse_indexes(pod.metadata.annotations.as_ref()?.get(BATCH_INDEXES_ANNOTATION)?)
    }

    /// Stores the assignment in a new Pod.
    pub fn annotate(self, pod: &mut Pod) {
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(BATCH_INDEXES_ANNOTATION.into(), self.indexes.to_string());
        if let Some(inputs) = self.inputs {
            annotations.insert(BATCH_INPUTS_ANNOTATION.into(), inputs);
        }
        if let Some(count) = self.max_fails {
            annotations.insert(BATCH_MAX_FAILS_ANNOTATION.into(), count.to_string());
        }
        if let Some(slice) = self.time_slice {
            annotations.insert(BATCH_SLICE_ANNOTATION.into(), slice.as_millis().to_string());
        }
        if let Some(timeout) = self.timeout {
            annotations.insert(ITEM_TIMEOUT_ANNOTATION.into(), timeout.as_secs().to_string());
        }
    }

    /// Iterates over the items in the order in which they start.
    pub fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let mut lines = self.inputs.as_deref().unwrap_or_default().split_terminator('\n');
        self.indexes.iter().map(move |index| Item { index, input: lines.next() })
    }
}

pub(super) fn parse_indexes(text: &str) -> Option<ItemIndexes> {
    ItemIndexes::parse(text).ok().filter(|indexes| indexes.len() <= MAX_BATCH_ITEMS)
}
