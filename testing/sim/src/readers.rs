//! Reads commands with the code behind `piecework run` and `piecework results`.

use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    output::{
        line_writer::LogItem,
        readers::{LogReaders, OutputOrder},
    },
    results::{ItemResult, ResultReader},
    submit::created::CreatedJob,
};
use piecework_logs::Stream;

/// The client name of the users who follow commands.
pub const READERS: &str = "readers";

/// What a reader has delivered.
#[derive(Default)]
pub struct Printout {
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    /// What it has reported as missing.
    pub problems: Vec<String>,
}

impl Printout {
    fn append(&mut self, stream: Stream, bytes: &[u8]) {
        match stream {
            Stream::Stdout => self.stdout.extend_from_slice(bytes),
            Stream::Stderr => self.stderr.extend_from_slice(bytes),
        }
    }
}

/// Follows a command until it has ended. Only live output would need its Pods.
pub async fn follow(client: ApiClient, job: CreatedJob, order: OutputOrder) -> Printout {
    let mut readers = LogReaders::new(&client, &[job], false, order, [false; 2]);
    let mut printout = Printout::default();
    while !readers.is_idle() {
        match readers.next().await {
            LogItem::Output(stream, bytes) => printout.append(stream, &bytes),
            LogItem::Incomplete(note) => printout.problems.push(note),
            LogItem::Missing(_, items) => {
                printout.problems.extend(items.iter().map(|index| format!("item {index}")));
            }
            _ => {}
        }
    }
    printout
}

/// Reads each item of a command, with its output if it has succeeded.
pub async fn read_results(
    client: &ApiClient,
    job: &CreatedJob,
) -> Result<Vec<(ItemResult, Printout)>, Failure> {
    let mut reader = ResultReader::open(client, &job.object.namespace, &job.uid).await?;
    let mut results = Vec::new();
    while let Some(item) = reader.next_item().await? {
        let mut printout = Printout::default();
        let write = |stream: Stream, bytes: &[u8]| {
            printout.append(stream, bytes);
            Ok(())
        };
        if !reader.copy_output(&item, write).await? {
            printout.problems.push("no whole result".into());
        }
        results.push((item, printout));
    }
    reader.release().await;
    Ok(results)
}
