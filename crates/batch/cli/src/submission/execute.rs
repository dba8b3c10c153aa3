//! Runs the stages of a workload in order, and removes its services however the run ends.

use std::{
    mem::take,
    pin::{Pin, pin},
};

use futures::{Stream, StreamExt};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use nix::sys::signal::Signal;
use piecework_batch_api::{attempts::is_command, history::JobOutcome, sweep::Continuation};
use piecework_client::untyped::{Failure, Reporter};
use piecework_jobs::{
    command::gang::uses_gang,
    object::fields::reads_stdin,
    results::collect::stores_files,
    submit::{service_pods, submission::Submission, ttl, webhooks},
    verdict::judge_job,
};
use piecework_manifests::{
    check::BlockerMonitor,
    error::{CLOSED_PIPE, COMPLETE, DETACHED, FAILED, INTERRUPTED, REJECTED, RunError},
    rollout::{Rollout, create_jobs, unless_interrupted},
    stages::describe,
};
use serde_json::json;

use super::{
    RunRequest, Workload, follow, interrupt, progress::Progress, schedule, stdin::StdinForwarder,
};
use crate::{Context, limits::BLOCKER_DRAIN_TIMEOUT, output::job_summary::JobSummary};

/// Runs or submits the workload and returns the exit code. A failed stage stops the later ones.
pub async fn submit_and_follow(
    context: &Context,
    mut workload: Workload,
    request: &RunRequest,
    mut interrupts: Pin<&mut impl Stream<Item = Signal>>,
    progress: &mut Progress,
) -> u8 {
    let mut rollout = Rollout::default();
    let preparing = async {
        if request.output.keep_order && !workload.is_command() {
            return Err(RunError::rejected(
                "--keep-order needs a Job made from options; use `piecework results` instead",
            ));
        }
        if request.output.keep_order && workload.has_job(uses_gang) {
            return Err(RunError::rejected(
                "--gang cannot be combined with --keep-order; use `piecework results` instead",
            ));
        }
        let print = |running: &Job| print_submitted(request, running, progress);
        workload.resume(&context.client, &request.submit, print).await?;
        let mut submission = Submission::new(&context.client, &request.submit).await?;
        let stages = workload.prepare(&mut submission, &mut rollout, progress).await?;
        Ok::<_, RunError>((stages, submission, workload.list_all_documents()?))
    };
    let (stages, mut submission, documents) =
        match unless_interrupted(Box::pin(preparing), interrupts.next()).await {
            Ok(prepared) => prepared,
            Err(error) => {
                progress.print_note(&error.message);
                return error.exit_code;
            }
        };
    let documents = &documents;
    let monitor = BlockerMonitor::new(&context.client, documents, &request.submit.namespace);
    let mut monitor =
        pin!(async { RunError { message: monitor.wait().await, exit_code: REJECTED } });
    let mut code = COMPLETE;
    let mut is_blocked = false;
    for (number, stage) in (1..).zip(&stages) {
        let title = format!("stage {number} of {}", stages.len());
        if code != COMPLETE {
            progress.print_note(&format!("{title} did not run: {}", describe(documents, stage)));
            continue;
        }
        if stages.len() > 1 {
            progress.inform(&format!("{title}: {}", describe(documents, stage)));
        }
        let mut signal = None;
        let interrupt = async { signal = interrupts.next().await };
        let submitting = async {
            match &mut workload {
                Workload::Command(plan) => {
                    create_jobs(&mut submission, [take(&mut **plan)], interrupt, progress).await
                }
                Workload::Manifests(_) => {
                    rollout.submit(&mut submission, documents, stage, interrupt, progress).await
                }
            }
        };
        let submitted = tokio::select! {
            biased;
            result = Box::pin(submitting) => Ok(result),
            report = &mut monitor, if request.submit.is_ephemeral_server => Err(report),
        };
        let result = match submitted {
            Err(report) => Err(report),
            Ok(Ok(()))
                if submission.jobs.len() == rollout.deferred && submission.cron_job.is_none() =>
            {
                Ok(COMPLETE)
            }
            Ok(Ok(())) => {
                let interrupts = interrupts.as_mut();
                let blocker = monitor.as_mut();
                Box::pin(follow_jobs(
                    context,
                    request,
                    &submission,
                    &mut rollout,
                    interrupts,
                    blocker,
                    progress,
                ))
                .await
            }
            Ok(Err(error)) if error.exit_code == INTERRUPTED => {
                submission.delete_inputs(progress).await;
                // Items can start before the server has confirmed their Job.
                let jobs = &submission.jobs;
                let follower = (!jobs.is_empty() && !request.submit.detach)
                    .then(|| follow::JobFollower::new(context, request, jobs));
                let interrupts = interrupts.as_mut();
                Ok(interrupt::stop(context, jobs, follower, signal, interrupts, progress).await)
            }
            Ok(Err(error)) => {
                submission.roll_back(progress).await;
                progress.print_note(&error.message);
                Ok(error.exit_code)
            }
        };
        is_blocked = result.is_err();
        code = result.unwrap_or_else(|report| {
            progress.print_note(&report.message);
            report.exit_code
        });
        if code == COMPLETE {
            let deleting = rollout.delete_hooks(&submission, stage, progress);
            code = finish(Box::pin(deleting), interrupts.next(), progress).await;
        }
    }
    if code == COMPLETE && !request.submit.detach {
        let verifying = Box::pin(rollout.verify(&context.client, progress));
        code = tokio::select! {
            biased;
            code = finish(verifying, interrupts.next(), progress) => code,
            report = &mut monitor, if request.submit.is_ephemeral_server => {
                is_blocked = true;
                progress.print_note(&report.message);
                report.exit_code
            }
        };
    }
    if let Err(failure) = service_pods::keep_logs(&context.client, &submission.all_jobs).await {
        progress.warn(&format!("cannot keep the logs of the services: {failure}"));
    }
    // The caller removes the remaining containers together with the server.
    if is_blocked {
        return code;
    }
    if (request.submit.detach && code == COMPLETE) || code == DETACHED {
        for name in rollout.services.list_names() {
            progress.print_note(&format!("{name} keeps running until you delete it"));
        }
        return code;
    }
    // Nothing is compared within the first run of a manifest, and the output has been read already.
    if let ([created], COMPLETE) = (&submission.jobs[..], code)
        && (is_command(&created.job.metadata) || Continuation::from_job(&created.job).number > 0)
    {
        let verdict = tokio::select! {
            biased;
            verdict = judge_job(&context.client, &created.job) => Some(verdict),
            _ = interrupts.next() => None,
        };
        code = match verdict.map(|verdict| verdict?.ensure_current()) {
            Some(Ok(())) => COMPLETE,
            Some(Err(failure)) => {
                progress.print_note(&failure.to_message());
                REJECTED
            }
            None => INTERRUPTED,
        };
    }
    tokio::select! {
        biased;
        () = rollout.services.remove(&context.client, progress) => code,
        _ = interrupts.next() => INTERRUPTED,
    }
}

