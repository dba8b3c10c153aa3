//! Formats a [`QueueView`] for a terminal.

use jiff::Timestamp;
use piecework_explain::{
    queue::{DeviceUsage, NamespaceUsage, QueueView, Reservation, RunningJob, WaitingJob},
    text::{count, format_interval, format_time_left, neutralize},
};

use crate::{
    limits::{QUEUE_COMMAND_WIDTH, QUEUE_DEFAULT_JOBS},
    output::{align::align_and_cut, sweep_cells::SweepCells},
};

/// Returns the tables of namespaces, Jobs, reservations and devices. `sweeps` has each waiting Job.
pub fn format_queue(view: &QueueView, sweeps: &[SweepCells], now: Timestamp) -> String {
    let mut lines = Vec::new();
    if !view.namespaces.is_empty() {
        lines.push("NAMESPACE\tWEIGHT\tSHARE\tOF\tRUNNING\tWAITING".to_owned());
        lines.extend(view.namespaces.iter().map(format_namespace));
        lines.push(String::new());
    }
    if !view.running.is_empty() {
        lines.push("NAMESPACE\tRUNNING JOB\tPODS\tTIME".into());
        lines.extend(view.running.iter().map(|job| format_running_job(job, now)));
        lines.extend(format_omitted(view.omitted_running_jobs));
        lines.push(String::new());
    }
    if view.waiting.is_empty() {
        lines.push("No Jobs are waiting.".into());
    } else {
        lines.push("NAMESPACE\tJOB\tITEMS\tPODS\tAGE\tCOMMAND\tWAITS FOR".into());
        let jobs = view.waiting.iter().zip(sweeps);
        lines.extend(jobs.map(|(job, sweep)| format_job(job, sweep, now)));
    }
    lines.extend(format_omitted(view.omitted_jobs));
    if !view.reservations.is_empty() {
        lines.push("\nNODE\tRESERVED FOR\tWAITS FOR".into());
        lines.extend(view.reservations.iter().map(|each| format_reservation(each, now)));
    }
    if !view.devices.is_empty() {
        lines.push("\nNODE\tDEVICE\tUSED\tHELD BY".into());
        lines.extend(view.devices.iter().map(format_devices));
    }
    if view.namespaces.len() > 1 && !view.waiting.is_empty() {
        lines.push("\nFair share also counts recent usage; see `piecework usage`.".into());
    }
    let mut text = align_and_cut(&lines.join("\n"));
    // The end of a reason often has the remedy, so one that was cut is repeated, once.
    for (job, sweep) in view.waiting.iter().zip(sweeps).take(QUEUE_DEFAULT_JOBS) {
        let message = neutralize(&job.message);
        if !text.contains(message.trim_end()) {
            text += &format!("\njob/{} waits for {message}\n", sweep.name);
        }
    }
    text
}

fn format_omitted(jobs: usize) -> Option<String> {
    (jobs > 0).then(|| format!("and {}; list all with --limit 0", count(jobs as u64, "more Job")))
}

fn format_running_job(job: &RunningJob, now: Timestamp) -> String {
    let RunningJob { namespace, name, running_pods, deadline } = job;
    format!("{namespace}\t{name}\t{running_pods}\t{}", format_time_left(*deadline, now))
}

fn format_reservation(reservation: &Reservation, now: Timestamp) -> String {
    let Reservation { node, holder, waits_for } = reservation;
    let awaited = waits_for
        .as_ref()
        .map(|job| format!("{} ({})", neutralize(&job.name), format_time_left(job.deadline, now)));
    format!("{node}\t{}\t{}", neutralize(holder), format_optional(awaited))
}

fn format_optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "?".into(), |value| value.to_string())
}

fn format_namespace(usage: &NamespaceUsage) -> String {
    let format_counts = |jobs: usize, pods: usize| match (jobs, pods) {
        (0, 0) => "-".to_owned(),
        _ if pods == jobs || pods == 0 => count(jobs as u64, "Job"),
        _ => format!("{}, {}", count(jobs as u64, "Job"), count(pods as u64, "Pod")),
    };
    [
        usage.name.clone(),
        format_optional(usage.weight),
        format_optional(usage.share.map(|share| format!("{:.0}%", share * 100.0))),
        usage.dominant_resource.clone().unwrap_or_else(|| "-".into()),
        format_counts(usage.running_jobs, usage.running_pods),
        format_counts(usage.waiting_jobs, usage.waiting_pods),
    ]
    .join("\t")
}

fn format_job(job: &WaitingJob, sweep: &SweepCells, now: Timestamp) -> String {
    let pods = match job.running_pods + job.waiting_pods {
        0 => "-".to_owned(),
        total => format!("{}/{total}", job.running_pods),
    };
    let age = format_optional(job.created.map(|created| format_interval(created, now)));
    let SweepCells { name, items, command } = sweep;
    let command = console::truncate_str(command, QUEUE_COMMAND_WIDTH, "...");
    let message = neutralize(&job.message);
    format!("{}\t{name}\t{items}\t{pods}\t{age}\t{command}\t{message}", job.namespace)
}

/// Returns one line per holder.
fn format_devices(usage: &DeviceUsage) -> String {
    let holders = usage.holders.iter().map(|holder| {
        let kind = if holder.kind == "Job" { "" } else { "Pod " };
        neutralize(&format!("{kind}{}/{} ({})", holder.namespace, holder.name, holder.count))
    });
    let holders = Vec::from_iter(holders).join("\n\t\t\t");
    let holders = if holders.is_empty() { "-" } else { &holders };
    let total = format_optional(usage.total);
    format!("{}\t{}\t{}/{total}\t{holders}", usage.node, neutralize(&usage.resource), usage.used)
}
