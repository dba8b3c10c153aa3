//! The `history` command: lists recorded Jobs, shows the attempts of one, or erases records.

mod tables;

use clap::Args;
use futures::{Stream, StreamExt, TryStreamExt};
use piecework_api::{history::JobRecord, items::Parameters};
use piecework_client::untyped::Failure;
use piecework_jobs::{
    batch::decode,
    history::{AttemptFilter, HistoryClient, parse_job},
};
use piecework_manifests::{json, yaml};
use serde::Serialize;
use serde_json::{Value, json};

use super::select::resolve_namespace;
use crate::{
    Context,
    limits::HISTORY_DEFAULT_JOBS,
    options::Scope,
    output::{self, align::align},
    since::Since,
    terminal::Terminal,
};

/// Table rows that are aligned and printed together.
const ROWS_PER_BLOCK: usize = 10_000;

/// Options for `history`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework history
  piecework history sweep --failed
  piecework history --limit 10 -o json")]
pub struct HistoryOptions {
    /// Show the attempts of this Job: NAME or job/NAME for the newest of that name, or a UID.
    #[arg(value_name = "JOB", value_parser = parse_job)]
    pub job: Option<String>,
    #[command(flatten)]
    pub scope: Scope,
    /// Select Jobs in all namespaces.
    #[arg(short = 'A', long, conflicts_with = "job")]
    pub all_namespaces: bool,
    /// Filter Jobs by label, e.g. `team=physics`.
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "job")]
    pub selector: Option<String>,
    /// Show only Jobs that were active since then, e.g. `7d` or `2026-01-31`.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["job", "purge"])]
    pub since: Option<Since>,
    /// Show at most this many Jobs or attempts, or all for 0 [default: 100 in an unfiltered table
    /// of Jobs, otherwise all].
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
    /// Show only failed Jobs, or only the failed attempts of JOB.
    #[arg(long)]
    pub failed: bool,
    /// Print the Job as it was last recorded.
    #[arg(long, requires = "job", conflicts_with_all = ["failed", "limit"])]
    pub manifest: bool,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// Erase the record and output of JOB, or of all finished Jobs in the namespace.
    #[arg(long, conflicts_with_all = ["selector", "limit", "failed", "manifest", "output"])]
    pub purge: bool,
}

impl HistoryOptions {
    fn max_rows(&self) -> usize {
        self.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }
}

/// Runs the command.
///
/// # Errors
///
/// Fails if the server keeps no history, the record does not exist or a request fails.
pub async fn history(context: &Context, options: HistoryOptions) -> Result<(), Failure> {
    let history = HistoryClient::discover(&context.client).await?.ok_or_else(|| {
        Failure::Rejected(
            "this server keeps no Job history; `piecework get jobs` lists existing Jobs".into(),
        )
    })?;
    let (terminal, namespace) = (&context.terminal, resolve_namespace(context, &options.scope));
    let Some(job) = &options.job else {
        let namespace = (!options.all_namespaces).then_some(namespace);
        if !options.purge {
            return list_jobs(context, &history, namespace, &options).await;
        }
        history.purge_all(namespace).await?;
        let scope = describe_scope(namespace);
        return terminal.write_line(&format!("history of finished Jobs in {scope} purged"));
    };
    let record = history.get(namespace, job).await?;
    if options.purge {
        purge_job(terminal, &history, &record).await
    } else if options.manifest {
        let job = output::strip_managed_fields(&record.job.unwrap_or_default());
        let render = if options.output.is_some() { json::format_pretty } else { yaml::render };
        terminal.write_line(render(&job).trim_end())
    } else {
        show_job(terminal, &history, &record, &options).await
    }
}

fn describe_scope(namespace: Option<&str>) -> String {
    namespace.map_or("all namespaces".into(), |name| format!("namespace {name}"))
}

