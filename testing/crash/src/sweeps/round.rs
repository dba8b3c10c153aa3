//! Runs one sweep, injects its faults and checks what its readers deliver.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use piecework_batch_api::history::Attempt;
use serde::Deserialize;
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use super::{
    Findings, Options, Violation,
    client::{Client, Delivery},
    cluster::Cluster,
    ledger::{Entries, Execution, Ledger, collect_indexes},
    machine::{POLL_PERIOD, execute, kill_child},
    plan::{Cut, Entry, Fault, Mode, Peer, Plan, Retention, Role, Step},
};

const JOB: &str = "sweep";
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(15);

struct Round<'a> {
    plan: &'a Plan,
    directory: &'a Path,
    findings: &'a mut Findings,
    cluster: Cluster<'a>,
    ledger: Ledger,
    /// The last item cannot finish while this is locked.
    gate: File,
    /// What the driver is waiting for.
    activity: String,
    /// The executions that the last successful reader has delivered.
    delivered: Vec<Execution>,
    /// The executions that `logs -f` has printed whole, if it has succeeded.
    followed: Option<Vec<Execution>>,
}

pub async fn run(
    options: &Options,
    plan: &Plan,
    directory: &Path,
    findings: &mut Findings,
) -> Result<()> {
    fs::create_dir_all(directory.join("work/out"))?;
    let mut round = Round {
        plan,
        directory,
        findings,
        cluster: Cluster::new(&options.program, directory, plan),
        ledger: Ledger::create(directory, plan.lines)?,
        gate: File::create(directory.join("gate"))?,
        activity: String::new(),
        delivered: Vec::new(),
        followed: None,
    };
    match timeout(options.timeout, round.execute()).await {
        Ok(result) => {
            round.findings.check(Violation::Aborted, result.context(round.activity.clone()))
        }
        Err(_) => round.findings.add(Violation::Hang, round.activity.clone()),
    }
    let Entries { started, repeated, .. } = round.ledger.read()?;
    if !repeated.is_empty() {
        round.findings.add(Violation::RepeatedAfterSuccess, format!("items {repeated:?}"));
    }
    if !round.findings.0.is_empty() && !started.is_empty() {
        timeout(DIAGNOSIS_TIMEOUT, round.save_diagnosis()).await.ok();
    }
    round.cluster.stop().await
}

