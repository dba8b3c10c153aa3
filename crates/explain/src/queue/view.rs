//! The result of [`QueueBuilder::finish`](super::QueueBuilder::finish).

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;

use super::WaitReason;

/// The shares, waiting Jobs and devices of a cluster. Unknown values are serialized as `null`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS), ts(rename = "Queue"))]
pub struct QueueView {
    /// The namespaces with unfinished Jobs or Pods, by name.
    pub namespaces: Vec<NamespaceUsage>,
    /// By namespace, then oldest first. If there are too many, each namespace and reason is
    /// represented by its oldest Jobs.
    pub waiting: Vec<WaitingJob>,
    /// The number of waiting Jobs that are not listed.
    pub omitted_jobs: usize,
    /// By node, then resource.
    pub devices: Vec<DeviceUsage>,
    /// Sentences that say what the caller could not read.
    pub notes: Vec<String>,
}

/// What a namespace holds and waits for.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct NamespaceUsage {
    pub name: String,
    /// Unknown without the Namespace object.
    pub weight: Option<f64>,
    /// The fraction of the cluster's `dominant_resource` that the namespace holds, from 0 to 1,
    /// before weighting. Unknown without Nodes.
    pub share: Option<f64>,
    /// The resource of which the namespace holds the largest fraction, if it holds any.
    pub dominant_resource: Option<String>,
    /// Jobs with a Pod on a node.
    pub running_jobs: usize,
    /// Includes running Jobs whose other Pods wait.
    pub waiting_jobs: usize,
    /// Unfinished Pods on a node, including those without a Job.
    pub running_pods: usize,
    /// Pods without a node.
    pub waiting_pods: usize,
    /// The number of waiting Jobs per reason.
    pub waiting_for: BTreeMap<WaitReason, usize>,
}

/// A Job that cannot run all the Pods that it wants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct WaitingJob {
    pub namespace: String,
    pub name: String,
    pub created: Option<Timestamp>,
    pub running_pods: usize,
    pub waiting_pods: usize,
    pub reason: WaitReason,
    /// Completes "waits for", such as `2 nvidia.com/gpu` or `its turn`. May contain untrusted text.
    pub message: String,
}

/// One extended resource of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct DeviceUsage {
    pub node: String,
    /// Such as `nvidia.com/gpu`.
    pub resource: String,
    /// Unknown without the Node.
    pub total: Option<i64>,
    /// The sum over `holders`.
    pub used: i64,
    pub holders: Vec<DeviceHolder>,
}

/// A Job, or a Pod without one, that holds devices on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct DeviceHolder {
    pub namespace: String,
    /// `Job` or `Pod`.
    pub kind: String,
    pub name: String,
    pub count: i64,
    /// CDI names such as `nvidia.com/gpu=0`, once the node has reported them.
    pub devices: Vec<String>,
}
