//! The `results` command: one result for each item, as bytes, files or a table.

mod columns;
mod directory;
mod printer;
pub(super) mod table;

use std::path::PathBuf;

use clap::Args;
use piecework_batch_api::items::Parameters;
use piecework_client::untyped::Failure;
use piecework_explain::text::{count, neutralize};
use piecework_jobs::{
    names::{JobName, Resolved},
    results::{
        ResultReader,
        collect::{Downloader, stores_files},
        source::Patience,
    },
    sweep::Sweep,
    verdict::judge,
};
use piecework_logs::Stream;

pub use self::table::TableFormat;
use self::{printer::Printer, table::ResultTable};
use crate::{
    Context,
    options::Scope,
    output::progress_bar::{self, show_progress},
};

/// Options for `results`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework results sweep > all.txt
  piecework results sweep --dir out
  piecework results sweep -o table --sort=-accuracy
  piecework results sweep -o csv > sweep.csv")]
pub struct ResultsOptions {
    /// The Job: NAME, job/NAME or a UID. Its reruns are included. A schedule means its last run
    /// [default: your last Job].
    #[arg(value_name = "JOB", value_parser = JobName::parse)]
    pub job: Option<JobName>,
    #[command(flatten)]
    pub scope: Scope,
    /// Write DIR/INDEX/stdout and DIR/INDEX/stderr, and download the files of --collect to DIR.
    ///
    /// If items collect the same path, the files of every item go to DIR/INDEX.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Print a table with each item's parameters, state, usage and output.
    ///
    /// If an item's last line of output is a JSON object, its fields become columns. An item that
    /// is running or did not succeed shows its latest such line, marked as unfinished.
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<TableFormat>,
    /// Sort the table by a field, a parameter or another column. --sort=-FIELD descends.
    #[arg(long, alias = "sort-by", value_name = "FIELD", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Runs the command.
///
/// # Errors
///
/// Returns [`Failure::Incomplete`], after printing what exists, unless every item has a whole
/// result. Also fails then if a result is stale, and earlier if the Job does not exist, or if a
/// request or a write fails.
pub async fn results(
    context: &Context,
    options: ResultsOptions,
    named: Resolved,
) -> Result<(), Failure> {
    let terminal = &context.terminal;
    let sweep = Sweep::open(&context.client, &named.select_run(&context.client).await?).await?;
    let mut reader = ResultReader::from_sweep(sweep, Patience::Brief).await?;
    let writer = options.dir.as_ref().map(|path| directory::prepare(path, &reader.indexes));
    let mut writer = writer.transpose()?;
    let has_files = stores_files(&reader.job);
    let mut downloader = (options.dir.clone().filter(|_| has_files))
        .map(|directory| Downloader::new(&context.client, &reader.job, directory))
        .map(|downloader| downloader.reserve_outputs(reader.indexes.clone()));
    if let Some(writer) = &writer {
        let paths = match &mut downloader {
            Some(downloader) => downloader.plan_layout().await?,
            None => Vec::new(),
        };
        let is_whole = !downloader.as_ref().is_some_and(Downloader::lacks_files);
        directory::record_files(&writer.root, &writer.partial, &paths, is_whole)?;
    }
    let spinner = (downloader.is_some() && terminal.interactive).then(progress_bar::create);
    let format = options.output.or(options.sort.as_ref().map(|_| TableFormat::Table));
    let sort = options.sort.as_deref().unwrap_or("index");
    let parameters = Parameters::from_job(&reader.job);
    let mut table =
        format.map(|format| ResultTable::new(format, parameters.names(), sort, terminal.layout));
    let prints_bytes = options.dir.is_none() && table.is_none();
    let mut printer = Printer::new(terminal);
    // Unless the items' stderr is printed, nothing else tells of the files that they have lost.
    let mut first_stray = None;
    let mut items_with_strays = 0;
    while let Some(item) = reader.next_item().await? {
        if let Some(warning) = item.find_stray_files().filter(|_| !prints_bytes) {
            first_stray.get_or_insert_with(|| format!("item {}: {warning}", item.index));
            items_with_strays += 1;
        }
        let mut files = match &writer {
            Some(writer) => writer.create_files(&item)?,
            None => None,
        };
        let write = |stream: Stream, bytes: &[u8]| -> Result<(), Failure> {
            if let Some(files) = &mut files {
                files.write(stream, bytes)?;
            }
            match (stream, &mut table) {
                (Stream::Stdout, Some(table)) => table.add_output(bytes)?,
                (_, None) if prints_bytes => printer.write(stream, bytes)?,
                _ => {}
            }
            Ok(())
        };
        let is_whole = reader.copy_output(&item, write).await?;
        if let Some((writer, files)) = writer.as_mut().zip(files).filter(|_| is_whole) {
            writer.commit(files)?;
        }
        if let Some(downloader) = &downloader {
            let show = |text: String| spinner.iter().for_each(|bar| bar.set_message(text.clone()));
            show_progress(downloader, downloader.download_item(&item), show).await;
        }
        if let Some(table) = &mut table {
            let latest = Box::pin(reader.read_latest_fields(&item)).await.unwrap_or_default();
            table.add_row(columns::describe_item(&mut reader, &item).await, is_whole, latest)?;
        }
    }
    printer.flush()?;
    writer.iter_mut().try_for_each(directory::ResultWriter::finish)?;
    let verdict = Box::pin(judge(&reader.sweep)).await;
    reader.release().await;
    spinner.iter().for_each(|bar| bar.finish_and_clear());
    if let Some(table) = table {
        table.print(terminal)?;
    }
    if let Some(first) = first_stray {
        let items = count(items_with_strays, "item");
        context.client.warn(&format!("{items} left files behind\n  {}", neutralize(&first)));
    }
    match &downloader {
        Some(downloader) => terminal.write_stderr_line(&downloader.summarize()),
        None if has_files => {
            terminal.write_stderr_line("this Job collects files; add --dir DIR to download them");
        }
        None => {}
    }
    // Missing results decide the exit code, so they come last.
    let checks = [
        verdict.and_then(|verdict| verdict.ensure_current()),
        downloader.map_or(Ok(()), |downloader| downloader.ensure_whole()),
        reader.finish(),
    ];
    let mut failures = Vec::from_iter(checks.into_iter().filter_map(Result::err));
    let last = failures.pop();
    failures.iter().for_each(|failure| terminal.write_stderr_line(&failure.to_message()));
    last.map_or(Ok(()), Err)
}
