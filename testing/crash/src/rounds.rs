//! The rounds themselves: work comes in, somebody is killed, what was acknowledged is looked for, what has ended is audited.
//!
//! In: options. Out: a summary, or the first broken law. Never: leaves containers, whatever happened.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use kube::Client;
use rand::Rng;
use tokio::time::{Instant, timeout};

use crate::{
    Agent, Options, Summary, audit, faults, kill_targets, leaks,
    points::{self, Moment, Point},
    process::{Launcher, Process},
    user::{self, User},
    wait::STUCK,
};

/// The latest moment at which somebody is killed, after the server was ready or has begun to start.
const LATEST_MOMENT: Duration = Duration::from_millis(600);
/// Share of the running shims that die when shims die.
const SHIMS_KILLED: f64 = 0.5;

/// Who is killed at a random moment.
#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Server,
    /// And the next one too, while it starts.
    ServerTwice,
    ServerAndShims,
    Shims,
    Spawner,
    /// And perhaps the next one too, while it starts.
    Agent,
}

/// With the named points they take turns, so that a few dozen rounds have all of them. Agents only where they are apart.
const VICTIMS: [Victim; 7] =
    [Victim::Server, Victim::Agent, Victim::Shims, Victim::Spawner, Victim::Agent, Victim::ServerTwice, Victim::ServerAndShims];

struct Run {
    launcher: Launcher,
    user: User,
    /// What lets a server die at a sync.
    library: PathBuf,
    server: Option<Process>,
    /// Where it is apart.
    agent: Option<Process>,
    summary: Summary,
}

/// All rounds. `tell` hears of each one.
pub async fn run(options: Options, agent: Agent, rounds: u32, mut tell: impl FnMut(&Summary)) -> Result<Summary> {
    let (launcher, user, library) = (Launcher::new(&options, agent)?, User::new(&options)?, faults::library(&options.directory)?);
    let mut run = Run { launcher, user, library, server: None, agent: None, summary: Summary::default() };
    let result =
        run.all(agent, rounds, &mut tell).await.with_context(|| format!("after {} rounds of seed {}", run.summary.rounds, options.seed));
    let cleared = run.clear().await;
    result?;
    cleared?;
    audit::starts(&run.user.evidence)?;
    leaks::none(&run.launcher.node_data())?;
    run.summary.work = run.user.done;
    Ok(run.summary)
}

impl Run {
    async fn all(&mut self, agent: Agent, rounds: u32, tell: &mut impl FnMut(&Summary)) -> Result<()> {
        let points = points::of_server(agent == Agent::InServer);
        let victims: Vec<_> = VICTIMS.into_iter().filter(|victim| agent == Agent::Apart || *victim != Victim::Agent).collect();
        self.summary.at_points = points.iter().map(|point| (*point, 0)).collect();
        for round in 0..rounds as usize {
            match round % 2 {
                0 => self.kill(victims[round / 2 % victims.len()]).await?,
                _ => self.die_at(points[round / 2 % points.len()]).await?,
            }
            self.summary.rounds += 1;
            self.summary.work = self.user.done.clone();
            tell(&self.summary);
        }
        let client = self.client().await?;
        self.user.finish(&client).await
    }

    async fn kill(&mut self, victim: Victim) -> Result<()> {
        let client = self.client().await?;
        self.user.compare(&client).await?;
        match victim {
            Victim::Server | Victim::ServerTwice | Victim::ServerAndShims => {
                timeout(self.moment(), self.user.work(&client, None)).await.unwrap_or(Ok(()))?;
                self.kill_server().await?;
            }
            Victim::Shims | Victim::Spawner | Victim::Agent => self.work_a_moment(&client).await?,
        }
        match victim {
            Victim::Server => return Ok(()),
            Victim::ServerTwice => {
                let next = self.launcher.server([])?;
                self.kill_starting(next).await?;
                self.summary.servers_killed += 1;
                return Ok(());
            }
            Victim::ServerAndShims => _ = self.kill_shims()?,
            Victim::Shims => {
                while self.kill_shims()? == 0 {
                    self.work_a_moment(&client).await?;
                }
            }
            Victim::Spawner => {
                let parent = self.agent.as_ref().or(self.server.as_ref()).context("the server runs")?;
                self.summary.spawners_killed += usize::from(kill_targets::kill_spawner(parent.pid()?)?);
            }
            Victim::Agent => self.kill_agent().await?,
        }
        // Those who are left have to cope by themselves.
        let client = self.client().await?;
        self.user.compare(&client).await?;
        self.work_a_moment(&client).await
    }

