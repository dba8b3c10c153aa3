//! The soak test: a long run of random Jobs and CronJobs, without crashes, in which the server's
//! resource usage must not grow. Containers are cleaned up even on failure.

use std::time::Duration;

use anyhow::{Result, ensure};
pub use resource_usage::{MIN_DURATION, Sample};
use tokio::time::Instant;

use crate::{
    AgentMode, Options, WorkloadStats, audit,
    cron_jobs::CronJobs,
    leaks,
    process::Launcher,
    resource_usage,
    user::{self, User},
};

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the soak test and calls `on_sample` for each sample. Growth is checked only if `duration`
/// is at least [`MIN_DURATION`].
///
/// # Errors
///
/// Fails on a violated invariant, a leak, resource growth or a setup or cleanup failure.
pub async fn run(
    options: &Options,
    duration: Duration,
    mut on_sample: impl FnMut(&Sample),
) -> Result<WorkloadStats> {
    let mut user = User::new(options)?;
    let launcher = Launcher::new(options, AgentMode::InServer)?;
    let mut server = launcher.spawn_server([])?;
    server.wait_ready().await?;
    let client = launcher.client().await?;
    let mut cron_jobs = CronJobs::new(&client).await?;
    let pid = server.pid()?;
    let mut samples = Vec::new();
    let start = Instant::now();
    let result = async {
        while start.elapsed() < duration {
            cron_jobs.step(&mut user.random).await?;
            user.work(&client, Some(Instant::now() + SAMPLE_INTERVAL)).await?;
            user.verify(&client).await?;
            let sample = resource_usage::take_sample(pid, &options.data_dir(), start.elapsed())?;
            on_sample(&sample);
            samples.push(sample);
        }
        user.finish(&client).await
    }
    .await;
    let cron_cleanup = cron_jobs.delete_all().await;
    let cleanup = user::delete_all(client).await;
    result?;
    cron_cleanup?;
    cleanup?;
    server.stop().await?;
    audit::check_started_at_most_once(&user.evidence)?;
    leaks::check(&options.data_dir())?;
    let grown = resource_usage::detect_growth(&samples);
    ensure!(
        duration < MIN_DURATION || grown.is_empty(),
        "the server's resource usage keeps growing: {}",
        grown.join("; ")
    );
    Ok(user.stats)
}
