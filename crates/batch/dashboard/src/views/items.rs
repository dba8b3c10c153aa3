//! The table of a Job's items. The gateway searches and sorts it, and a browser gets one page.

use std::collections::BTreeMap;

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    routing::get,
};
use futures::TryStreamExt;
use jiff::Timestamp;
use piecework_batch_api::{
    history::{ContainerRole, JobOutcome},
    items::{ItemChanges, ItemIndexes, Parameters, has_item_records},
};
use piecework_explain::text::count;
use piecework_jobs::{history::AttemptFilter, results::fields::SortKey};
use piecework_reconcile::{job::conditions, ownership};
use serde::{Deserialize, Serialize};

use super::{
    attempts::read_live,
    job_ref::{self, ResolvedJob},
    job_row::JobRow,
    live_attempts::{AttemptState, ObservedAttempt},
    result_fields::{FieldColumn, FieldTable, find_fields},
    runs::find_earlier_items,
    warnings::Warnings,
};
use crate::{ApiError, Gateway};

const PAGE_ITEMS: usize = 20;
const MAX_ITEMS: usize = 200_000;

/// The index of an item, or else the name of its Pod.
pub(super) type ItemKey = Result<u32, String>;

/// Returns the route of a Job's items.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/namespaces/{namespace}/jobs/{job}/items", get(list_items))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ItemQuery {
    /// Words that must all occur in a row. `NAME=VALUE` matches a parameter exactly.
    search: String,
    sort: Column,
    /// The position of the parameter or field by which to sort.
    parameter: usize,
    descending: bool,
    /// The field to plot. The default is the first numeric one.
    plot: String,
    /// Starts at 0.
    page: usize,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Column {
    #[default]
    Item,
    Parameter,
    Field,
    Outcome,
    Duration,
    Cpu,
    Memory,
    Node,
}

/// GET /namespaces/NAMESPACE/jobs/JOB/items, one page of the items that have an attempt.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct ItemList {
    parameters: Vec<String>,
    fields: Vec<FieldColumn>,
    items: Vec<ItemRow>,
    /// The field of `points`, which cover all pages.
    plotted: Option<String>,
    points: Vec<PlotPoint>,
    matches: usize,
    page: usize,
    pages: usize,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct PlotPoint {
    index: u32,
    values: Vec<String>,
    value: f64,
}

/// An item with its successful or else latest attempt. Without indexes, each Pod is an item.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
struct ItemRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    /// Set if an earlier run has the Pod of an item without an index.
    #[serde(skip_serializing_if = "Option::is_none")]
    run_uid: Option<String>,
    pod: String,
    values: Vec<String>,
    fields: Vec<String>,
    node: String,
    state: AttemptState,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    duration_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peak_memory_bytes: Option<u64>,
}

/// The rows of one run, or those that it leaves to earlier runs.
#[derive(Default)]
pub struct ItemTable {
    parameters: Vec<String>,
    rows: Vec<ItemRow>,
    warnings: Vec<String>,
}

/// Orders the attempts of an item. The highest one gives its row.
#[derive(PartialEq, PartialOrd)]
struct Precedence {
    is_counted_success: bool,
    pod_created_at: Timestamp,
    restart: u32,
    has_failed: bool,
    is_finished: bool,
}

struct TableBuilder {
    parameters: Parameters,
    completed: ItemIndexes,
    failed: ItemIndexes,
    is_active: bool,
    rows: BTreeMap<ItemKey, (Precedence, ItemRow)>,
}

async fn list_items(
    State(gateway): State<Gateway>,
    Path((namespace, reference)): Path<(String, String)>,
    Query(query): Query<ItemQuery>,
) -> Result<Json<ItemList>, ApiError> {
    let job = job_ref::resolve(&gateway, &namespace, &reference).await?;
    let run = job.summarize();
    // The table of a finished Job is read again only if the Job or its totals change.
    let record = job.archive.as_ref().map(|(_, record)| record);
    let ended = record.filter(|record| record.outcome != JobOutcome::Active);
    let key = format!(
        "{}/{:?}",
        ownership::uid(&job.job.metadata),
        ended.map(|record| (&record.totals, &job.job.metadata.resource_version))
    );
    let table = match ended.and_then(|_| gateway.caches.items.reuse(&key)) {
        Some(table) => table,
        None => gateway.caches.items.start(key, read_table(gateway.clone(), job)).wait().await?,
    };
    let read = read_earlier_table(gateway.clone(), run.clone());
    let earlier = gateway.caches.items.read_once(format!("{}/earlier", run.uid), read).await?;
    let mut warnings = Warnings([&table.warnings[..], &earlier.warnings[..]].concat());
    let fields = warnings.recover("the results", find_fields(&gateway, run.clone()).await);
    warnings.0.extend(fields.describe_gap(&run));
    Ok(Json(ItemList { warnings: warnings.0, ..table.select(&earlier, &fields, &query) }))
}