    /// The server goes on, so every request must have its answer.
    async fn work_a_moment(&mut self, client: &Client) -> Result<()> {
        let until = Instant::now() + self.moment();
        self.user.work(client, Some(until)).await
    }

    /// Works with a new server until it dies at the point, which may come while it starts.
    async fn die_at(&mut self, point: Point) -> Result<()> {
        self.kill_server().await?;
        let moment = Moment::choose(point, &mut self.user.random);
        let mut server = self.launcher.server(moment.environment(&self.library))?;
        let worked = timeout(STUCK, self.work_until_death(&mut server))
            .await
            .context("the server did not crash; was it built with `--features crash-points`?");
        worked.flatten().with_context(|| format!("a server that dies at {moment}"))?;
        self.summary.servers_killed += 1;
        *self.summary.at_points.entry(point).or_default() += 1;
        Ok(())
    }

    async fn work_until_death(&mut self, server: &mut Process) -> Result<()> {
        if server.ready().await.is_ok() {
            let client = self.launcher.client().await?;
            tokio::select! {
                biased;
                died = server.died() => return died,
                worked = async {
                    self.user.compare(&client).await?;
                    self.user.work(&client, None).await
                } => {
                    // What a request says whose server dies is no news; a broken law is, and so is a server that lives on.
                    if let Err(error) = worked
                        && !(error.chain().any(|cause| cause.is::<kube::Error>()) && timeout(STUCK / 2, server.died()).await.is_ok())
                    {
                        return Err(error);
                    }
                }
            }
        }
        server.died().await
    }

    async fn kill_server(&mut self) -> Result<()> {
        let Some(server) = self.server.take() else { return Ok(()) };
        self.summary.servers_killed += 1;
        server.kill().await
    }

    async fn kill_agent(&mut self) -> Result<()> {
        self.agent.take().context("the agent runs")?.kill().await?;
        self.summary.agents_killed += 1;
        if self.user.random.random_bool(0.5) {
            let next = self.launcher.agent()?.context("the agent is apart")?;
            self.kill_starting(next).await?;
            self.summary.agents_killed += 1;
        }
        Ok(())
    }

    async fn kill_starting(&mut self, mut process: Process) -> Result<()> {
        // It is ready long before the latest moment.
        timeout(self.moment() / 4, process.ready()).await.unwrap_or(Ok(()))?;
        process.kill().await
    }

    /// Out: how many Pods have lost theirs.
    fn kill_shims(&mut self) -> Result<usize> {
        let lost = kill_targets::kill_shims(&self.launcher.node_data(), SHIMS_KILLED, &mut self.user.random)?;
        self.summary.shims_killed += lost.len();
        self.user.lost.extend(lost.iter().cloned());
        Ok(lost.len())
    }

    fn moment(&mut self) -> Duration {
        LATEST_MOMENT.mul_f64(self.user.random.random())
    }

    /// Starts whoever does not run.
    async fn client(&mut self) -> Result<Client> {
        if self.server.is_none() {
            self.server.insert(self.launcher.server([])?).ready().await?;
        }
        if self.agent.is_none()
            && let Some(agent) = self.launcher.agent()?
        {
            self.agent.insert(agent).ready().await?;
        }
        self.launcher.client().await
    }

    /// Deletes everything, and stops agent and server.
    async fn clear(&mut self) -> Result<()> {
        user::clear(self.client().await?).await?;
        for process in [self.agent.take(), self.server.take()].into_iter().flatten() {
            process.stop().await?;
        }
        Ok(())
    }
}
