//! Follows the Jobs of a run, printing progress and Pod logs until all of them finish.
//!
//! Success and failure come from the Job's conditions, not from the state of its Pods.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, future::LocalBoxFuture};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Event, Node, Pod},
};
use kube::ResourceExt;
use piecework_api::{
    pod::{condition, container_statuses, phase},
    reserved::{FAILED_TRANSFER_REASON, WAITING_TO_STORE_REASON},
};
use piecework_batch_api::{
    attempts::{derive_attempts, is_command},
    extensions::{DEPENDENCIES_MET_CONDITION, Notice},
    history::JobOutcome,
    launcher,
    sweep::{Continuation, SweepStatus, find_manifests},
    team::WAITING_FOR_ACCOUNT_REASON,
};
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure, Reporter, format_error},
};
use piecework_explain::{
    Cause, Explanation, JobSnapshot, JobState, describe_open_pod, describe_operator_hold,
    describe_unready_nodes, explain, list_changes_against_retries,
    startup::find_pod_blocker,
    text::{format_interval, format_suggestions, neutralize},
};
use piecework_images::ImageProblem;
use piecework_jobs::{
    command::gang::explain_unplaced_member,
    history::identify_record,
    limits::CLEANUP_TIMEOUT,
    names::{Kind, Resolved},
    object::{
        access::{job_spec, job_status},
        fields::{find_program, has_terminal, is_single_command, owns, reads_stdin, uses_host},
        requests::{decode, list_typed},
        status::{
            ProblemKey, count_items, describe_startup_problems, determine_outcome, find_main_state,
            format_summary, is_false_success,
        },
        watch::Update,
    },
    results::{
        collect::stores_files,
        gpu_fit,
        output::{
            missing::MissingOutput,
            run::{RunEvent, RunOutput},
        },
    },
    state::why::add_services,
    submit::{
        created::CreatedJob,
        image::ImageVersions,
        stop::keeps_job,
        updates::{WatchUpdate, WatchUpdates, watch_jobs},
    },
    suggestion::suggest_for,
    sweep::add_archived_successes,
};
use piecework_logs::Stream as OutputStream;
use piecework_manifests::{
    error::{COMPLETE, FAILED, REJECTED},
    stages::annotations::HELM_HOOK,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    RunRequest,
    files::{self, RunFiles},
    progress::Progress,
};
use crate::{
    Context,
    commands::why::read_job,
    limits::{INTERRUPTED_OUTPUT_TIMEOUT, LOG_BATCH_CHUNKS, MAX_STARTUP_NOTICES, OPEN_POD_DELAY},
};

/// The reason in the status of a command whose program does not exist.
const PROGRAM_NOT_FOUND_REASON: &str = "ProgramNotFound";
/// Hints for states in which a run can wait indefinitely.
const IMAGE_HINT: &str = "waiting for an image: check its name and registry, or use `piecework \
     image import`; press Ctrl-C to cancel";
const SUSPENDED_HINT: &str =
    "is suspended: waiting until spec.suspend is false; resume the Job, or press Ctrl-C to cancel";

/// How far a Job is with the report of its first failed attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstFailure {
    None,
    Due,
    Reported,
}

/// A Pod in which one container has exited while another runs.
struct OpenPod {
    /// When it has lasted long enough to deserve `note`.
    due: Instant,
    job: usize,
    note: String,
}

struct FollowedJob {
    created: CreatedJob,
    job: Job,
    /// The last status line printed for this Job.
    last_status_line: String,
    outcome: Option<JobOutcome>,
    missing: MissingOutput,
    /// The UIDs of its Pods.
    pods: BTreeSet<String>,
    images: ImageVersions,
    files: Option<RunFiles>,
    first_failure: FirstFailure,
}

impl FollowedJob {
    /// Returns whether the whole sweep is complete, including any items outside this Job.
    fn is_complete(&self) -> bool {
        let continuation = Continuation::from_job(&self.job);
        self.outcome.is_some_and(|own| continuation.combine_outcome(own) == JobOutcome::Complete)
    }

