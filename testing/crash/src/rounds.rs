//! Runs the crash rounds: apply load, kill a process, verify acknowledged writes and audit finished
//! Jobs. Containers are cleaned up even if a round fails.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use kube::Client;
use rand::RngExt;
use tokio::time::{Instant, timeout};

use crate::{
    AgentMode, Options, Summary, audit, faults, history, kill_targets, leaks,
    points::{self, CrashPoint, CrashTrigger},
    process::{Launcher, Process},
    user::{self, User},
    wait::STALL_TIMEOUT,
};

/// Upper bound of the random delay before a kill.
const MAX_KILL_DELAY: Duration = Duration::from_millis(600);
/// The probability of each shim being killed in a round that kills shims.
const SHIM_KILL_PROBABILITY: f64 = 0.5;

/// The processes to kill after a random delay.
#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Server,
    /// The server, and then its replacement during startup.
    ServerTwice,
    ServerAndShims,
    Shims,
    Spawner,
    /// The agent, and sometimes its replacement during startup.
    Agent,
}

/// Rounds alternate between these and the named crash points, so a few dozen rounds cover all of
/// them. `Agent` is skipped unless the agent is a separate process.
const VICTIMS: [Victim; 7] = [
    Victim::Server,
    Victim::Agent,
    Victim::Shims,
    Victim::Spawner,
    Victim::Agent,
    Victim::ServerTwice,
    Victim::ServerAndShims,
];

struct CrashRun {
    launcher: Launcher,
    user: User,
    /// The fault injection library.
    library: PathBuf,
    server: Option<Process>,
    /// The agent, if it is a separate process.
    agent: Option<Process>,
    summary: Summary,
}

/// Runs `rounds` crash rounds and calls `on_round` after each.
///
/// # Errors
///
/// Returns the first violated invariant, or a setup or cleanup failure.
pub async fn run(
    options: Options,
    agent: AgentMode,
    rounds: u32,
    mut on_round: impl FnMut(&Summary),
) -> Result<Summary> {
    let launcher = Launcher::new(&options, agent)?;
    let user = User::new(&options)?;
    let library = faults::build_library(&options.directory)?;
    let mut run = CrashRun {
        launcher,
        user,
        library,
        server: None,
        agent: None,
        summary: Summary::default(),
    };
    let result = run
        .run_rounds(agent, rounds, &mut on_round)
        .await
        .with_context(|| format!("after {} rounds of seed {}", run.summary.rounds, options.seed));
    let cleanup = run.clean_up().await;
    result?;
    cleanup?;
    audit::check_started_at_most_once(&run.user.evidence)?;
    leaks::check(&run.launcher.node_data_dir())?;
    run.summary.work = run.user.stats;
    Ok(run.summary)
}

impl CrashRun {
    async fn run_rounds(
        &mut self,
        agent: AgentMode,
        rounds: u32,
        on_round: &mut impl FnMut(&Summary),
    ) -> Result<()> {
        let points = points::list_reachable(agent == AgentMode::InServer);
        let victims: Vec<_> = VICTIMS
            .into_iter()
            .filter(|victim| agent == AgentMode::Separate || *victim != Victim::Agent)
            .collect();
        self.summary.crashes_by_point = points.iter().map(|point| (*point, 0)).collect();
        // Otherwise a short run could end without having put any result at risk.
        let client = self.start_and_connect().await?;
        let deadline = Instant::now() + STALL_TIMEOUT;
        while self.user.stats.pods == 0 {
            ensure!(Instant::now() < deadline, "no Job finished before the first round");
            self.work_briefly(&client).await?;
        }
        for round in 0..rounds as usize {
            match round % 2 {
                0 => self.kill(victims[round / 2 % victims.len()]).await?,
                _ => self.crash_at(points[round / 2 % points.len()]).await?,
            }
            self.summary.rounds += 1;
            self.summary.work = self.user.stats.clone();
            on_round(&self.summary);
        }
        let client = self.start_and_connect().await?;
        self.user.finish(&client).await?;
        user::delete_all(client.clone()).await?;
        self.summary.archived_attempts =
            history::check(&client, &self.launcher.node_data_dir(), &self.user).await?;
        Ok(())
    }

