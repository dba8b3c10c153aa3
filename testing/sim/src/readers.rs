//! Reads commands with the code behind `piecework run` and `piecework results`.

use std::{future::pending, sync::Arc};

use async_trait::async_trait;
use futures::StreamExt;
use parking_lot::Mutex;
use piecework_batch_api::{history::Attempt, items::Parameters};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    results::{
        ItemResult, ResultReader,
        output::reader::{AttemptSelection, OutputOrder, OutputReader, OutputSink},
        source::{Chunk, Output, Patience, ReadOptions},
    },
    submit::created::CreatedJob,
    sweep::SweepRows,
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

#[derive(Default)]
struct Recorder(Mutex<Printout>);

#[async_trait]
impl OutputSink for Recorder {
    async fn write(&self, _: &Attempt, _: &Parameters, mut output: Output) -> Result<(), Failure> {
        while let Some(chunk) = output.next().await {
            if let Chunk::Data(stream, bytes) = chunk {
                self.0.lock().append(stream, &bytes);
            }
        }
        Ok(())
    }
}

/// Follows a command until it has ended. Only live output would need its Pods.
pub async fn follow(client: ApiClient, job: CreatedJob, order: OutputOrder) -> Printout {
    let recorder = Arc::new(Recorder::default());
    let options = ReadOptions { consumes: true, ..ReadOptions::default() };
    let selection = AttemptSelection::default();
    let mut reader = OutputReader::new(&client, recorder.clone(), order, selection, options);
    let reading = async {
        let source = job.open_source(&client).await?;
        reader.follow(&source, &mut SweepRows::default(), pending()).await?;
        reader.finish().ensure_empty(&client, &job.job)
    };
    let problem = reading.await.err().map(|failure| failure.to_string());
    Printout { problems: Vec::from_iter(problem), ..std::mem::take(&mut recorder.0.lock()) }
}

/// Reads each item of a command, with its output if it has succeeded.
pub async fn read_results(
    client: &ApiClient,
    job: &CreatedJob,
) -> Result<Vec<(ItemResult, Printout)>, Failure> {
    let mut reader =
        ResultReader::open(client, &job.object.namespace, &job.uid, Patience::None).await?;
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