    /// A command's user has chosen its retries, and gets other advice about early failures.
    fn note_failure(&mut self) {
        if self.first_failure == FirstFailure::None && !is_command(&self.job.metadata) {
            self.first_failure = FirstFailure::Due;
        }
    }

    fn note_image(&mut self, pod: &Pod) {
        derive_attempts(pod).iter().for_each(|found| self.images.add(&self.job, &found.attempt));
    }
}

/// Tracks the Jobs of a run, their Pods and their logs.
pub struct JobFollower {
    client: ApiClient,
    jobs: Vec<FollowedJob>,
    changes: WatchUpdates,
    output: RunOutput,
    request: RunRequest,
    is_interactive: bool,
    is_output_incomplete: bool,
    /// The inputs or indexes of the items that were running when their Job ended.
    pub stopped_items: Vec<String>,
    /// The label selectors of the services beside the Jobs.
    pub service_selectors: Vec<String>,
    /// Why no item can start, if a command's image lacks its program.
    missing_program: Option<String>,
    /// The notices that were already printed, as pairs of Job position and deduplication key.
    reported: BTreeSet<(usize, ProblemKey)>,
    /// The Pods that a container keeps open, by UID.
    open_pods: BTreeMap<String, OpenPod>,
    /// A taint has begun to block a Pod, and the nodes may say why.
    should_report_nodes: bool,
}

impl JobFollower {
    /// Sets up watches for `jobs`, their Pods and related Events.
    pub fn new(context: &Context, request: &RunRequest, jobs: &[CreatedJob]) -> Self {
        Self {
            jobs: jobs
                .iter()
                .map(|created| FollowedJob {
                    created: created.clone(),
                    job: created.job.clone(),
                    last_status_line: String::new(),
                    outcome: None,
                    missing: MissingOutput::default(),
                    pods: BTreeSet::new(),
                    images: ImageVersions::default(),
                    files: RunFiles::start(&context.client, request, created),
                    first_failure: FirstFailure::None,
                })
                .collect(),
            changes: watch_jobs(&context.client, jobs),
            output: RunOutput::start(
                &context.client,
                jobs,
                request.output.prefix,
                request.output.to_order(),
                [context.terminal.stdout_is_terminal, context.terminal.interactive],
                context.terminal.stdout_is_own_file,
            ),
            request: request.clone(),
            is_interactive: context.terminal.interactive,
            is_output_incomplete: false,
            stopped_items: Vec::new(),
            service_selectors: Vec::new(),
            missing_program: None,
            reported: BTreeSet::new(),
            open_pods: BTreeMap::new(),
            should_report_nodes: false,
            client: context.client.clone(),
        }
    }