/// Runs `work` until `interrupt` completes, reports its failure, and returns the exit code.
async fn finish(
    work: impl Future<Output = Result<(), Failure>>,
    interrupt: impl Future,
    progress: &Progress,
) -> u8 {
    tokio::select! {
        biased;
        result = work => result.map_or_else(|it| report_failure(progress, &it), |()| COMPLETE),
        _ = interrupt => INTERRUPTED,
    }
}

/// Follows the Jobs of the current stage to their end, or prints their names for `submit`.
/// Returns the exit code. Fails if `blocker` reports first that the Jobs can never finish.
async fn follow_jobs(
    context: &Context,
    request: &RunRequest,
    submission: &Submission<'_>,
    rollout: &mut Rollout,
    mut interrupts: Pin<&mut impl Stream<Item = Signal>>,
    blocker: impl Future<Output = RunError>,
    progress: &mut Progress,
) -> Result<u8, RunError> {
    let (all, services) = (&submission.jobs, &mut rollout.services);
    let (jobs, deferred) = all.split_at(all.len() - rollout.deferred);
    if request.submit.detach {
        if let Some(cron_job) = &submission.cron_job {
            schedule::print(context, cron_job, request, progress).await;
        }
        for job in jobs {
            print_submitted(request, &job.job, progress);
            if stores_files(&job.job) {
                let reader = super::suggest_results(&context.client, &job.object);
                progress.print_note(&format!("to download its files later: {reader} --dir DIR"));
            }
        }
        return Ok(match progress.flush().await {
            Ok(()) | Err(Failure::ClosedPipe) => COMPLETE,
            Err(failure) => report_failure(progress, &failure),
        });
    }
    let mut follower = follow::JobFollower::new(context, request, jobs);
    follower.service_selectors = services.list_selectors();
    let can_detach =
        !request.submit.is_ephemeral_server && !jobs.iter().any(|job| reads_stdin(&job.job));
    let mut stdin = StdinForwarder::start(context, request, jobs);
    let broken_dependency = async {
        let services = services.monitor(&context.client, &*context.clock, all);
        tokio::select! {
            biased;
            failure = stdin.wait_for_failure() => failure,
            failure = services => failure,
        }
    };
    let followed = tokio::select! {
        biased;
        signal = interrupts.next() => {
            if can_detach && signal == Some(Signal::SIGHUP) {
                follower.report_detachment(progress);
                ttl::restore(&context.client, &request.submit, all, progress).await;
                return Ok(DETACHED);
            }
            let follower = Some(follower);
            return Ok(interrupt::stop(context, all, follower, signal, interrupts, progress).await);
        }
        result = follower.follow_until_finished(context, progress) => result,
        failure = broken_dependency => {
            let code = report_failure(progress, &failure);
            follower.suggest_service_logs(context, progress).await;
            submission.roll_back(progress).await;
            follower.salvage_files(interrupts.next(), progress).await;
            follower.report_files(progress);
            return Ok(code);
        }
        report = blocker, if request.submit.is_ephemeral_server => {
            tokio::select! {
                biased;
                _ = interrupts.next() => {}
                _ = tokio::time::timeout(BLOCKER_DRAIN_TIMEOUT, follower.drain(progress)) => {}
            }
            follower.salvage_files(interrupts.next(), progress).await;
            follower.report_files(progress);
            return Err(report);
        }
    };
    Ok(match followed {
        Ok(()) if !follower.has_finished() && !follower.has_failed_hook() => {
            follower.salvage_files(interrupts.next(), progress).await;
            let code = follower.report(context, progress).await;
            submission.roll_back(progress).await;
            code
        }
        Ok(()) => {
            let draining = async {
                let forwarded = stdin.finish().await;
                let drained = follower.drain(progress).await;
                follower.download_files(progress).await;
                drained?;
                forwarded
            };
            let drained = tokio::select! {
                biased;
                _ = interrupts.next() => None,
                result = draining => Some(result),
            };
            let code = match drained {
                None => {
                    follower.report(context, progress).await;
                    progress.print_note("interrupted before all logs were printed");
                    INTERRUPTED
                }
                Some(Err(failure)) => {
                    follower.report_files(progress);
                    report_failure(progress, &failure)
                }
                Some(Ok(())) => follower.report(context, progress).await,
            };
            if code != COMPLETE && !deferred.is_empty() {
                let mut follower = Box::new(follow::JobFollower::new(context, request, deferred));
                let catching_up = Box::pin(follower.catch_up(context, progress));
                // The run has failed already.
                let _ = unless_interrupted(catching_up, interrupts.next()).await;
            }
            let ended = if code == COMPLETE { jobs } else { all };
            ttl::restore(&context.client, &request.submit, ended, progress).await;
            if !request.submit.is_ephemeral_server || code == INTERRUPTED {
                return Ok(code);
            }
            tokio::select! {
                biased;
                _ = interrupts.next() => INTERRUPTED,
                () = webhooks::wait_for_delivery(&context.client, jobs, progress) => code,
            }
        }
        // Stop on a broken pipe, like other programs in a pipeline.
        Err(Failure::ClosedPipe) => {
            interrupt::stop(context, all, Some(follower), None, interrupts, progress).await
        }
        Err(failure) => {
            ttl::restore(&context.client, &request.submit, all, progress).await;
            follower.salvage_files(interrupts.next(), progress).await;
            follower.report_files(progress);
            let code = report_failure(progress, &failure);
            // The watches retry during an outage, but end if the credentials are rejected. The Job
            // then continues without this command.
            if can_detach && matches!(failure.code(), 401 | 403) {
                follower.report_detachment(progress);
                return Ok(DETACHED);
            }
            code
        }
    })
}

fn print_submitted(request: &RunRequest, job: &Job, progress: &Progress) {
    let line = match request.prints_json {
        true => json!(JobSummary::from_job(job, JobOutcome::Active)).to_string(),
        false => job.name_any(),
    };
    progress.write_output(format!("{line}\n").into_bytes());
}

fn report_failure(progress: &Progress, failure: &Failure) -> u8 {
    progress.finish();
    if matches!(failure, Failure::ClosedPipe) {
        return CLOSED_PIPE;
    }
    progress.print_note(&failure.to_message());
    FAILED
}