async fn list_jobs(
    context: &Context,
    history: &HistoryClient,
    namespace: Option<&str>,
    options: &HistoryOptions,
) -> Result<(), Failure> {
    let labels = options.selector.as_deref().unwrap_or_default();
    let fields = if options.failed { "outcome=Failed" } else { "" };
    let now = context.clock.now();
    let since = options.since.map(|since| since.resolve(now).as_second());
    let is_recent = |record: &JobRecord| {
        let end = record.finished_at.or(record.deleted_at);
        std::future::ready(end.is_none_or(|end| Some(end.as_second()) >= since))
    };
    let mut records = history
        .list(namespace, labels, fields)
        .try_filter(is_recent)
        .take(options.max_rows())
        .fuse();
    if options.output.is_some() {
        return print_json(&context.terminal, &json!({}), "items", records).await;
    }
    let is_filtered = options.failed || since.is_some() || !labels.is_empty();
    let shown =
        if options.limit.is_some() || is_filtered { usize::MAX } else { HISTORY_DEFAULT_JOBS };
    let rows = records
        .by_ref()
        .take(shown)
        .map_ok(|record| tables::format_job(&record, namespace.is_none(), now));
    let if_empty = format!("No Jobs found in the history of {}.", describe_scope(namespace));
    print_table(&context.terminal, rows, &if_empty).await?;
    if records.try_next().await?.is_some() {
        let note = format!("Only the newest {shown} Jobs are shown; list all with --limit 0.");
        context.terminal.write_stderr_line(&note);
    }
    Ok(())
}

async fn show_job(
    terminal: &Terminal,
    history: &HistoryClient,
    record: &JobRecord,
    options: &HistoryOptions,
) -> Result<(), Failure> {
    let reruns = history.list_reruns(record).await?;
    let filter = AttemptFilter { failed: options.failed, ..AttemptFilter::default() };
    let attempts = history.list_attempts(record, &filter).take(options.max_rows());
    if options.output.is_some() {
        let mut fields = json!(record);
        fields["job"] = output::strip_managed_fields(&fields["job"]);
        fields["reruns"] = json!(reruns);
        return print_json(terminal, &fields, "attempts", attempts).await;
    }
    terminal.write_line(&tables::format_summary(record, &reruns))?;
    let job = record.job.as_ref().unwrap_or(&Value::Null);
    let parameters = Parameters::from_job(&decode(job).unwrap_or_default());
    let rows = attempts.map_ok(|entry| tables::format_attempt(&entry.attempt, job, &parameters));
    print_table(terminal, rows, "No matching attempts.").await
}

async fn purge_job(
    terminal: &Terminal,
    history: &HistoryClient,
    record: &JobRecord,
) -> Result<(), Failure> {
    history.purge(record).await?;
    let name = &record.metadata.name;
    terminal.write_line(&format!("history of job/{name} purged"))?;
    // The purge has succeeded even if an unreachable server makes this lookup fail.
    if let Ok(Some(other)) = history.find(&record.metadata.namespace, name).await {
        terminal.write_stderr_line(&format!(
            "Another Job named {name} is still in the history, with UID {}.",
            other.metadata.uid
        ));
    }
    Ok(())
}

async fn print_table(
    terminal: &Terminal,
    rows: impl Stream<Item = Result<tables::Row, Failure>> + Unpin,
    if_empty: &str,
) -> Result<(), Failure> {
    let (mut blocks, mut is_first) = (rows.try_chunks(ROWS_PER_BLOCK), true);
    while let Some(block) = blocks.try_next().await.map_err(|error| error.1)? {
        let mut lines = Vec::new();
        for row in block {
            let (headers, cells): (Vec<_>, Vec<_>) = row.into_iter().unzip();
            if std::mem::take(&mut is_first) {
                lines.push(headers.join("\t"));
            }
            lines.push(cells.join("\t"));
        }
        terminal.write(align(&lines.join("\n")).as_bytes())?;
    }
    if is_first {
        terminal.write_stderr_line(if_empty);
    }
    Ok(())
}

/// Prints an object with `fields` and the list `key`, without holding the list in memory.
async fn print_json(
    terminal: &Terminal,
    fields: &Value,
    key: &str,
    mut items: impl Stream<Item = Result<impl Serialize, Failure>> + Unpin,
) -> Result<(), Failure> {
    let mut next = items.try_next().await?;
    terminal.write_line("{")?;
    for (name, value) in fields.as_object().into_iter().flatten() {
        terminal.write_line(&format!("  \"{name}\": {value},"))?;
    }
    terminal.write_line(&format!("  \"{key}\": ["))?;
    while let Some(item) = next {
        next = items.try_next().await?;
        let comma = if next.is_some() { "," } else { "" };
        terminal.write_line(&format!("    {}{comma}", json!(item)))?;
    }
    terminal.write_line("  ]\n}")
}
