//! The `usage` command: compute hours by user and namespace, and storage (spec/usage.md 4).

use std::collections::BTreeMap;

use clap::Args;
use piecework_batch_api::usage::{
    HOUR_SECONDS, UsageRow, is_gpu,
    storage::{MemberStorage, StorageKind},
};
use piecework_client::untyped::Failure;
use piecework_explain::text::{format_bytes, neutralize};
use piecework_jobs::{
    history::HistoryClient,
    state::usage::{fetch, fetch_storage},
};
use piecework_manifests::json::format_pretty;
use serde_json::{Value, json};

use super::results::table::{TableFormat, format_record};
use crate::{Context, output::list::Row, since::Since};

const GIBIBYTE: f64 = 1024.0 * 1024.0 * 1024.0;
/// The header in the table and the name in CSV and JSON of each result of [`compute_hours`].
const COLUMNS: [(&str, &str); 5] = [
    ("CPU-HELD", "cpu_hours_requested"),
    ("CPU-USED", "cpu_hours_used"),
    ("MEM-HELD", "memory_gib_hours_requested"),
    ("MEM-USED", "memory_gib_hours_used"),
    ("GPU-HELD", "gpu_hours_requested"),
];
const TIME_FORMAT: &str = "%F %R UTC";
const LEGEND: &str = "\
HELD is what Pods have requested, including those that still run.
USED covers the finished attempts of Jobs: CPU time, and peak memory times
run time. How busy GPUs were is not measured.";

/// Options for `usage`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework usage --since 7d
  piecework usage --since 2026-01-01 --until 2026-02-01 -o csv")]
pub struct UsageOptions {
    /// The start of the period: a duration before now, a date in UTC or an RFC 3339 time.
    #[arg(long, value_name = "TIME", default_value = "30d")]
    pub since: Since,
    /// The end of the period, in the same forms. A date means its start [default: now].
    #[arg(long, value_name = "TIME")]
    pub until: Option<Since>,
    /// Show only this namespace.
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<TableFormat>,
}

/// Runs the command.
pub async fn usage(context: &Context, options: UsageOptions) -> Result<(), Failure> {
    if HistoryClient::discover_on_server(&context.client).await?.is_none() {
        let message = "this server records no usage, because it keeps no Job history";
        return Err(Failure::Usage(message.into()));
    }
    let terminal = &context.terminal;
    let now = context.clock.now();
    let since = options.since.resolve(now);
    let until = options.until.map(|until| until.resolve(now));
    let mut period = format!("since {}", since.strftime(TIME_FORMAT));
    if let Some(until) = until {
        if until <= since {
            return Err(Failure::usage(format!("--until must be after --since, {since:.0}")));
        }
        period += &format!(" and before {}", until.strftime(TIME_FORMAT));
    }
    let is_selected = |name: &String| options.namespace.as_ref().is_none_or(|only| only == name);
    let mut totals = BTreeMap::<(String, String), UsageRow>::new();
    for row in fetch(&context.client, since, until).await?.items {
        if is_selected(&row.namespace) {
            let key = (row.user.clone(), row.namespace.clone());
            totals.entry(key).and_modify(|total| total.absorb(&row)).or_insert(row);
        }
    }
    let rows = Vec::from_iter(totals.into_values());
    let mut members = fetch_storage(&context.client).await?.items;
    members.retain(|member| is_selected(&member.namespace));
    match options.output {
        Some(TableFormat::Json) => {
            let report = json!({
                "since": format!("{since:.0}"),
                "until": format!("{:.0}", until.unwrap_or(now)),
                "items": Vec::from_iter(rows.iter().map(build_object)),
                "storage": Vec::from_iter(members.iter().map(build_storage_object)),
            });
            terminal.write_line(format_pretty(&report).trim_end())?;
        }
        Some(TableFormat::Csv) => terminal.write_line(&format_csv(rows, &members)?)?,
        Some(TableFormat::Table) | None => {
            if rows.is_empty() {
                terminal.write_stderr_line(&format!("No usage {period}."));
            } else {
                terminal.write(terminal.layout.format_table(&list_usage_rows(rows)).as_bytes())?;
                terminal.write_stderr_line(&format!(
                    "\nCore hours, GiB hours and GPU hours {period}.\n{LEGEND}"
                ));
            }
            if !members.is_empty() {
                let rows = Vec::from_iter(members.iter().map(build_storage_row));
                terminal.write(format!("\n{}", terminal.layout.format_table(&rows)).as_bytes())?;
            }
        }
    }
    Ok(())
}

