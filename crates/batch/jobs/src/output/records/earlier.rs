//! Prints the results that a resumed run takes from earlier executions.

use std::collections::VecDeque;

use piecework_client::untyped::{ApiClient, Failure};

use super::{Printout, RecordReader, RecordSource};
use crate::{
    lease::ReaderLease,
    output::{line_writer::LogItem, missing::NOT_RECORDED},
    sweep::{Share, ShareRows},
};

/// The earlier results that have yet to be printed.
#[derive(Default)]
pub(super) struct EarlierResults {
    /// Each index, in ascending order, with the position of its source.
    queue: VecDeque<(u32, usize)>,
    sources: Vec<(RecordSource, ShareRows)>,
    leases: Vec<ReaderLease>,
}

impl EarlierResults {
    pub async fn open(client: &ApiClient, shares: &[Share]) -> Self {
        let mut results = Self::default();
        for (position, share) in shares.iter().enumerate() {
            let record = share.execution.identify_record();
            results.leases.push(ReaderLease::acquire(client, &record).await);
            let source = RecordSource { client: client.clone(), record };
            results.sources.push((source, ShareRows::new(share.clone())));
            results.queue.extend(share.indexes.iter().map(|index| (index, position)));
        }
        results.queue.make_contiguous().sort_unstable();
        results
    }

    pub async fn release(self) {
        futures::future::join_all(self.leases.into_iter().map(ReaderLease::release)).await;
    }
}

impl RecordReader {
    /// Prints the earlier results whose indexes are below `end`.
    pub(super) async fn print_earlier(
        &self,
        printout: &mut Printout,
        end: u32,
    ) -> Result<(), Failure> {
        let EarlierResults { queue, sources, .. } = &mut printout.earlier;
        for (index, position) in queue.drain(..queue.partition_point(|(index, _)| *index < end)) {
            let (source, rows) = &mut sources[position];
            let row = source.read_row(rows, index).await?;
            let result = match row.find_chosen().filter(|entry| entry.attempt.has_succeeded()) {
                Some(entry) => self.print_whole(source, &rows.parameters, entry, true).await,
                None => Err(NOT_RECORDED.to_owned()),
            };
            if let Err(problem) = result {
                printout.missing.push(index);
                let note = format!("the output of item {index} {problem}");
                self.queue.send(LogItem::Incomplete(note)).await;
            }
        }
        Ok(())
    }
}