impl Round<'_> {
    async fn execute(&mut self) -> Result<()> {
        self.begin("starting the cluster")?;
        self.cluster.start().await?;
        self.run_sweep().await?;
        if self.plan.ends_with_power_loss {
            self.begin("injecting the final power loss")?;
            self.cluster.power_off(Role::Server).await?;
            self.cluster.power_on(Role::Server).await?;
        }
        self.observe_history().await?;
        self.check_results().await?;
        self.findings.check(Violation::FalseSuccess, self.compare_followed());
        Ok(())
    }

    async fn run_sweep(&mut self) -> Result<()> {
        let plan = self.plan;
        if !plan.steps.is_empty() {
            self.gate.lock()?;
        }
        let mut client = self.start_sweep()?;
        // A command may fail if it loses its server while it submits, so the faults have to wait.
        match plan.entry {
            Entry::Submit => drop(client.child.wait().await?),
            Entry::Attach => client.wait_for_submission().await?,
            Entry::Run => {}
        }
        let follower = if plan.follows_logs { self.follow_logs(&mut client).await? } else { None };
        for (position, step) in plan.steps.iter().enumerate() {
            if !self.wait_for_items(step.after_items, &mut client).await? {
                break;
            }
            if step.observes_history {
                self.observe_history().await?;
            }
            self.inject(step, &mut client, position + 1 == plan.steps.len()).await?;
        }
        self.gate.unlock()?;

        self.begin("waiting for the sweep's command to exit")?;
        let delivery = client.finish().await?;
        let was_killed = plan.kills_client() && delivery.status.code().is_none();
        match plan.entry {
            Entry::Submit => delivery.expect_code(0)?,
            Entry::Run if was_killed => self.resume().await?,
            Entry::Attach if was_killed => {}
            Entry::Run | Entry::Attach => self.check_run(&delivery, (0..plan.items).collect())?,
        }
        if plan.entry == Entry::Submit
            || (plan.entry == Entry::Attach && !delivery.status.success())
        {
            let waited = self.invoke("wait", &["wait", JOB]).await?;
            self.findings.check(Violation::CommandFailed, waited.expect_code(0));
        }
        if let Some(follower) = follower {
            self.begin("waiting for logs -f to exit")?;
            self.check_follower(&follower.finish().await?);
        }
        Ok(())
    }

    /// Starts `logs -f` once the Job exists. Returns `None` if `client` exits without a Job.
    async fn follow_logs(&mut self, client: &mut Client) -> Result<Option<Client>> {
        self.begin("waiting for the Job")?;
        let jobs = self.cluster.connect_to_jobs().await?;
        loop {
            let has_exited = client.child.try_wait()?.is_some();
            if jobs.get_opt(JOB).await?.is_some() {
                break;
            } else if has_exited {
                return Ok(None);
            }
            sleep(POLL_PERIOD).await;
        }
        let command = self.cluster.build_remote(None, &["logs", "-f", "--all", JOB])?;
        let follower = self.spawn("logs", command, false)?;
        // A command may fail if its server is down from the start, so the faults have to wait.
        follower.wait_for_output().await?;
        Ok(Some(follower))
    }

    fn start_sweep(&mut self) -> Result<Client> {
        let plan = self.plan;
        let mut command = match plan.entry {
            Entry::Run => self.cluster.build_local(&["run"])?,
            Entry::Attach => self.cluster.build_remote(None, &["run", "--attach"])?,
            Entry::Submit => self.cluster.build_remote(None, &["submit"])?,
        };
        let last = (plan.items - 1).to_string();
        command.args(["--host", "--name", JOB]).args(self.mode_flag());
        if plan.entry == Entry::Run {
            command.args(plan.history_flag());
        }
        if plan.mode != Mode::Single {
            command.args([format!("--array=0-{last}"), format!("-j{}", plan.parallelism)]);
        }
        if plan.collects {
            command.args(["--upload=.", "--collect=out/*"]);
        }
        command.args(["--", "sh"]).arg(self.directory.join("item.sh"));
        command.arg(if plan.mode == Mode::Single { "0" } else { "{}" });
        command.args([last, plan.pause.as_secs_f64().to_string(), plan.collects.to_string()]);
        match plan.entry {
            Entry::Submit => self.spawn("submit", command, false),
            Entry::Run | Entry::Attach => self.spawn("run", command, plan.has_slow_reader),
        }
    }

    fn mode_flag(&self) -> Option<&'static str> {
        match self.plan.mode {
            Mode::Default | Mode::Single => None,
            Mode::BatchOff => Some("--batch=off"),
            Mode::KeepOrder => Some("--keep-order"),
            Mode::LineBuffer => Some("--line-buffer"),
        }
    }

    /// Waits until `count` items have started. Returns false if the client gives up first.
    async fn wait_for_items(&mut self, count: u32, client: &mut Client) -> Result<bool> {
        self.begin(&format!("waiting for {count} items to start"))?;
        loop {
            if let Some(code) = client.child.try_wait()?.and_then(|status| status.code())
                && (code != 0 || self.plan.entry != Entry::Submit)
            {
                return Ok(false);
            }
            if collect_indexes(&self.ledger.read()?.started).len() >= count as usize {
                return Ok(true);
            }
            sleep(POLL_PERIOD).await;
        }
    }

    async fn inject(&mut self, step: &Step, client: &mut Client, is_last: bool) -> Result<()> {
        self.begin(&format!("injecting {:?}", step.fault))?;
        let mut filler = None;
        match step.fault {
            Fault::Kill(role) => self.cluster.kill_daemon(role).await?,
            Fault::KillClient if self.plan.entry == Entry::Run => {
                kill_child(client.child.id().context("run has exited")?)?;
            }
            Fault::KillClient => client.child.kill().await?,
            Fault::Partition { peer, cut } => self.cluster.disconnect(peer, cut).await?,
            Fault::SilentProxy => self.cluster.silence_proxy()?,
            Fault::DeleteNode { .. } => self.cluster.disconnect(Peer::Agent, Cut::Reset).await?,
            Fault::FillDisk { role, free_kib } => {
                filler = Some(self.cluster.machine(role).fill_disk(free_kib << 10)?);
            }
            Fault::PowerLoss(role) => self.cluster.power_off(role).await?,
        }
        if is_last {
            self.gate.unlock()?;
        }
        sleep(step.duration).await;

        self.begin(&format!("ending {:?}", step.fault))?;
        match step.fault {
            Fault::Kill(role) => self.cluster.start_daemon(role).await?,
            Fault::KillClient | Fault::SilentProxy => {}
            Fault::Partition { .. } => self.cluster.reconnect().await?,
            Fault::DeleteNode { force } => {
                self.cluster.delete_node(force).await?;
                self.observe_history().await?;
                self.cluster.reconnect().await?;
            }
            Fault::FillDisk { .. } => drop(filler),
            Fault::PowerLoss(role) => self.cluster.power_on(role).await?,
        }
        Ok(())
    }

    /// Continues the sweep of a temporary server that was killed.
    async fn resume(&mut self) -> Result<()> {
        self.observe_history().await?;
        let before = self.ledger.read()?;
        let mut arguments = vec!["rerun", JOB, "--failed"];
        arguments.extend(self.mode_flag());
        let mut delivery = self.invoke("rerun", &arguments).await?;
        // A Job without results need not survive a power loss.
        if !delivery.status.success()
            && before.recorded.is_empty()
            && self.list_successes(JOB).await?.is_none()
        {
            delivery = self.start_sweep()?.finish().await?;
        }
        let Entries { started, finished, .. } = self.ledger.read()?;
        self.check_run(&delivery, collect_indexes(&started[before.started.len()..]))?;

        // It delivers the files that the killed run owed, or names the command that does.
        if delivery.status.success()
            && self.plan.collects
            && !delivery.stderr.contains("piecework results")
        {
            for index in 0..self.plan.items {
                let checked =
                    self.ledger.check_file(&self.directory.join("work"), index, &finished);
                self.findings.check(Violation::FalseSuccess, checked.context("rerun"));
            }
        }
        Ok(())
    }

    /// Copies the recorded successes to the ledger, and checks that no item has two.
    async fn observe_history(&mut self) -> Result<()> {
        let successes = self.list_successes(JOB).await?.unwrap_or_default();
        let mut seen = BTreeSet::new();
        for index in successes {
            self.ledger.append(&format!("recorded {index}"))?;
            if !seen.insert(index) {
                self.findings.add(Violation::SecondSuccess, format!("item {index}"));
            }
        }
        Ok(())
    }

    /// Returns the index of each successful attempt, or `None` if the record is unavailable.
    async fn list_successes(&mut self, job: &str) -> Result<Option<Vec<u32>>> {
        #[derive(Deserialize)]
        struct Record {
            attempts: Vec<Attempt>,
        }

        let history = self.invoke(&format!("history-{job}"), &["history", job, "-ojson"]).await?;
        if !history.status.success() {
            return Ok(None);
        }
        let record: Record = serde_json::from_str(&history.stdout)?;
        let successes = record.attempts.into_iter().filter(Attempt::has_succeeded);
        Ok(Some(successes.map(|attempt| attempt.index.unwrap_or(0)).collect()))
    }

    /// Checks a command that has followed the items `owed`.
    fn check_run(&mut self, run: &Delivery, owed: BTreeSet<u32>) -> Result<()> {
        if run.status.success() {
            let files = self.plan.collects.then(|| self.directory.join("work"));
            let checked = self.compare(run, self.plan.mode, owed, files.as_deref());
            self.findings.check(Violation::FalseSuccess, checked.context(run.name.clone()));
        } else {
            // The live output of an interrupted attempt cannot be taken back.
            let is_spoiled =
                self.plan.mode == Mode::Single && self.ledger.read()?.started.len() > 1;
            self.findings.check(Violation::CommandFailed, run.expect_code(i32::from(is_spoiled)));
        }
        Ok(())
    }

    fn check_follower(&mut self, logs: &Delivery) {
        if logs.status.success() {
            let found = self.parse_output(logs, Mode::LineBuffer, &(0..self.plan.items).collect());
            let checked = found.map(|found| self.followed = Some(found));
            self.findings.check(Violation::FalseSuccess, checked.context(logs.name.clone()));
        } else {
            let may_be_gone = self.plan.retention == Retention::Overflow;
            self.findings.check(Violation::CommandFailed, logs.expect_code(i32::from(may_be_gone)));
        }
    }

    /// Checks that the executions that `logs -f` has printed include the successful ones. Only the
    /// other readers can tell those from executions that finished but were never recorded.
    fn compare_followed(&self) -> Result<()> {
        let Some(followed) = &self.followed else { return Ok(()) };
        let mut common = self.delivered.clone();
        common.retain(|execution| followed.contains(execution));
        let missing = &collect_indexes(&self.delivered) - &collect_indexes(&common);
        ensure!(missing.is_empty(), "logs lacks the successful execution of items {missing:?}");
        Ok(())
    }

    async fn check_results(&mut self) -> Result<()> {
        let plan = self.plan;
        let may_be_gone = plan.retention == Retention::Overflow;
        let recorded = self.ledger.read()?.recorded.len();
        if !may_be_gone && recorded < plan.items as usize {
            let message = format!("the history has the successes of only {recorded} items");
            self.findings.add(Violation::LostResult, message);
        }
        if plan.collects {
            let results = self.download_results().await?;
            self.check_reader(&results, Some(&self.directory.join("download")), may_be_gone);
        }

        let command = self.cluster.build_local(&["results", JOB])?;
        let reader =
            self.spawn("results", command, plan.has_slow_reader && plan.entry == Entry::Submit)?;
        if plan.retention == Retention::Rival {
            reader.wait_for_output().await?;
            self.submit_rival().await?;
        }
        self.check_reader(&reader.finish().await?, None, may_be_gone);
        if plan.retention == Retention::Rival {
            let waited = self.invoke("wait-rival", &["wait", "rival"]).await?;
            self.findings.check(Violation::CommandFailed, waited.expect_code(0));
            let results = self.invoke("results-after-rival", &["results", JOB]).await?;
            self.check_reader(&results, None, true);
        }
        Ok(())
    }

    /// Runs `results --dir`, and returns the downloaded streams as its output.
    async fn download_results(&mut self) -> Result<Delivery> {
        let mut results =
            self.invoke("results-dir", &["results", JOB, "--dir=../download"]).await?;
        if results.status.success() {
            let concatenate = |stream: &str| -> String {
                let paths = (0..self.plan.items).map(|index| format!("download/{index}/{stream}"));
                paths
                    .filter_map(|path| fs::read_to_string(self.directory.join(path)).ok())
                    .collect()
            };
            results.stdout = concatenate("stdout");
            results.stderr = concatenate("stderr");
        }
        Ok(results)
    }

    async fn submit_rival(&self) -> Result<()> {
        let mut command = self.cluster.build_remote(Some(Role::Agent), &["submit"])?;
        command.args(["--name=rival", "--host", "--array=1-3"]);
        execute(command.args(["--", "head", "-c1500000", "/dev/urandom"])).await.map(drop)
    }

    fn check_reader(&mut self, results: &Delivery, files: Option<&Path>, may_be_gone: bool) {
        if results.status.success() {
            let checked =
                self.compare(results, Mode::KeepOrder, (0..self.plan.items).collect(), files);
            self.findings.check(Violation::FalseSuccess, checked.context(results.name.clone()));
        } else if may_be_gone {
            self.findings.check(Violation::CommandFailed, results.expect_code(1));
        } else {
            self.findings.check(Violation::LostResult, results.expect_code(0));
        }
    }

    /// Returns the executions whose output is whole, and fails unless each of `items` has one.
    fn parse_output(
        &self,
        delivery: &Delivery,
        mode: Mode,
        items: &BTreeSet<u32>,
    ) -> Result<Vec<Execution>> {
        let mut found = match mode {
            Mode::LineBuffer => self.ledger.parse_interleaved(&delivery.stdout)?,
            _ => self.ledger.parse_grouped(&delivery.stdout)?,
        };
        let missing = items - &collect_indexes(&found);
        ensure!(missing.is_empty(), "the output of items {missing:?} is missing or not exact");
        ensure!(
            mode != Mode::KeepOrder || found.is_sorted_by_key(|each| each.index),
            "the items are out of order"
        );

        found.retain(|each| {
            delivery.stderr.matches(&format!("stderr of {}\n", each.token)).count() == 1
        });
        let missing = items - &collect_indexes(&found);
        ensure!(missing.is_empty(), "the stderr of items {missing:?} is missing or repeated");
        Ok(found)
    }

    /// Compares a command's output and files with the ledger, and with the previous reader's.
    fn compare(
        &mut self,
        delivery: &Delivery,
        mode: Mode,
        owed: BTreeSet<u32>,
        files: Option<&Path>,
    ) -> Result<()> {
        let found = self.parse_output(delivery, mode, &owed)?;
        if let Some(directory) = files {
            for index in owed {
                self.ledger.check_file(directory, index, &found)?;
            }
        }
        let earlier = collect_indexes(&self.delivered);
        for execution in found.iter().filter(|each| earlier.contains(&each.index)) {
            ensure!(
                self.delivered.contains(execution),
                "an earlier command delivered another execution of item {}",
                execution.index
            );
        }
        self.delivered = found;
        Ok(())
    }

    async fn save_diagnosis(&mut self) -> Result<()> {
        self.invoke("why", &["why", JOB]).await?;
        self.invoke("objects", &["get", "jobs,pods,nodes,events", "-ojson"]).await?;
        self.invoke("attempts", &["history", JOB]).await.map(drop)
    }

    /// Runs a command on the server's machine to its end.
    async fn invoke(&mut self, name: &str, arguments: &[&str]) -> Result<Delivery> {
        self.spawn(name, self.cluster.build_local(arguments)?, false)?.finish().await
    }

    fn spawn(&mut self, name: &str, command: Command, is_slow: bool) -> Result<Client> {
        self.begin(&format!("running {name}"))?;
        Client::spawn(name, command, self.directory, is_slow)
    }

    fn begin(&mut self, activity: &str) -> Result<()> {
        #[allow(clippy::disallowed_methods)] // Relates the ledger to the server's log.
        let now = jiff::Timestamp::now();
        self.activity = activity.into();
        self.ledger.append(&format!("# {now:.3} {activity}"))
    }
}
