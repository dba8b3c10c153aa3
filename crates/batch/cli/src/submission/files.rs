//! Brings the collected files of a run's Job back, and reports on them.

use std::sync::atomic::Ordering::Relaxed;

use piecework_client::untyped::{ApiClient, Failure, Reporter, object::SelectedObject};
use piecework_jobs::{
    results::collect::{
        Downloader, FileFollower, choose_directory, collects_files, has_stored_files,
    },
    submit::created::CreatedJob,
};

use super::{RunRequest, ScratchHistory, progress::Progress};
use crate::{ServerFlags, output::progress_bar::show_progress};

/// The downloads of one Job.
pub struct RunFiles {
    pub follower: FileFollower,
    /// Whether every item has been handled.
    checked: Result<(), Failure>,
}

impl RunFiles {
    /// Returns `None` unless the Job collects files.
    pub fn start(client: &ApiClient, request: &RunRequest, created: &CreatedJob) -> Option<Self> {
        let job = &created.job;
        collects_files(job).then(|| {
            let directory = request.upload.clone().unwrap_or_else(|| choose_directory(job));
            let umask = request.submit.caller.as_ref().map_or(0o022, |caller| caller.umask);
            let downloader = Downloader::new(client, job, directory).with_umask(umask);
            Self {
                follower: FileFollower::start(client, created, downloader),
                checked: Err(Failure::Incomplete("the download was interrupted".into())),
            }
        })
    }

    /// Downloads the remaining files, of all items if the Job `has_ended`.
    pub async fn finish(&mut self, client: &ApiClient, has_ended: bool, progress: &Progress) {
        let show = |text: String| progress.report_progress(&text);
        let downloader = self.follower.downloader.clone();
        self.checked =
            show_progress(&downloader, self.follower.finish(client, has_ended), show).await;
    }

    /// Prints the summary and the problems, and returns whether all files are in place.
    /// Asks to keep a scratch history that has files which have not arrived.
    pub fn report(
        &self,
        client: &ApiClient,
        request: &RunRequest,
        job: &SelectedObject,
        progress: &Progress,
    ) -> bool {
        let downloader = &self.follower.downloader;
        progress.inform(&downloader.summarize());
        let whole = downloader.ensure_whole();
        let problems = Vec::from_iter(
            [&whole, &self.checked].into_iter().filter_map(|one| one.as_ref().err()),
        );
        problems.iter().for_each(|problem| progress.print_note(&problem.to_message()));
        match &request.scratch_history {
            None if !problems.is_empty() => {
                let reader = super::suggest_results(client, job);
                let purpose = match downloader.has_shared_paths() {
                    true => "give each item its own directory",
                    false => "download the files again",
                };
                progress.print_note(&format!("to {purpose}: {reader} --dir DIR"));
            }
            Some(history) if self.checked.is_err() || downloader.lacks_files() => {
                let reader = keep_history(history, client, job, progress);
                progress.print_note(&format!("to download the files again: {reader} --dir DIR"));
            }
            _ => {}
        }
        problems.is_empty()
    }
}

/// Says how to fetch the files that the items of a Job without `--collect` have written, if any.
pub async fn offer_stored(
    client: &ApiClient,
    request: &RunRequest,
    created: &CreatedJob,
    progress: &Progress,
) {
    let CreatedJob { job, object, .. } = created;
    let mut has_files = has_stored_files(client, job).await;
    for part in created.earlier.iter() {
        has_files = has_files || has_stored_files(client, &part.run.job).await;
    }
    let reader = match &request.scratch_history {
        _ if !has_files => return,
        Some(history) => keep_history(history, client, object, progress),
        None => super::suggest_results(client, object),
    };
    progress.print_note(&format!("to get the files that the items wrote: {reader} --dir DIR"));
}

/// Asks to keep a scratch history, and returns the `results` command that will read it.
fn keep_history(
    history: &ScratchHistory,
    client: &ApiClient,
    job: &SelectedObject,
    progress: &Progress,
) -> String {
    history.is_needed.store(true, Relaxed);
    let path = history.kept_path.display();
    progress.print_note(&format!("the results are kept until you delete {path}"));
    let flags = ServerFlags { data_dir: Some(history.kept_path.clone()), ..Default::default() };
    super::suggest_results(&client.clone().with_server_arguments(flags.to_arguments()), job)
}