    /// Prints progress and logs until every Job has an outcome, a sweep's program is missing, or a
    /// Helm hook has failed, for which the other Jobs might wait forever.
    pub async fn follow_until_finished(
        &mut self,
        context: &Context,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let mut chunks = 0;
        if self.jobs.iter().any(|job| reads_stdin(&job.job)) {
            self.hide_spinner(progress);
        }
        while !self.has_finished()
            && !self.has_failed_hook()
            && (self.missing_program.is_none() || self.output.is_unbuffered())
        {
            progress.wait_for_capacity().await?;
            if self.should_report_nodes {
                let nodes = list_typed::<Node>(&self.client, &cluster_path::<Node>()).await;
                let notes = describe_unready_nodes(nodes.iter().flatten().map(|node| &**node));
                notes.iter().for_each(|note| progress.inform(note));
                self.should_report_nodes = false;
            }
            if let Some(index) =
                self.jobs.iter().position(|job| job.first_failure == FirstFailure::Due)
            {
                self.jobs[index].first_failure = FirstFailure::Reported;
                self.report_first_failure(context, &self.jobs[index], progress).await;
            }
            // Keep a noisy container from starving status updates.
            let changes_due = chunks >= LOG_BATCH_CHUNKS;
            if changes_due {
                chunks = 0;
            }
            if changes_due && let Some(change) = self.changes.next().now_or_never() {
                self.handle_change(change, progress)?;
                continue;
            }
            let due = self.open_pods.values().map(|pod| pod.due).min();
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.report_open_pods(progress);
                }
                // Prefer log lines, because they precede the update that finishes the Job.
                event = self.output.next() => {
                    chunks += 1;
                    self.print_event(event, progress);
                }
                change = self.changes.next() => self.handle_change(change, progress)?,
                () = progress.wait_for_failure() => {}
                // The rows show that the Job has ended, so its watch is on a dead connection.
                () = sleep(CLEANUP_TIMEOUT), if self.has_read_everything() => {
                    let jobs = Vec::from_iter(self.jobs.iter().map(|job| job.created.clone()));
                    self.changes = watch_jobs(&self.client, &jobs);
                }
            }
        }
        Ok(())
    }

    /// Explains a Job that will be retried, which can take many minutes.
    async fn report_first_failure(
        &self,
        context: &Context,
        job: &FollowedJob,
        progress: &Progress,
    ) {
        if job.outcome.is_none()
            && let Some(explanation) = self.explain(context, job).await
            && matches!(explanation.state, JobState::Waiting | JobState::Running)
            && !explanation.failures.is_empty()
        {
            let hint = match list_changes_against_retries(&job.job).join(" --set job:") {
                none if none.is_empty() => none,
                changes => format!(" To run without retries, add --set job:{changes}"),
            };
            progress.inform(&format!("{explanation}To stop waiting, press Ctrl-C.{hint}"));
        }
    }

    fn has_read_everything(&self) -> bool {
        self.output.has_finished() && !self.jobs.iter().any(|job| has_terminal(&job.job))
    }

    /// Returns whether every Job has an outcome.
    pub fn has_finished(&self) -> bool {
        self.jobs.iter().all(|job| job.outcome.is_some())
    }

    /// Returns whether a Helm hook has failed.
    pub fn has_failed_hook(&self) -> bool {
        let mut failed = self.jobs.iter().filter(|job| job.outcome == Some(JobOutcome::Failed));
        failed.any(|job| job.job.annotations().contains_key(HELM_HOOK))
    }

    /// Prints the output and the state of Jobs that the run ends without having followed.
    pub async fn catch_up(
        &mut self,
        context: &Context,
        progress: &mut Progress,
    ) -> Result<u8, Failure> {
        for job in &mut self.jobs {
            job.job = decode(&self.client.get(&job.created.object.path()).await?)?;
            job.outcome = determine_outcome(&job.job).map(|(outcome, _)| outcome);
        }
        self.drain(progress).await?;
        self.download_files(progress).await;
        Ok(self.report(context, progress).await)
    }

    /// Leaves the terminal's last line to the command.
    fn hide_spinner(&mut self, progress: &Progress) {
        if std::mem::take(&mut self.is_interactive) {
            progress.finish();
        }
    }

    fn handle_change(
        &mut self,
        change: Option<(usize, Result<WatchUpdate, Failure>)>,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let closed = || Failure::Connection("all watches closed unexpectedly".into());
        let (index, update) = change.ok_or_else(closed)?;
        update.map(|update| self.apply_update(index, update, progress))
    }

    fn print_event(&mut self, event: RunEvent, progress: &Progress) {
        if self.output.is_unbuffered() {
            self.hide_spinner(progress);
        }
        match event {
            RunEvent::Output(OutputStream::Stdout, bytes) => progress.write_output(bytes),
            RunEvent::Output(OutputStream::Stderr, bytes) => progress.write_error_output(bytes),
            RunEvent::Notice(message) => progress.inform(&message),
            RunEvent::Stopped(item) => self.stopped_items.push(neutralize(&item)),
            RunEvent::Finished(job, Ok(missing)) => {
                self.is_output_incomplete |= !missing.is_empty();
                self.jobs[job].missing = missing;
            }
            RunEvent::Finished(_, Err(failure)) => {
                self.is_output_incomplete = true;
                progress.print_note(&format_error(format!("cannot read the results: {failure}")));
            }
        }
    }

    /// Prints until the readers have reached the end of their Jobs, or stdout fails.
    pub async fn print_remaining(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        while !self.output.has_finished() {
            progress.wait_for_capacity().await?;
            let event = self.output.next().await;
            self.print_event(event, progress);
        }
        Ok(())
    }

    fn apply_update(&mut self, index: usize, update: WatchUpdate, progress: &mut Progress) {
        match update {
            WatchUpdate::Job(change) => {
                let job = &mut self.jobs[index];
                let is_same = |other: &Job| other.metadata.uid == job.created.job.metadata.uid;
                let is_deleted = match &change {
                    Update::Listed(jobs) => !jobs.iter().any(is_same),
                    Update::Changed(_) => false,
                    Update::Deleted(deleted) => is_same(deleted),
                };
                if let Some(current) = change.into_existing().into_iter().find(is_same) {
                    job.outcome = determine_outcome(&current).map(|(outcome, _)| outcome);
                    job.job = current;
                    if job_status(&job.job).failed > Some(0) {
                        job.note_failure();
                    }
                } else if is_deleted && job.outcome.is_none() {
                    job.outcome = Some(JobOutcome::Interrupted);
                }
                self.print_status(index, progress);
            }
            WatchUpdate::FailedCreate(events) => {
                events.iter().for_each(|event| self.report_failed_create(index, event, progress))
            }
            WatchUpdate::Warning(events) => {
                events.iter().for_each(|event| self.report_warning(event, progress))
            }
            WatchUpdate::Pod(Update::Deleted(pod)) => {
                self.observe_pod(index, &pod, progress);
                let uid = pod.uid().unwrap_or_default();
                self.jobs[index].pods.remove(&uid);
                self.open_pods.remove(&uid);
            }
            WatchUpdate::Pod(update) => {
                update.into_existing().iter().for_each(|pod| self.observe_pod(index, pod, progress))
            }
        }
    }

    /// Updates the bar or spinner. Without a terminal, only manifests get status lines.
    fn print_status(&mut self, index: usize, progress: &mut Progress) {
        let counts = count_items(self.jobs.iter().map(|job| &job.job));
        let job = &mut self.jobs[index];
        let name = job.created.format_title();
        let status_line = format!("{name}: {}", format_summary(&job.job));
        if let Some(counts) = counts.filter(|counts| self.is_interactive && counts.total > 1) {
            progress.set_counts(counts);
        } else if job.last_status_line != status_line
            && (self.is_interactive || !is_command(&job.job.metadata))
        {
            job.last_status_line.clone_from(&status_line);
            progress.set_status(status_line);
        }
        let dependencies = job_status(&job.job)
            .conditions
            .iter()
            .flatten()
            .find(|found| found.type_ == DEPENDENCIES_MET_CONDITION && found.status == "False");
        let note = match dependencies.and_then(|condition| condition.message.as_deref()) {
            _ if job.outcome.is_some() => return,
            Some(message) => format!("{name}: {message}"),
            None if job_spec(&job.job).suspend == Some(true) => {
                match describe_operator_hold(&job.job) {
                    Some(hold) => neutralize(&format!("{name} waits for {hold}")),
                    None => format!("{name} {SUSPENDED_HINT}"),
                }
            }
            None => return,
        };
        self.report_once(index, ProblemKey::Other(note.clone()), &note, progress);
    }

    /// Prints `note` unless this Job already had one with the same key.
    fn report_once(&mut self, index: usize, key: ProblemKey, note: &str, progress: &Progress) {
        if self.reported.len() >= MAX_STARTUP_NOTICES {
            self.reported.clear();
        }
        if self.reported.insert((index, key)) {
            progress.inform(note);
        }
    }

    fn report_failed_create(&mut self, index: usize, event: &Event, progress: &Progress) {
        let name = self.jobs[index].created.format_title();
        let message = event.message.as_deref().unwrap_or_default();
        let is_command = is_command(&self.jobs[index].job.metadata);
        let action = if is_command { "start an item" } else { "create a Pod" };
        // Quoted parts include the Pod's generated name.
        let key: String = message.split('"').step_by(2).collect();
        self.report_once(
            index,
            ProblemKey::Other(key),
            &format!("{name} cannot {action} yet: {message}"),
            progress,
        );
    }

    /// Reports waits that do not appear in the Pod's status. An Event for a Pod that is
    /// not known yet is dropped, because the node's next retry repeats it.
    fn report_warning(&mut self, event: &Event, progress: &Progress) {
        let pod = &event.involved_object;
        let [uid, name, reason, message] = [&pod.uid, &pod.name, &event.reason, &event.message]
            .map(|text| text.as_deref().unwrap_or_default());
        let state = match reason {
            "FailedMount" | "FailedCreatePodSandBox" => "cannot start yet",
            FAILED_TRANSFER_REASON | WAITING_TO_STORE_REASON | WAITING_FOR_ACCOUNT_REASON => {
                "is waiting"
            }
            _ => return,
        };
        if let Some(index) = self.jobs.iter().position(|job| job.pods.contains(uid)) {
            let subject = self.jobs[index].created.describe_pod(name);
            self.report_once(
                index,
                ProblemKey::Other(reason.into()),
                &format!("{subject} {state}: {message}"),
                progress,
            );
        }
    }

    fn observe_pod(&mut self, index: usize, pod: &Pod, progress: &Progress) {
        if owns(&self.jobs[index].job, pod) {
            self.jobs[index].note_image(pod);
            self.jobs[index].pods.extend(pod.uid());
            let mut waits =
                container_statuses(pod).filter_map(|one| one.state.as_ref()?.waiting.as_ref());
            if waits.any(|wait| wait.reason.as_deref() == Some("CrashLoopBackOff")) {
                self.jobs[index].note_failure();
            }
            self.report_startup_problems(index, pod, progress);
            self.report_false_success(index, pod, progress);
            self.report_interruption(index, pod, progress);
            let uid = pod.uid().unwrap_or_default();
            let since = self.open_pods.remove(&uid).map(|known| known.due);
            if let Some(note) = describe_open_pod(&self.jobs[index].job, pod) {
                let due = since.unwrap_or_else(|| Instant::now() + OPEN_POD_DELAY);
                self.open_pods.insert(uid, OpenPod { due, job: index, note });
            }
        }
    }

    fn report_open_pods(&mut self, progress: &Progress) {
        let due = self.open_pods.extract_if(.., |_, pod| pod.due <= Instant::now());
        for (_, OpenPod { job, note, .. }) in Vec::from_iter(due) {
            self.report_once(job, ProblemKey::Other("open Pod".into()), &note, progress);
        }
    }

    /// Names each kind of fault that has cost an item its attempt. The item's output cannot be
    /// relied on for that, because the next attempt may replace it before it is read.
    fn report_interruption(&mut self, index: usize, pod: &Pod, progress: &Progress) {
        let job = &self.jobs[index];
        if let Some(fault) = condition(pod, "DisruptionTarget")
            && let (Some(reason), Some(message)) = (&fault.reason, &fault.message)
            && phase(pod) == "Failed"
            && is_command(&job.job.metadata)
            && job.outcome.is_none()
        {
            let note =
                format!("an item of {} was interrupted: {message}", job.created.format_title());
            self.report_once(
                index,
                ProblemKey::Other(reason.clone()),
                &neutralize(&note),
                progress,
            );
        }
    }

    fn report_false_success(&mut self, index: usize, pod: &Pod, progress: &Progress) {
        if is_false_success(&self.jobs[index].job, pod) {
            self.is_output_incomplete = true;
            let note = format!(
                "pod/{} was stopped before it finished, but exited with 0, so Kubernetes does not \
                 retry it",
                pod.metadata.name.as_deref().unwrap_or_default()
            );
            self.report_once(index, ProblemKey::Other(note.clone()), &note, progress);
        }
    }

    fn report_startup_problems(&mut self, index: usize, pod: &Pod, progress: &Progress) {
        let job = &self.jobs[index].job;
        // A program in a shared directory may be missing only briefly, as during a rebuild.
        if let Some(exit) = find_main_state(pod).and_then(|state| state.terminated.as_ref())
            && exit.reason.as_deref() == Some(PROGRAM_NOT_FOUND_REASON)
            && job_status(job).succeeded.is_none()
            && !uses_host(job)
            // Giving up would delete the Job before it fails.
            && Notice::from_job(job).is_none()
            && find_program(job).is_some_and(|name| is_single_command(job) || !name.contains('/'))
        {
            self.missing_program = exit.message.as_deref().map(neutralize);
        }
        if launcher::lacks_shell(pod) {
            self.missing_program = Some(launcher::MISSING_SHELL.into());
        }
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let subject = self.jobs[index].created.describe_pod(name);
        for (key, message) in describe_startup_problems(pod, &subject) {
            let is_image = matches!(key, ProblemKey::Image { .. });
            // The `BlockerMonitor` is about to report it.
            if self.request.submit.is_ephemeral_server
                && is_image
                && ImageProblem::parse(&message).is_final()
            {
                continue;
            }
            self.should_report_nodes |= !self.reported.contains(&(index, key.clone()))
                && find_pod_blocker(pod)
                    .is_some_and(|found| found.cause == Cause::Unschedulable { has_taint: true });
            self.report_once(index, key, &message, progress);
            if is_image && !self.request.submit.is_ephemeral_server {
                self.report_once(index, ProblemKey::Other(IMAGE_HINT.into()), IMAGE_HINT, progress);
            }
        }
        let FollowedJob { job, created, .. } = &self.jobs[index];
        let cancel = || suggest_for(&self.client, job, &["cancel", &created.object.name]);
        if let Some(note) = explain_unplaced_member(job, pod, cancel) {
            self.report_once(index, ProblemKey::Other(note.clone()), &note, progress);
        }
    }

    /// Prints the remaining logs of the Jobs, without waiting for one to finish.
    pub async fn drain(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        if !self.has_finished() {
            self.output.stop();
        }
        for index in 0..self.jobs.len() {
            // The watch may not have shown the last state of each Pod. They may be gone, too.
            let listing = self.jobs[index].created.list_pods(&self.client, "");
            if let Ok(Ok(pods)) = timeout(CLEANUP_TIMEOUT, listing).await {
                pods.iter().for_each(|pod| self.observe_pod(index, pod, progress));
            }
        }
        self.print_remaining(progress).await?;
        progress.flush().await
    }

    /// Downloads the remaining collected files after the Jobs have ended.
    pub async fn download_files(&mut self, progress: &Progress) {
        for FollowedJob { files, outcome, .. } in &mut self.jobs {
            if let Some(files) = files {
                files.finish(&self.client, outcome.is_some(), progress).await;
            }
        }
    }

    /// Like [`Self::download_files`] for a run that ends early. Gives up at `interrupt`, and after
    /// a moment if the files can still be downloaded later.
    pub async fn salvage_files(&mut self, interrupt: impl Future, progress: &Progress) {
        let are_kept = self.request.scratch_history.is_none();
        tokio::select! {
            biased;
            () = self.download_files(progress) => {}
            _ = interrupt => {}
            () = tokio::time::sleep(INTERRUPTED_OUTPUT_TIMEOUT), if are_kept => {}
        }
    }

    /// Prints what became of the collected files, and returns whether all are in place.
    pub fn report_files(&self, progress: &Progress) -> bool {
        let mut are_whole = true;
        for job in &self.jobs {
            if let Some(files) = &job.files {
                are_whole &=
                    files.report(&self.client, &self.request, &job.created.object, progress);
            }
        }
        are_whole
    }

    /// Prints the outcome of each Job and returns the exit code.
    pub async fn report(&self, context: &Context, progress: &Progress) -> u8 {
        progress.finish();

        if let Some(message) = &self.missing_program
            && !self.jobs.iter().all(FollowedJob::is_complete)
        {
            let hint = match message.as_str() {
                launcher::MISSING_SHELL => "",
                _ => ", or add --keep-entrypoint if these are arguments for its entrypoint",
            };
            let problem = format!("{message}; check the command and its image{hint}");
            progress.print_note(&format_error(problem));
            self.report_files(progress);
            return REJECTED;
        }
        for job in &self.jobs {
            let summary = Box::pin(self.summarize(context, job)).await;
            match job.is_complete() {
                true => progress.inform(summary.trim_end()),
                false => progress.print_note(summary.trim_end()),
            }
            if job.is_complete()
                && let Some(hint) = gpu_fit::suggest(&self.client, &job.job).await
            {
                progress.inform(&hint);
            }
            if job.files.is_none() {
                let (client, created) = (&self.client, &job.created);
                files::offer_stored(client, &self.request, created, progress).await;
            }
            if let Some(warning) = job.images.describe_mixture(&job.job) {
                progress.print_note(&warning);
            }
            if let Err(failure) = job.missing.clone().ensure_empty(&self.client, &job.job) {
                progress.print_note(&failure.to_message());
            }
        }
        let has_all_files = self.report_files(progress);
        let reader = self.suggest_reader();
        if self.is_output_incomplete {
            progress.print_note(&format_error(format!("the output is incomplete; try `{reader}`")));
            return FAILED;
        }
        if self.output.has_repeated_stdout() {
            let problem =
                format!("stdout has several attempts; `{reader}` prints the successful one");
            progress.print_note(&format_error(problem));
            return FAILED;
        }
        if has_all_files && self.jobs.iter().all(FollowedJob::is_complete) {
            COMPLETE
        } else {
            FAILED
        }
    }

    /// Returns the command that prints the run's output again.
    pub fn suggest_reader(&self) -> String {
        let readers = self.jobs.iter().map(|FollowedJob { job, created, .. }| {
            let object = &created.object;
            match is_command(&job.metadata) {
                true => super::suggest_results(&self.client, object),
                false => suggest_for(
                    &self.client,
                    job,
                    &["logs", &format!("job/{}", object.name), "--all"],
                ),
            }
        });
        Vec::from_iter(readers).join("; ")
    }

    /// Says that the Jobs go on without this process, and how to get their results.
    pub fn report_detachment(&self, progress: &Progress) {
        progress.finish();
        for FollowedJob { job, .. } in &self.jobs {
            let name = Continuation::from_job(job).name;
            let wait = suggest_for(&self.client, job, &["wait", &format!("job/{name}")]);
            let results = suggest_for(&self.client, job, &["results", &name]);
            let files = if stores_files(job) { " --dir DIR" } else { "" };
            progress.print_note(&format!(
                "detached: job/{name} continues on the server; for its results: {wait} && \
                 {results}{files}"
            ));
        }
    }

    /// Prints how far each interrupted Job has come, and the command that continues it.
    pub async fn suggest_reruns(&self, progress: &Progress) {
        if self.request.scratch_history.is_some() {
            return;
        }
        for FollowedJob { created, job, .. } in &self.jobs {
            if created.history.is_none() && !keeps_job(created) {
                continue;
            }
            let object = &created.object;
            let mut job = job.clone();
            let counting = async {
                match &created.history {
                    Some(history) if history.covers(&created.job) => {
                        let record = identify_record(&object.namespace, &created.uid);
                        add_archived_successes(history, &record, &mut job).await.map(drop)
                    }
                    _ => {
                        job = decode(&self.client.get(&object.path()).await?)?;
                        Ok(())
                    }
                }
            };
            let counted = timeout(CLEANUP_TIMEOUT, counting).await;
            let sweep = SweepStatus::from_job(&job, JobOutcome::Interrupted);
            let lacks_objects = find_manifests(&job).is_some_and(|paths| paths.is_empty());
            let advice = match self.request.resumes || lacks_objects {
                true => "repeat this command".to_owned(),
                false => suggest_for(&self.client, &job, &["rerun", &sweep.name, "--failed"]),
            };
            progress.print_note(&format!(
                "{}{} of {} succeeded; to continue: {advice}",
                if matches!(counted, Ok(Ok(()))) { "" } else { "at least " },
                sweep.succeeded,
                sweep.items.unwrap_or(1)
            ));
        }
    }

    /// Prints the commands that show the logs of the services, after one has ended the run.
    pub async fn suggest_service_logs(&self, context: &Context, progress: &Progress) {
        if let Some(job) = self.jobs.last().filter(|job| find_manifests(&job.job).is_some())
            && self.request.scratch_history.is_none()
            && let Some(explanation) = self.explain(context, job).await
            && !explanation.commands.is_empty()
        {
            progress.print_note(&format_suggestions(&explanation.commands).join("\n"));
        }
    }

    /// Returns `None` if the server does not answer in time. The future is boxed, because it holds
    /// several Jobs and would enlarge the stack frame of every caller.
    fn explain<'a>(
        &'a self,
        context: &'a Context,
        job: &'a FollowedJob,
    ) -> LocalBoxFuture<'a, Option<Explanation>> {
        let reading = async move {
            let object = &job.created.object;
            let arguments = self.client.list_scope_arguments(&object.namespace);
            let resolved = Resolved::from_object(Kind::Job, &job.created.job.metadata);
            let snapshot = read_job(context, &resolved, &arguments).await.ok()?;
            let snapshot = add_services(&self.client, snapshot, &self.service_selectors).await;
            Some(explain(&JobSnapshot { backoff_cap: self.request.backoff_cap, ..snapshot }))
        };
        Box::pin(timeout(CLEANUP_TIMEOUT, reading).map(|result| result.ok().flatten()))
    }

    async fn summarize(&self, context: &Context, job: &FollowedJob) -> String {
        let title = job.created.format_title();
        match determine_outcome(&job.job) {
            Some(_) if job.is_complete() => {
                let status = job_status(&job.job);
                let times = status.start_time.as_ref().zip(status.completion_time.as_ref());
                let elapsed = times.map(|(start, end)| format_interval(start.0, end.0));
                let elapsed = elapsed.unwrap_or_else(|| "0s".into());
                let items = count_items([&job.job].into_iter())
                    .filter(|counts| counts.total > 1)
                    .map(|counts| format!(": {} of {} succeeded", counts.succeeded, counts.total));
                format!("{title} complete after {elapsed}{}", items.unwrap_or_default())
            }
            Some((_, condition)) => {
                let [reason, message] = [&condition.reason, &condition.message]
                    .map(|text| text.as_deref().unwrap_or_default());
                let Some(mut explanation) = self.explain(context, job).await else {
                    return format!("{title} failed: {reason}: {message}");
                };
                // Without a history, no command finds the Job after the run.
                if self.request.scratch_history.is_some() {
                    explanation.commands.clear();
                }
                explanation.to_string()
            }
            None if job.outcome.is_none() && !self.request.submit.is_ephemeral_server => {
                let cancel =
                    suggest_for(&self.client, &job.job, &["cancel", &job.created.object.name]);
                format!("{title} keeps running; to stop it: {cancel}")
            }
            None if job.outcome.is_none() => format!("{title} was stopped before it finished"),
            _ => format!("{title} was deleted before it finished"),
        }
    }
}