    async fn kill(&mut self, victim: Victim) -> Result<()> {
        let client = self.start_and_connect().await?;
        self.user.verify(&client).await?;
        match victim {
            Victim::Server | Victim::ServerTwice | Victim::ServerAndShims => {
                timeout(self.random_delay(), self.user.work(&client, None))
                    .await
                    .unwrap_or(Ok(()))?;
                self.kill_server().await?;
            }
            Victim::Shims | Victim::Spawner | Victim::Agent => self.work_briefly(&client).await?,
        }
        match victim {
            Victim::Server => return Ok(()),
            Victim::ServerTwice => {
                let next = self.launcher.spawn_server([])?;
                self.kill_during_startup(next).await?;
                self.summary.servers_killed += 1;
                return Ok(());
            }
            Victim::ServerAndShims => _ = self.kill_shims()?,
            Victim::Shims => {
                while self.kill_shims()? == 0 {
                    self.work_briefly(&client).await?;
                }
            }
            Victim::Spawner => {
                let parent = self
                    .agent
                    .as_ref()
                    .or(self.server.as_ref())
                    .context("the server is not running")?;
                self.summary.spawners_killed +=
                    usize::from(kill_targets::kill_spawner(parent.pid()?)?);
            }
            Victim::Agent => self.kill_agent().await?,
        }
        // The surviving processes must recover on their own.
        let client = self.start_and_connect().await?;
        self.user.verify(&client).await?;
        self.work_briefly(&client).await
    }

    /// Applies load for a random time. The server stays up, so every request must succeed.
    async fn work_briefly(&mut self, client: &Client) -> Result<()> {
        let until = Instant::now() + self.random_delay();
        self.user.work(client, Some(until)).await
    }

    /// Starts a new server and applies load until it crashes at `point`, possibly during startup.
    async fn crash_at(&mut self, point: CrashPoint) -> Result<()> {
        self.kill_server().await?;
        let trigger = CrashTrigger::choose(point, &mut self.user.random);
        let mut server = self.launcher.spawn_server(trigger.environment(&self.library))?;
        let result = timeout(STALL_TIMEOUT, self.work_until_crash(&mut server))
            .await
            .context("the server did not crash; was it built with `--features crash-points`?");
        result.flatten().with_context(|| format!("crash point {trigger}"))?;
        self.summary.servers_killed += 1;
        *self.summary.crashes_by_point.entry(point).or_default() += 1;
        Ok(())
    }

    async fn work_until_crash(&mut self, server: &mut Process) -> Result<()> {
        if server.wait_ready().await.is_ok() {
            let client = self.launcher.client().await?;
            tokio::select! {
                biased;
                died = server.wait_killed() => return died,
                result = async {
                    self.user.verify(&client).await?;
                    self.user.work(&client, None).await
                } => {
                    // Request errors are expected if the server has crashed. Report any other
                    // error.
                    if let Err(error) = result
                        && !(error.chain().any(|cause| cause.is::<kube::Error>())
                            && timeout(STALL_TIMEOUT / 2, server.wait_killed()).await.is_ok())
                    {
                        return Err(error);
                    }
                }
            }
        }
        server.wait_killed().await
    }

    async fn kill_server(&mut self) -> Result<()> {
        let Some(server) = self.server.take() else { return Ok(()) };
        self.summary.servers_killed += 1;
        server.kill().await
    }

    async fn kill_agent(&mut self) -> Result<()> {
        self.agent.take().context("the agent is not running")?.kill().await?;
        self.summary.agents_killed += 1;
        if self.user.random.random_bool(0.5) {
            let next =
                self.launcher.spawn_agent()?.context("the agent is not a separate process")?;
            self.kill_during_startup(next).await?;
            self.summary.agents_killed += 1;
        }
        Ok(())
    }

    async fn kill_during_startup(&mut self, mut process: Process) -> Result<()> {
        // Startup takes much less than `MAX_KILL_DELAY`.
        timeout(self.random_delay() / 4, process.wait_ready()).await.unwrap_or(Ok(()))?;
        process.kill().await
    }

    /// Returns the number of Pods whose shim was killed.
    fn kill_shims(&mut self) -> Result<usize> {
        let lost = kill_targets::kill_shims(
            &self.launcher.node_data_dir(),
            SHIM_KILL_PROBABILITY,
            &mut self.user.random,
        )?;
        self.summary.shims_killed += lost.len();
        self.user.lost_pods.extend(lost.iter().cloned());
        Ok(lost.len())
    }

    fn random_delay(&mut self) -> Duration {
        MAX_KILL_DELAY.mul_f64(self.user.random.random())
    }

    /// Returns a client, after starting the server and agent if they are not running.
    async fn start_and_connect(&mut self) -> Result<Client> {
        if self.server.is_none() {
            self.server.insert(self.launcher.spawn_server([])?).wait_ready().await?;
        }
        if self.agent.is_none()
            && let Some(agent) = self.launcher.spawn_agent()?
        {
            self.agent.insert(agent).wait_ready().await?;
        }
        self.launcher.client().await
    }

    /// Deletes all objects, then stops the agent and the server.
    async fn clean_up(&mut self) -> Result<()> {
        user::delete_all(self.start_and_connect().await?).await?;
        for process in [self.agent.take(), self.server.take()].into_iter().flatten() {
            process.stop().await?;
        }
        Ok(())
    }
}
