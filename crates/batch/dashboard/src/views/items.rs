//! The table of a Job's items. The gateway searches and sorts it, and a browser gets one page.

use std::collections::BTreeMap;

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    routing::get,
};
use futures::TryStreamExt;
use piecework_batch_api::{
    history::{Attempt, ContainerRole, JobOutcome},
    items::{self, ItemIndexes, ItemOutcome, Parameters},
};
use piecework_explain::text::count;
use piecework_jobs::{
    history::AttemptFilter,
    results::{fields::SortKey, source::JobSource},
};
use piecework_reconcile::ownership;
use serde::{Deserialize, Serialize};

use super::{
    attempts::read_live,
    job_ref::{self, ResolvedJob},
    job_row::JobRow,
    live_attempts::AttemptState,
    result_fields::{FieldColumn, FieldTable, ItemKey, find_fields},
    runs::find_earlier_items,
    warnings::Warnings,
};
use crate::{ApiError, Gateway};

const PAGE_ITEMS: usize = 20;
const MAX_ITEMS: usize = 200_000;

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
    let table = match ended.and_then(|_| gateway.caches.throttle::<ItemTable>().reuse(&key)) {
        Some(table) => table,
        None => {
            gateway
                .caches
                .throttle::<ItemTable>()
                .start(key, read_table(gateway.clone(), job))
                .wait()
                .await?
        }
    };
    let read = read_earlier_table(gateway.clone(), run.clone());
    let earlier = gateway
        .caches
        .throttle::<ItemTable>()
        .read_once(format!("{}/earlier", run.uid), read)
        .await?;
    let mut warnings = Warnings([&table.warnings[..], &earlier.warnings[..]].concat());
    let fields = warnings.recover("the results", find_fields(&gateway, run.clone()).await);
    warnings.0.extend(fields.describe_gap(&run));
    Ok(Json(ItemList { warnings: warnings.0, ..table.select(&earlier, &fields, &query) }))
}

/// Reads the rows that `run` leaves to earlier runs, under their current indexes.
async fn read_earlier_table(gateway: Gateway, run: JobRow) -> Result<ItemTable, ApiError> {
    let mut table = ItemTable::default();
    let earlier = find_earlier_items(&gateway, &run).await?;
    for part in &earlier.parts {
        let is_superseded =
            part.indexes.is_empty() && ItemIndexes::from_job(&part.run.job).is_some();
        if is_superseded || run.other_items == 0 || table.rows.len() > MAX_ITEMS {
            continue;
        }
        let job = job_ref::resolve(&gateway, &run.namespace, part.run.uid()).await?;
        let rows = read_table(gateway.clone(), job).await?.rows;
        let indexes: BTreeMap<_, _> =
            part.indexes.iter().map(|index| (part.find_own_index(index), index)).collect();
        table.rows.extend(rows.into_iter().filter_map(|row| match row.index {
            Some(own) => Some(ItemRow { index: Some(*indexes.get(&own)?), ..row }),
            None if row.state == AttemptState::Succeeded => {
                Some(ItemRow { run_uid: Some(part.run.uid().to_owned()), ..row })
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
    let client = gateway.api();
    let source = job.open_source(&client).await?;
    let mut warnings = Vec::new();
    let mut rows = BTreeMap::new();
    for row in read_rows(&source).await? {
        let Some(entry) = row.find_chosen() else { continue };
        let state = match row.outcome {
            ItemOutcome::Succeeded => AttemptState::Succeeded,
            ItemOutcome::Failed | ItemOutcome::Cancelled => AttemptState::Failed,
            ItemOutcome::Pending if entry.attempt.has_succeeded() => AttemptState::Succeeded,
            ItemOutcome::Pending => AttemptState::Waiting,
            ItemOutcome::Stopped | ItemOutcome::NotStarted => AttemptState::Stopped,
        };
        let row = ItemRow::new(entry.attempt.clone(), state, true, &source.parameters);
        rows.insert(row.to_key(), row);
    }
    match read_live(&client, &job, &AttemptFilter::default()).await {
        Ok(live) => {
            for observed in live.attempts.into_iter().filter(|observed| !observed.is_finished()) {
                let is_main = observed.attempt.container_role == ContainerRole::Main;
                let row = ItemRow::new(observed.attempt, observed.state, false, &source.parameters);
                let has_succeeded = |known: &ItemRow| known.state == AttemptState::Succeeded;
                if is_main && !rows.get(&row.to_key()).is_some_and(has_succeeded) {
                    rows.insert(row.to_key(), row);
                }
            }
        }
        Err(failure) => warnings.push(format!("Running items are missing: {failure}")),
    }
    let [completed, failed] =
        [ItemIndexes::completed, ItemIndexes::failed].map(|list| list(&job.job));
    let missing = completed
        .iter()
        .chain(failed.iter())
        .filter(|index| !rows.contains_key(&ItemKey::Index(*index)));
    if rows.len() > MAX_ITEMS {
        warnings.push(format!(
            "The table ends after {MAX_ITEMS} items. `piecework results -o csv` has all."
        ));
    } else if let missing @ 1.. = missing.count() {
        let items = count(missing as u64, "finished item");
        warnings.push(format!("The table lacks {items} whose attempts are not on record."));
    }
    let parameters = source.parameters.names().to_vec();
    Ok(ItemTable { parameters, rows: rows.into_values().collect(), warnings })
}

/// Returns the rows that have attempts. Without indexes, each Pod of a manifest has a row.
async fn read_rows(source: &JobSource) -> Result<Vec<items::ItemRow>, ApiError> {
    let mut rows = Vec::new();
    let mut watch = source.watch_rows(false);
    while let Some(mut changes) = watch.try_next().await? {
        let attempts = changes.items.iter_mut().flat_map(|row| &mut row.attempts);
        attempts.for_each(|entry| entry.inline_output = None);
        rows.extend(changes.items);
        if !changes.has_more || rows.len() > MAX_ITEMS {
            break;
        }
    }
    if source.rules.counts_pods {
        rows = source.rules.split_by_pod(rows.into_iter().flat_map(|row| row.attempts).collect());
    }
    Ok(rows)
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
            .filter(|_| fields.rows.keys().any(|key| matches!(key, ItemKey::Index(_))));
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
    fn new(
        attempt: Attempt,
        state: AttemptState,
        is_finished: bool,
        parameters: &Parameters,
    ) -> Self {
        let detail = match (attempt.reason.as_str(), attempt.exit_code) {
            ("Error", Some(code)) => format!("exit code {code}"),
            ("Completed" | "Stopped", _) => String::new(),
            (reason, _) => reason.to_owned(),
        };
        let start = attempt.started_at.filter(|_| is_finished);
        Self {
            index: attempt.index,
            run_uid: None,
            fields: Vec::new(),
            values: attempt.input.map(|input| parameters.decode(&input)).unwrap_or_default(),
            state,
            detail,
            duration_seconds: start
                .map(|start| attempt.finished_at.duration_since(start).as_secs_f64()),
            cpu_seconds: attempt.cpu_microseconds.map(|microseconds| microseconds as f64 / 1e6),
            peak_memory_bytes: attempt.peak_memory_bytes,
            pod: attempt.pod,
            node: attempt.node,
        }
    }

    fn to_key(&self) -> ItemKey {
        ItemKey::new(self.index, &self.pod)
    }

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
        let row = fields.rows.get(&self.to_key());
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
