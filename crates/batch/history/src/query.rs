//! Arguments and results of archive operations.

use piecework_batch_api::history::{JobOutcome, JobRecord, Page, PageMetadata};
use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// The default and maximum number of items in a page.
pub const MAX_PAGE_ITEMS: usize = 1000;
/// The size, in bytes, after which a page ends early.
pub(crate) const MAX_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Where a Job ran, which decides who can see its record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// On a server, in the namespace with this UID.
    Namespace(String),
    /// In the `piecework run` with this unique ID. The run counts as alive until the
    /// [`crate::Archive`] that recorded it is dropped or its process exits.
    Local(String),
}

/// The state of a Job at one revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobSnapshot {
    /// The archive computes `dropped` and all totals except `items` and `succeeded_items`.
    pub record: JobRecord,
    pub origin: Origin,
    /// The Job's `resourceVersion`.
    pub revision: u64,
    /// Whether the record is removed with its Job. The first snapshot of a Job decides.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_with_job: bool,
}

/// The records that a reader can see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// The namespace name, or `None` for all.
    pub namespace: Option<String>,
    /// The visible values of [`Origin::Namespace`], or `None` for all.
    pub namespace_uids: Option<Vec<String>>,
    /// Whether [`Origin::Local`] is visible.
    pub local: bool,
}

impl Scope {
    /// Every record.
    pub const ALL: Scope = Scope { namespace: None, namespace_uids: None, local: true };

    /// A condition on the parameters `namespace`, [`Scope::encode_uids`] and `local`.
    pub(crate) const SQL: &str = r"(?1 IS NULL OR namespace = ?1)
         AND CASE WHEN namespace_uid IS NULL THEN ?3 = 1
         ELSE ?2 IS NULL OR namespace_uid IN (SELECT value FROM json_each(?2)) END";

    pub(crate) fn encode_uids(&self) -> Option<String> {
        self.namespace_uids.as_deref().map(|uids| serde_json::Value::from(uids).to_string())
    }
}

/// Selects one page of a list.
#[derive(Debug, Clone, Default)]
pub struct PageRequest {
    /// The maximum number of items. 0 means [`MAX_PAGE_ITEMS`].
    pub limit: usize,
    pub continue_token: Option<String>,
}

/// Filters for [`crate::Archive::list_records`].
#[derive(Debug, Clone, Default)]
pub struct RecordQuery {
    pub name: Option<String>,
    pub rerun_of: Option<String>,
    pub cron_job: Option<String>,
    pub outcome: Option<JobOutcome>,
    pub page: PageRequest,
}

/// Filters for [`crate::Archive::list_attempts`].
#[derive(Debug, Clone, Default)]
pub struct AttemptQuery {
    pub index: Option<u32>,
    pub pod: Option<String>,
    pub container: Option<String>,
    pub failed_only: bool,
    /// Whether to sort by descending finish time instead of by index.
    pub newest_first: bool,
    /// Whether to include small outputs.
    pub inline_output: bool,
    pub page: PageRequest,
}

impl AttemptQuery {
    /// Returns the lowest and highest selected value of the `item` column.
    pub(crate) fn item_bounds(&self) -> (i64, i64) {
        self.index.map_or((-1, i64::MAX), |index| (index.into(), index.into()))
    }
}

/// Who describes an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptSource {
    /// The API server, from a Pod's status. Never replaces an existing attempt.
    PodStatus,
    /// The node that ran it.
    Agent,
}

/// Whole records that retention has removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DroppedRecords {
    pub count: u64,
    /// The Job names of the five that were removed last.
    pub names: Vec<String>,
}

/// The sort key of a list item.
pub(crate) type Position = [i64; 3];

impl PageRequest {
    pub(crate) fn max_items(&self) -> usize {
        if self.limit == 0 { MAX_PAGE_ITEMS } else { self.limit.min(MAX_PAGE_ITEMS) }
    }

    pub(crate) fn is_full(&self, items: usize, bytes: usize) -> bool {
        items >= self.max_items() || bytes >= MAX_PAGE_BYTES
    }

    /// Returns the position of the first item, or `None` for the first page.
    pub(crate) fn parse_position(&self) -> Result<Option<Position>> {
        let Some(token) = self.continue_token.as_deref().filter(|token| !token.is_empty()) else {
            return Ok(None);
        };
        let numbers: Option<Vec<i64>> = token.split('_').map(|part| part.parse().ok()).collect();
        numbers.and_then(|numbers| numbers.try_into().ok()).map(Some).ok_or_else(|| {
            Error::Invalid("invalid continue token; restart the list without it".to_owned())
        })
    }
}

pub(crate) fn build_page<T>(items: Vec<T>, next: Option<Position>) -> Page<T> {
    let continue_token = next.map(|position| position.map(|part| part.to_string()).join("_"));
    Page { metadata: PageMetadata { continue_token }, items }
}