/// Returns the name and the bytes of each column of a member's storage.
fn list_storage_columns(member: &MemberStorage) -> Vec<(&'static str, u64)> {
    let sums = member.sum_by_kind();
    let kinds = StorageKind::ALL.map(|kind| (kind.name(), sums.get(&kind).copied().unwrap_or(0)));
    let budget =
        member.node_budgets.values().copied().fold(member.budget_bytes, u64::saturating_add);
    [("stored", member.used_bytes()), ("budget", budget)].into_iter().chain(kinds).collect()
}

fn build_storage_object(member: &MemberStorage) -> Value {
    let mut object = json!({"namespace": member.namespace});
    for (name, bytes) in list_storage_columns(member) {
        object[format!("{name}_bytes")] = json!(bytes);
    }
    object
}

fn build_storage_row(member: &MemberStorage) -> Row {
    let columns = list_storage_columns(member).into_iter();
    let sizes = columns.map(|(name, bytes)| (name, format_bytes(bytes)));
    [("NAMESPACE", neutralize(&member.namespace))].into_iter().chain(sizes).collect()
}

/// Returns the amounts of [`COLUMNS`]. `None` means that nothing was measured.
fn compute_hours(row: &UsageRow) -> [Option<f64>; 5] {
    let requested = |name: &str| row.requested.get(name).copied().unwrap_or_default();
    let gpus = row.requested.iter().filter(|(name, _)| is_gpu(name));
    let seconds = [
        Some(requested("cpu")),
        row.used.get("cpu").copied(),
        Some(requested("memory") / GIBIBYTE),
        row.used.get("memory").map(|bytes| bytes / GIBIBYTE),
        Some(gpus.fold(0.0, |sum, (_, seconds)| sum + seconds)),
    ];
    seconds.map(|seconds: Option<f64>| Some(seconds? / HOUR_SECONDS as f64))
}

fn build_object(row: &UsageRow) -> Value {
    let mut object = json!({"user": row.user, "namespace": row.namespace});
    for ((_, name), hours) in COLUMNS.into_iter().zip(compute_hours(row)) {
        object[name] = json!(hours);
    }
    object
}

/// A member's storage is in the first row of their namespace, which is added if they used nothing.
fn format_csv(mut rows: Vec<UsageRow>, members: &[MemberStorage]) -> Result<String, Failure> {
    let mut header = format!("user,namespace,{}", COLUMNS.map(|(_, name)| name).join(","));
    let columns = members.first().map(list_storage_columns).unwrap_or_default();
    header.extend(columns.iter().map(|(name, _)| format!(",{name}_bytes")));
    let mut storage = BTreeMap::new();
    for member in members {
        storage.insert(&member.namespace, list_storage_columns(member));
        if rows.iter().all(|row| row.namespace != member.namespace) {
            rows.push(UsageRow { namespace: member.namespace.clone(), ..UsageRow::default() });
        }
    }
    let mut lines = vec![header];
    for row in &rows {
        let mut cells = vec![row.user.clone(), row.namespace.clone()];
        for hours in compute_hours(row) {
            cells.push(hours.map(|hours| format!("{hours:.6}")).unwrap_or_default());
        }
        let width = cells.len() + columns.len();
        let stored = storage.remove(&row.namespace).unwrap_or_default();
        cells.extend(stored.iter().map(|(_, bytes)| bytes.to_string()));
        cells.resize(width, String::new());
        lines.push(format_record(&cells)?);
    }
    Ok(lines.join("\n"))
}

fn list_usage_rows(mut rows: Vec<UsageRow>) -> Vec<Row> {
    if rows.len() > 1 {
        let mut total = UsageRow { user: "TOTAL".into(), ..UsageRow::default() };
        rows.iter().for_each(|row| total.absorb(row));
        rows.push(total);
    }
    let mut lines = Vec::new();
    for row in &rows {
        let names = [&row.user, &row.namespace]
            .map(|name| if name.is_empty() { "-".to_owned() } else { neutralize(name) });
        let amounts = compute_hours(row).map(|hours| match hours {
            None => "-".to_owned(),
            Some(hours) if hours > 0.0 && hours < 0.001 => "<0.001".to_owned(),
            Some(hours) => format!("{hours:.3}"),
        });
        let headers = ["USER", "NAMESPACE"].into_iter().chain(COLUMNS.map(|(header, _)| header));
        lines.push(headers.zip(names.into_iter().chain(amounts)).collect());
    }
    lines
}
