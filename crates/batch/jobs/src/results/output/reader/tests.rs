//! Tests the reader on each of the three sources.
#![allow(clippy::unwrap_used)]

use std::{future::pending, time::Duration};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::*;
use crate::results::source::{
    Patience,
    tests::fake_cluster::{FakeCluster, KINDS, Kind},
};

/// Long enough for every source to notice a change.
const WHILE: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Recorder {
    text: Mutex<String>,
    is_closed: bool,
}

#[async_trait]
impl OutputSink for Recorder {
    async fn write(&self, _: &Attempt, _: &Parameters, mut output: Output) -> Result<(), Failure> {
        while let Some(chunk) = output.next().await {
            match chunk {
                Chunk::Data(..) if self.is_closed => return Err(Failure::ClosedPipe),
                Chunk::Data(_, bytes) => self.text.lock().push_str(str::from_utf8(&bytes).unwrap()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Follows the Job while `work` changes it. Returns the error that the command would end with.
async fn follow(
    cluster: &FakeCluster,
    order: OutputOrder,
    sink: Arc<Recorder>,
    work: impl Future<Output = ()>,
) -> Option<String> {
    let client = cluster.connect();
    let source = cluster.open(Patience::Endless).await;
    let mut reader = OutputReader::new(
        &client,
        sink,
        order,
        AttemptSelection::default(),
        ReadOptions::default(),
    );
    let reading = async {
        reader.follow(&source, &mut SweepRows::default(), pending()).await?;
        reader.finish().ensure_empty(&client, &source.job)
    };
    let (result, ()) = tokio::join!(timeout(WHILE * 100, reading), work);
    result.expect("the reader hangs").err().map(|failure| failure.to_string())
}

#[tokio::test(start_paused = true)]
async fn only_the_last_attempt_of_an_item_has_stdout_and_its_stderr_comes_after_it() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        let sink = Arc::<Recorder>::default();
        let work = async {
            for (output, exit_code) in [("xX", 1), ("aAb", 0)] {
                cluster.run(0, output, exit_code).await;
                sleep(WHILE).await;
            }
            cluster.end();
        };
        assert_eq!(follow(&cluster, OutputOrder::Finished, sink.clone(), work).await, None);
        // A kubelet's log has only one stream.
        let expected = if kind == Kind::Pods { "aAb" } else { "XabA" };
        assert_eq!(*sink.text.lock(), expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn input_order_waits_for_a_final_failure_even_if_later_pods_are_removed() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        let sink = Arc::<Recorder>::default();
        let work = async {
            let running = cluster.start(2, "c");
            let finished = cluster.run(1, "b", 0).await;
            cluster.run(0, "x", 1).await;
            sleep(WHILE).await;
            cluster.finish(running, 0).await;
            sleep(WHILE).await;
            [running, finished].into_iter().for_each(|pod| cluster.remove(pod));
            assert_eq!(*sink.text.lock(), "", "{kind:?}");
            cluster.run(0, "a", 1).await;
            sleep(WHILE).await;
            assert_eq!(*sink.text.lock(), "abc", "{kind:?}");
            cluster.end();
        };
        assert_eq!(follow(&cluster, OutputOrder::Input, sink.clone(), work).await, None);
        assert_eq!(*sink.text.lock(), "abc", "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn live_output_includes_what_was_written_during_an_outage() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        let sink = Arc::<Recorder>::default();
        let work = async {
            let pod = cluster.start(0, "a");
            sleep(WHILE).await;
            assert_eq!(*sink.text.lock(), "a", "{kind:?}");
            cluster.world.lock().is_down = true;
            cluster.write(pod, "b");
            cluster.finish(pod, 1).await;
            cluster.run(0, "c", 0).await;
            cluster.end();
            sleep(WHILE * 10).await;
            cluster.world.lock().is_down = false;
        };
        assert_eq!(follow(&cluster, OutputOrder::Live, sink.clone(), work).await, None);
        assert_eq!(*sink.text.lock(), "abc", "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_that_only_the_status_knows_is_missing() {
    // A bucket turns it into a failure of the Job instead.
    for kind in [Kind::Server, Kind::Pods] {
        let cluster = FakeCluster::new(kind);
        cluster.run(0, "a", 0).await;
        cluster.count_success(1);
        cluster.end();
        let error = follow(&cluster, OutputOrder::Input, Arc::default(), async {}).await.unwrap();
        assert!(error.contains("item 1 is missing") && error.contains("--index 1"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_outlives_its_job_does_not_keep_the_reader_waiting() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        cluster.start(0, "a");
        let work = async {
            sleep(WHILE).await;
            cluster.end();
        };
        let error = follow(&cluster, OutputOrder::Live, Arc::default(), work).await.unwrap();
        assert!(error.contains("item 0 was not reported"), "{kind:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_closed_sink_ends_the_reader_while_the_job_runs() {
    for kind in KINDS {
        let cluster = FakeCluster::new(kind);
        cluster.start(0, "a");
        let sink = Arc::new(Recorder { is_closed: true, ..Recorder::default() });
        let error = follow(&cluster, OutputOrder::Live, sink, async {}).await;
        assert_eq!(error, Some(Failure::ClosedPipe.to_string()), "{kind:?}");
    }
}
