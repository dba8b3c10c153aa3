//! Shows the Jobs that `wait` waits for with the progress bar of a run, and says what holds
//! them up.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
};

use indicatif::ProgressBar;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_client::untyped::Reporter;
use piecework_explain::{
    explain,
    text::{format_title, neutralize},
};
use piecework_jobs::{
    names::Resolved,
    object::status::{ItemCounts, count_items, format_summary},
    state::{queue::read_start, why},
};

use super::progress_bar;
use crate::{
    Context,
    limits::{MAX_WAIT_REASON_DELAY, WAIT_REASON_DELAY},
};

/// One bar for the items of all Jobs. Dropping it clears the bar.
pub struct WaitProgress {
    /// `None` without a terminal.
    bar: Option<ProgressBar>,
    /// The items of each Job and the start of the first, by UID.
    jobs: Mutex<BTreeMap<String, (ItemCounts, Option<Timestamp>)>>,
    /// The resource version of each Job, by UID.
    versions: Mutex<BTreeMap<String, Option<String>>>,
    /// One Job is explained at a time, because that needs many requests.
    turn: tokio::sync::Mutex<()>,
}

impl WaitProgress {
    /// Starts with a spinner, if stderr is a terminal.
    pub fn start(context: &Context) -> Self {
        let is_shown = context.terminal.interactive && !context.terminal.is_quiet;
        Self {
            bar: is_shown.then(progress_bar::create),
            jobs: Mutex::default(),
            versions: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Prints each reason that `why` knows once, if the Job stays unchanged for a while.
    pub async fn explain_delays(&self, context: &Context, job: Resolved) -> Infallible {
        let mut printed = BTreeSet::new();
        let client = context.client.silence();
        let read_version = || self.versions.lock().get(&job.uid).cloned();
        let mut delay = WAIT_REASON_DELAY;
        loop {
            let before = read_version();
            tokio::time::sleep(delay).await;
            let _turn = self.turn.lock().await;
            if read_version() != before {
                delay = WAIT_REASON_DELAY;
                continue;
            }
            // Many Jobs that wait for hours must not keep the server busy.
            delay = MAX_WAIT_REASON_DELAY.min(delay * 2);
            let Ok(snapshot) = Box::pin(why::gather(&client, &*context.clock, &job)).await else {
                continue;
            };
            for cause in explain(&snapshot).causes {
                if printed.insert(cause.reason) {
                    let title = format_title(&snapshot.job);
                    context.terminal.inform(&neutralize(&format!("{title}: {}", cause.message)));
                }
            }
        }
    }

    /// Shows the latest version of a Job.
    pub async fn update(&self, context: &Context, job: &Job) {
        let uid = job.uid().unwrap_or_default();
        self.versions.lock().insert(uid.clone(), job.resource_version());
        let Some(bar) = &self.bar else { return };
        let own = count_items([job].into_iter()).unwrap_or_default();
        let mut start = self.jobs.lock().get(&uid).and_then(|(_, start)| *start);
        if start.is_none() && own.succeeded + own.failed > own.earlier {
            start = read_start(&context.client, job).await;
        }
        let mut jobs = self.jobs.lock();
        jobs.insert(uid, (own, start));
        // The rate counts from the first item, however long ago that was.
        if let Some(first) = jobs.values().filter_map(|(_, start)| *start).min() {
            bar.set_elapsed(context.clock.now().duration_since(first).unsigned_abs());
        }
        match jobs.values().map(|(counts, _)| *counts).sum() {
            counts @ ItemCounts { total: 2.., .. } => progress_bar::show_counts(bar, counts),
            _ => progress_bar::show_text(
                bar,
                format!("{}: {}", format_title(job), format_summary(job)),
            ),
        }
    }
}

impl Drop for WaitProgress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
