//! Brings the collected files of a run's Job back, and reports on them.

use k8s_openapi::api::batch::v1::Job;
use piecework_client::untyped::{ApiClient, Reporter};
use piecework_jobs::collect::{Downloader, FileFollower, choose_directory, collects_files};

use super::{RunRequest, bar::TICK, progress::Progress};

/// The downloads of one Job.
pub struct RunFiles {
    pub follower: FileFollower,
    /// Whether every item has been handled.
    checked: Result<(), String>,
}

impl RunFiles {
    /// Returns `None` unless the Job collects files.
    pub fn start(client: &ApiClient, request: &RunRequest, job: &Job) -> Option<Self> {
        collects_files(job).then(|| {
            let directory = request.upload.clone().unwrap_or_else(|| choose_directory(job));
            Self {
                follower: FileFollower::start(client, job, Downloader::new(client, job, directory)),
                checked: Err("the download was interrupted".into()),
            }
        })
    }

    /// Downloads the remaining files.
    pub async fn finish(&mut self, client: &ApiClient, progress: &Progress) {
        let show = |text: String| progress.report_progress(&text);
        let downloader = self.follower.downloader.clone();
        let result = show_progress(&downloader, self.follower.finish(client), show).await;
        self.checked = result.map_err(|failure| failure.to_string());
    }

    /// Prints the summary and the problems, and returns whether all files are in place. `reader` is
    /// the `results` command of the Job, if that will work.
    pub fn report(&self, reader: Option<&str>, progress: &Progress) -> bool {
        let downloader = &self.follower.downloader;
        progress.print_note(&downloader.summarize());
        let whole = downloader.ensure_whole().map_err(|failure| failure.to_string());
        let problems = Vec::from_iter(whole.err().into_iter().chain(self.checked.clone().err()));
        problems.iter().for_each(|problem| progress.print_note(problem));
        if !problems.is_empty() {
            progress.print_note(&match reader {
                Some(reader) => format!("to download the files again: {reader} --dir DIR"),
                None => "with --no-history, any file that has not arrived is discarded".to_owned(),
            });
        }
        problems.is_empty()
    }
}

/// Awaits `work`, and periodically passes the progress of `downloader` to `show`.
pub async fn show_progress<T>(
    downloader: &Downloader,
    work: impl Future<Output = T>,
    mut show: impl FnMut(String),
) -> T {
    let mut work = Box::pin(work);
    loop {
        show(downloader.describe_progress());
        if let Ok(result) = tokio::time::timeout(TICK, &mut work).await {
            return result;
        }
    }
}
