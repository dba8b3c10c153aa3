//! A long run without crashes: random Jobs and CronJobs come and go, and what the server holds does not grow.
//!
//! In: options, how long. Out: samples, and what was done; or the first broken law. Never: leaves containers, whatever happened.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::Instant;

use crate::{
    Agent, Options, Work, audit,
    cron_jobs::CronJobs,
    leaks,
    process::Launcher,
    resource_usage,
    user::{self, User},
};

pub use resource_usage::{SHORTEST, Sample};

/// Time between two samples.
const PERIOD: Duration = Duration::from_secs(10);

/// `tell` hears of each sample. Whether anything grows is judged when `time` is `SHORTEST` at least.
pub async fn run(options: &Options, time: Duration, mut tell: impl FnMut(&Sample)) -> Result<Work> {
    let mut user = User::new(options)?;
    let launcher = Launcher::new(options, Agent::InServer)?;
    let mut server = launcher.server([])?;
    server.ready().await?;
    let client = launcher.client().await?;
    let mut cron_jobs = CronJobs::begin(&client).await?;
    let pid = server.pid()?;
    let mut samples = Vec::new();
    let begun = Instant::now();
    let worked = async {
        while begun.elapsed() < time {
            cron_jobs.look(&mut user.random).await?;
            user.work(&client, Some(Instant::now() + PERIOD)).await?;
            user.compare(&client).await?;
            let sample = resource_usage::look(pid, &options.data(), begun.elapsed())?;
            tell(&sample);
            samples.push(sample);
        }
        user.finish(&client).await
    }
    .await;
    let ended = cron_jobs.end().await;
    let cleared = user::clear(client).await;
    worked?;
    ended?;
    cleared?;
    server.stop().await?;
    audit::starts(&user.evidence)?;
    leaks::none(&options.data())?;
    let grown = resource_usage::growth(&samples);
    ensure!(time < SHORTEST || grown.is_empty(), "the server holds more and more: {}", grown.join("; "));
    Ok(user.done)
}
