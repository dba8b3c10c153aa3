//! Prints the results that a resumed run takes from earlier executions.

use std::collections::VecDeque;

use piecework_api::items::{ItemRow, Parameters};
use piecework_client::untyped::{ApiClient, Failure};
use tokio::{sync::mpsc, task::JoinSet};

use super::{Printout, RecordReader, RecordSource};
use crate::{
    lease::ReaderLease,
    limits::ITEM_PAGE_ROWS,
    output::{line_writer::LogItem, missing::NOT_RECORDED},
    sweep::{Share, ShareRows},
};

/// The earlier results that have yet to be printed.
pub(super) struct EarlierResults {
    /// Each index, in ascending order, with the position of its source.
    queue: VecDeque<(u32, usize)>,
    sources: Vec<(RecordSource, Parameters)>,
    /// The rows of `queue`. The next page is read while one is printed.
    rows: mpsc::Receiver<Result<ItemRow, Failure>>,
    _reader: JoinSet<()>,
    leases: Vec<ReaderLease>,
}

impl EarlierResults {
    pub async fn open(client: &ApiClient, shares: &[Share]) -> Self {
        let (mut queue, mut sources) = (VecDeque::new(), Vec::new());
        let (mut cursors, mut leases) = (Vec::new(), Vec::new());
        for (position, share) in shares.iter().enumerate() {
            let record = share.execution.identify_record();
            leases.push(ReaderLease::acquire(client, &record).await);
            let source = RecordSource { client: client.clone(), record };
            cursors.push((source.clone(), ShareRows::new(share.clone())));
            sources.push((source, Parameters::from_job(&share.execution.job)));
            queue.extend(share.indexes.iter().map(|index| (index, position)));
        }
        queue.make_contiguous().sort_unstable();
        let (sender, rows) = mpsc::channel(ITEM_PAGE_ROWS);
        let (order, mut reader) = (queue.clone(), JoinSet::new());
        reader.spawn(async move {
            for (index, position) in order {
                let (source, cursor) = &mut cursors[position];
                if sender.send(source.read_row(cursor, index).await).await.is_err() {
                    break;
                }
            }
        });
        Self { queue, sources, rows, _reader: reader, leases }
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
        let EarlierResults { queue, sources, rows, .. } = &mut printout.earlier;
        for (index, position) in queue.drain(..queue.partition_point(|(index, _)| *index < end)) {
            let (source, parameters) = &sources[position];
            let row =
                rows.recv().await.ok_or_else(|| Failure::usage("their reader has stopped"))??;
            let result = match row.find_chosen().filter(|entry| entry.attempt.has_succeeded()) {
                Some(entry) => self.print_whole(source, parameters, entry, true).await,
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
