//! The default and maximum run time that a namespace's LimitRanges set (spec/team.md).
//!
//! A Job gets its time limit when it is created, and its Pods keep that limit. All times are in
//! seconds.

use jiff::SignedDuration;
use piecework_api::{duration, meta::set_annotation};
use piecework_json::Value;

use crate::{
    extensions::{COMMAND_ANNOTATION, TIMEOUT_EXCLUDES_STARTUP_ANNOTATION},
    items::batch::{BATCH_INDEXES_ANNOTATION, BATCH_SLICE_ANNOTATION, ITEM_TIMEOUT_ANNOTATION},
};

/// On a LimitRange: the time limit of Pods that have none. The server copies it to the Jobs that
/// get it.
pub const DEFAULT_RUN_TIME_ANNOTATION: &str = "piecework.dev/default-run-time";
/// On a LimitRange: the longest time limit. The server copies it to Jobs and Pods.
pub const MAX_RUN_TIME_ANNOTATION: &str = "piecework.dev/max-run-time";

/// Parses a duration such as `4h`. Returns `None` outside the range of `activeDeadlineSeconds`.
pub fn parse(text: &str) -> Option<i64> {
    Some(duration::parse(text)?.as_secs()).filter(|seconds| (1..=i32::MAX.into()).contains(seconds))
}

/// Formats seconds exactly, as [`parse`] and `--timeout` accept them.
pub fn format(seconds: i64) -> String {
    format!("{:#}", SignedDuration::from_secs(seconds)).replace(' ', "")
}

/// Returns the time limit of each item of a Job, or of a Pod.
pub fn read_timeout(object: &Value) -> Option<i64> {
    let spec = object.pointer("/spec/template/spec").unwrap_or(&object["spec"]);
    let annotated = object["metadata"]["annotations"][ITEM_TIMEOUT_ANNOTATION].as_str();
    annotated.and_then(|text| text.parse().ok()).or(spec["activeDeadlineSeconds"].as_i64())
}

/// The run times of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunTimes {
    /// At most `max`, and set if that is.
    default: Option<i64>,
    max: Option<i64>,
}

impl RunTimes {
    /// Takes the lowest values of the LimitRanges.
    pub fn from_ranges(ranges: &[&Value]) -> Self {
        let find_lowest = |key: &str| {
            let values = ranges.iter().map(|range| &range["metadata"]["annotations"][key]);
            values.filter_map(|value| parse(value.as_str()?)).min()
        };
        let max = find_lowest(MAX_RUN_TIME_ANNOTATION);
        let default = find_lowest(DEFAULT_RUN_TIME_ANNOTATION).into_iter().chain(max).min();
        Self { default, max }
    }

    /// Gives a new Job without a time limit the default, and records where its limits came from.
    pub fn apply_to_job(self, job: &mut Value) {
        let default = self.default.filter(|_| read_timeout(job).is_none());
        set_annotation(job, DEFAULT_RUN_TIME_ANNOTATION, default.map(format).as_deref());
        set_annotation(job, MAX_RUN_TIME_ANNOTATION, self.max.map(format).as_deref());
        let Some(default) = default else { return };
        job["spec"]["template"]["spec"]["activeDeadlineSeconds"] = default.into();
        if job["metadata"]["annotations"][COMMAND_ANNOTATION] == "true" {
            set_annotation(job, TIMEOUT_EXCLUDES_STARTUP_ANNOTATION, Some("true"));
        }
    }

    /// Gives a new Pod without a time limit the default, and tells its node the maximum.
    pub fn apply_to_pod(self, pod: &mut Value) {
        set_annotation(pod, MAX_RUN_TIME_ANNOTATION, self.max.map(format).as_deref());
        let is_batch = pod["metadata"]["annotations"][BATCH_INDEXES_ANNOTATION].is_string();
        match self.default.filter(|_| read_timeout(pod).is_none()) {
            Some(default) if is_batch => {
                set_annotation(pod, ITEM_TIMEOUT_ANNOTATION, Some(&default.to_string()));
            }
            Some(default) => pod["spec"]["activeDeadlineSeconds"] = default.into(),
            None => {}
        }
        // Otherwise a batch would hold its capacity for the time limits of all its items.
        if let Some(max) = self.max
            && is_batch
            && pod["metadata"]["annotations"][BATCH_SLICE_ANNOTATION].is_null()
        {
            set_annotation(pod, BATCH_SLICE_ANNOTATION, Some(&(max * 1000).to_string()));
        }
    }

    /// Describes why `timeout` is too long, if it is. `None` means no time limit.
    pub fn find_violation(self, timeout: Option<i64>) -> Option<String> {
        let max = self.max.filter(|max| timeout.is_none_or(|timeout| timeout > *max))?;
        Some(format!(
            "the maximum run time in this namespace is {}, but the time limit is {}; set a lower \
             --timeout or activeDeadlineSeconds, or ask an administrator for more time",
            format(max),
            timeout.map_or("unlimited".into(), format),
        ))
    }
}
