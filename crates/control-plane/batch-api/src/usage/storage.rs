//! What the server and the nodes store for each member of a team (spec/team.md, ADR 0068).

use std::{cmp::Reverse, collections::BTreeMap};

use piecework_api::quantity::format_size;
use serde::{Deserialize, Serialize};

/// The resource name of [`StorageReport`], in the group [`crate::history::GROUP`].
pub const RESOURCE: &str = "storage";
/// Where [`StorageReport`] is served.
pub const PATH: &str = "/apis/piecework.dev/v1/storage";
/// The annotation of a Node that has its [`NodeStorage`], as JSON.
pub const NODE_ANNOTATION: &str = "piecework.dev/member-storage";

/// What one node holds, by the name of a member's namespace.
pub type NodeStorage = BTreeMap<String, StorageAmounts>;

/// Bytes on disk. A directory counts at least as much as its inodes' share of the filesystem.
pub type StorageAmounts = BTreeMap<StorageKind, u64>;

/// The things that a member can delete to free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StorageKind {
    /// The directories of PersistentVolumeClaims.
    Claims,
    /// Writable layers, working and cache directories, `emptyDir` volumes and logs.
    Pods,
    /// Imported and unpacked images.
    Images,
    /// Uploads, their cached copies, and collected files.
    Files,
    /// Records and output in the history.
    Results,
}

impl StorageKind {
    /// Every kind, in the order of reports.
    pub const ALL: [Self; 5] = [Self::Claims, Self::Pods, Self::Images, Self::Files, Self::Results];

    /// Returns the kind's name in JSON and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Claims => "claims",
            Self::Pods => "pods",
            Self::Images => "images",
            Self::Files => "files",
            Self::Results => "results",
        }
    }

    fn suggest_deletion(self) -> &'static str {
        match self {
            // Even a finished Pod keeps its claims from being deleted.
            Self::Claims => "`kubectl delete job/JOB pvc/CLAIM` with the Jobs that mount it",
            Self::Pods => "`kubectl delete job JOB`",
            Self::Images => "`piecework image rm IMAGE` and purge the Jobs that used it",
            Self::Files | Self::Results => {
                "`kubectl delete job JOB && piecework history --purge JOB`"
            }
        }
    }
}

/// The storage of all members.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// Sorted by namespace.
    pub items: Vec<MemberStorage>,
    /// The node that shares the server's disk, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_node: Option<String>,
}

/// One member's storage and budget.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberStorage {
    pub namespace: String,
    /// The limit for the sum of `server` and those `nodes` that are not in `node_budgets`.
    pub budget_bytes: u64,
    /// Whether no ResourceQuota sets the budget. Each disk then has its own.
    pub is_default_budget: bool,
    /// The default budgets of those `nodes` that do not share the server's disk.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_budgets: BTreeMap<String, u64>,
    /// Set by [`Self::select_budget`] if the result is about this node's own disk.
    #[serde(skip)]
    pub only_node: Option<String>,
    /// What the content store and the history hold.
    pub server: StorageAmounts,
    /// Output in the history that its reader has received. It does not count, but stays only while
    /// the budget has room.
    pub delivered_bytes: u64,
    /// What each node last reported, by its name.
    pub nodes: BTreeMap<String, StorageAmounts>,
}

impl MemberStorage {
    /// Returns the part that counts against the budget of `node`, or else of the server.
    pub fn select_budget(&self, node: Option<&str>) -> Self {
        let mut part = Self { node_budgets: BTreeMap::new(), ..self.clone() };
        match node.and_then(|node| self.node_budgets.get_key_value(node)) {
            Some((node, budget)) => {
                part.budget_bytes = *budget;
                part.only_node = Some(node.clone());
                part.server.clear();
                part.delivered_bytes = 0;
                part.nodes.retain(|name, _| name == node);
            }
            None => part.nodes.retain(|name, _| !self.node_budgets.contains_key(name)),
        }
        part
    }

    /// Returns one part for each budget.
    pub fn split_by_budget(&self) -> impl Iterator<Item = Self> {
        let nodes = self.node_budgets.keys().map(|node| Some(node.as_str()));
        [None].into_iter().chain(nodes).map(|node| self.select_budget(node))
    }

    /// Returns the amounts of the server and all nodes together.
    pub fn sum_by_kind(&self) -> StorageAmounts {
        let mut sums = self.server.clone();
        for (kind, bytes) in self.nodes.values().flatten() {
            let sum = sums.entry(*kind).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        sums
    }

    /// Returns the bytes that count against the budget.
    pub fn used_bytes(&self) -> u64 {
        self.sum_by_kind().into_values().fold(0, u64::saturating_add)
    }

    /// Returns the bytes of all kinds except `excluded`.
    pub fn sum_without(&self, excluded: StorageKind) -> u64 {
        self.used_bytes() - self.sum_by_kind().get(&excluded).copied().unwrap_or_default()
    }

    /// Says what the member stores, and how to delete the largest kind.
    pub fn describe(&self) -> String {
        let mut kinds = Vec::from_iter(self.sum_by_kind());
        kinds.retain(|(_, bytes)| *bytes > 0);
        kinds.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let mut text = format!(
            "namespace {} uses {} of its storage budget of {}",
            self.namespace,
            format_size(self.used_bytes()),
            format_size(self.budget_bytes)
        );
        if let Some(node) = &self.only_node {
            text += &format!(" on node {node}");
        }
        let amounts = Vec::from_iter(
            kinds.iter().map(|(kind, bytes)| format!("{} {}", kind.name(), format_size(*bytes))),
        );
        if !amounts.is_empty() {
            text += &format!(" ({})", amounts.join(", "));
        }
        if let Some((kind, _)) = kinds.first() {
            text += &format!("; to delete {}, run {}", kind.name(), kind.suggest_deletion());
        }
        text + "; an administrator can raise the budget"
    }
}

/// Returns the budget of a member without a quota on a filesystem of `capacity` bytes. It ignores
/// the free space, which others could take.
pub fn compute_default_budget(capacity: u64) -> u64 {
    capacity / 4
}