/// Reads the rows that `run` leaves to earlier runs, under their current indexes.
async fn read_earlier_table(gateway: Gateway, run: JobRow) -> Result<ItemTable, ApiError> {
    let mut table = ItemTable::default();
    let earlier = find_earlier_items(&gateway, &run).await?;
    for share in &earlier.shares {
        let is_superseded =
            share.indexes.is_empty() && ItemIndexes::from_job(&share.execution.job).is_some();
        if is_superseded || run.other_items == 0 || table.rows.len() > MAX_ITEMS {
            continue;
        }
        let job = job_ref::resolve(&gateway, &run.namespace, share.execution.uid()).await?;
        let rows = read_table(gateway.clone(), job).await?.rows;
        let indexes: BTreeMap<_, _> =
            share.indexes.iter().map(|index| (share.find_own_index(index), index)).collect();
        table.rows.extend(rows.into_iter().filter_map(|row| match row.index {
            Some(own) => Some(ItemRow { index: Some(*indexes.get(&own)?), ..row }),
            None if row.state == AttemptState::Succeeded => {
                Some(ItemRow { run_uid: Some(share.execution.uid().to_owned()), ..row })
            }
            None => None,
        }));
    }
    if let missing @ 1.. = run.other_items.saturating_sub(table.rows.len() as u64) {
        let items = count(missing, "item");
        table.warnings.push(format!("The table lacks {items} that the last run did not include."));
    }
    Ok(table)
}

async fn read_table(gateway: Gateway, job: ResolvedJob) -> Result<ItemTable, ApiError> {
    let mut builder = TableBuilder {
        parameters: Parameters::from_job(&job.job),
        completed: ItemIndexes::completed(&job.job),
        failed: ItemIndexes::failed(&job.job),
        is_active: !job.archived && !conditions::is_finished(&job.job),
        rows: BTreeMap::new(),
    };
    let client = gateway.api();
    let filter = AttemptFilter::default();
    let mut warnings = Vec::new();
    match read_live(&client, &job, &filter).await {
        Ok(live) => live.attempts.into_iter().for_each(|observed| builder.add(observed)),
        Err(failure) => warnings.push(format!("Running items are missing: {failure}")),
    }
    if let Some((history, record)) = job.archive.as_ref().filter(|_| has_item_records(&job.job)) {
        let mut changes = ItemChanges { has_more: true, ..ItemChanges::default() };
        while changes.has_more && builder.rows.len() <= MAX_ITEMS {
            changes = history.watch_items(record, &changes.cursor, false).await?;
            for entry in changes.items.iter().filter_map(|row| row.find_chosen()) {
                builder.add(ObservedAttempt::from_finished(entry.attempt.clone()));
            }
        }
    } else if let Some((history, record)) = &job.archive {
        let mut attempts = history.list_attempts(record, &filter);
        while builder.rows.len() <= MAX_ITEMS
            && let Some(entry) = attempts.try_next().await?
        {
            builder.add(ObservedAttempt::from_finished(entry.attempt));
        }
    }
    if builder.rows.len() > MAX_ITEMS {
        warnings.push(format!(
            "The table ends after {MAX_ITEMS} items. `piecework results -o csv` has all."
        ));
    }
    Ok(builder.build(warnings))
}

impl TableBuilder {
    fn add(&mut self, observed: ObservedAttempt) {
        let is_finished = observed.is_finished();
        let ObservedAttempt { attempt, state, .. } = observed;
        match attempt.container_role {
            ContainerRole::Main => {}
            ContainerRole::Init if attempt.failed => {}
            _ => return,
        }
        let precedence = Precedence {
            is_counted_success: state == AttemptState::Succeeded
                && attempt.index.is_some_and(|index| self.completed.contains(index)),
            pod_created_at: attempt.created_at,
            restart: attempt.restart,
            has_failed: attempt.failed,
            is_finished,
        };
        let key = attempt.index.ok_or_else(|| attempt.pod.clone());
        if self.rows.get(&key).is_some_and(|(other, _)| *other > precedence) {
            return;
        }
        let detail = match (attempt.reason.as_str(), attempt.exit_code) {
            ("Error", Some(code)) => format!("exit code {code}"),
            ("Completed" | "Stopped", _) => String::new(),
            (reason, _) => reason.to_owned(),
        };
        // The Job's status decides an item's outcome.
        let is_unsuccessful = matches!(state, AttemptState::Failed | AttemptState::Stopped);
        let (state, detail) = match attempt.index {
            Some(index) if self.completed.contains(index) => {
                (AttemptState::Succeeded, String::new())
            }
            Some(index) if self.failed.contains(index) => (AttemptState::Failed, detail),
            Some(_) if self.is_active && is_unsuccessful => (AttemptState::Waiting, detail),
            _ => (state, detail),
        };
        let start = attempt.started_at.filter(|_| is_finished);
        let end = attempt.finished_at;
        let row = ItemRow {
            index: attempt.index,
            run_uid: None,
            pod: attempt.pod,
            fields: Vec::new(),
            values: attempt.input.map(|input| self.parameters.decode(&input)).unwrap_or_default(),
            node: attempt.node,
            state,
            detail,
            duration_seconds: start.map(|start| end.duration_since(start).as_secs_f64()),
            cpu_seconds: attempt.cpu_microseconds.map(|microseconds| microseconds as f64 / 1e6),
            peak_memory_bytes: attempt.peak_memory_bytes,
        };
        self.rows.insert(key, (precedence, row));
    }

    fn build(self, mut warnings: Vec<String>) -> ItemTable {
        let finished = self.completed.iter().chain(self.failed.iter());
        let missing = finished.filter(|index| !self.rows.contains_key(&Ok(*index))).count();
        if missing > 0 && self.rows.len() <= MAX_ITEMS {
            let items = count(missing as u64, "finished item");
            warnings.push(format!("The table lacks {items} whose attempts are not on record."));
        }
        let rows = self.rows.into_values().map(|(_, row)| row).collect();
        ItemTable { parameters: self.parameters.names().to_vec(), rows, warnings }
    }
}

impl ItemTable {
    fn select(&self, earlier: &Self, fields: &FieldTable, query: &ItemQuery) -> ItemList {
        let mut rows: Vec<&ItemRow> = self.rows.iter().chain(&earlier.rows).collect();
        for term in query.search.split_whitespace() {
            let exact = term.split_once('=').and_then(|(name, value)| {
                Some((self.parameters.iter().position(|known| known == name)?, value))
            });
            let term = term.to_lowercase();
            rows.retain(|row| match exact {
                Some((position, value)) => row.value(position) == value,
                None => row.format_text().contains(&term),
            });
        }
        rows.sort_by_key(|row| row.index);
        let plotted = (fields.columns.iter().position(|column| column.name == query.plot))
            .or_else(|| fields.columns.iter().position(|column| column.numeric))
            .filter(|_| fields.rows.keys().any(Result::is_ok));
        let points = rows.iter().filter_map(|row| row.build_point(fields, plotted?)).collect();
        let mut rows: Vec<_> =
            rows.into_iter().map(|row| (row.build_sort_key(fields, query), row)).collect();
        rows.sort_by(|(a, _), (b, _)| a.compare(b, query.descending));
        let pages = rows.len().div_ceil(PAGE_ITEMS).max(1);
        let page = query.page.min(pages - 1);
        let shown = rows.iter().skip(page * PAGE_ITEMS).take(PAGE_ITEMS);
        ItemList {
            parameters: self.parameters.clone(),
            fields: fields.columns.clone(),
            items: shown
                .map(|&(_, row)| ItemRow {
                    fields: row.find_fields(fields).to_vec(),
                    ..row.clone()
                })
                .collect(),
            plotted: plotted.map(|position| fields.columns[position].name.clone()),
            points,
            matches: rows.len(),
            page,
            pages,
            warnings: Vec::new(),
        }
    }
}

impl ItemRow {
    fn value(&self, position: usize) -> &str {
        self.values.get(position).map_or("", String::as_str)
    }

    /// Returns what a search looks at, in lower case.
    fn format_text(&self) -> String {
        let Self { node, state, detail, .. } = self;
        let name = self.index.map_or_else(|| self.pod.clone(), |index| index.to_string());
        format!("{name} {} {state:?} {detail} {node}", self.values.join(" ")).to_lowercase()
    }

    fn find_fields<'a>(&self, fields: &'a FieldTable) -> &'a [String] {
        let row = fields.rows.get(&self.index.ok_or_else(|| self.pod.clone()));
        row.map(Vec::as_slice).unwrap_or_default()
    }

    fn build_point(&self, fields: &FieldTable, position: usize) -> Option<PlotPoint> {
        let value: f64 = self.find_fields(fields).get(position)?.parse().ok()?;
        value.is_finite().then_some(PlotPoint {
            index: self.index?,
            values: self.values.clone(),
            value,
        })
    }

    fn build_sort_key(&self, fields: &FieldTable, query: &ItemQuery) -> SortKey {
        let number =
            |value: Option<f64>| value.map_or(SortKey::Missing, |value| SortKey::Number(value, 0));
        match query.sort {
            Column::Item if self.index.is_none() => SortKey::from_text(&self.pod),
            Column::Item => number(self.index.map(f64::from)),
            Column::Parameter => SortKey::from_text(self.value(query.parameter)),
            Column::Field => SortKey::from_text(
                self.find_fields(fields).get(query.parameter).map_or("", String::as_str),
            ),
            Column::Outcome => {
                let rank = match self.state {
                    AttemptState::Failed => 0,
                    AttemptState::Stopped => 1,
                    AttemptState::Running => 2,
                    AttemptState::Waiting => 3,
                    AttemptState::Succeeded => 4,
                };
                SortKey::Text(format!("{rank} {}", self.detail))
            }
            Column::Duration => number(self.duration_seconds),
            Column::Cpu => number(self.cpu_seconds),
            Column::Memory => number(self.peak_memory_bytes.map(|bytes| bytes as f64)),
            Column::Node => SortKey::from_text(&self.node),
        }
    }
}
