//! A stand-in for the runner of a batch, which writes the journal on the simulated clock.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use piecework_runner::{
    journal::{ItemExit, JOURNAL_FILE, Record},
    plan::{PLAN_FILE, Plan},
};
use piecework_runtime::ContainerSpec;
use piecework_scripted_runtime::{ScriptedExit, ScriptedRuntime};

use crate::{clock::SimulatedClock, host::ContainerScript, random::Random};

/// How many of a thousand failing items take their container with them.
const OUT_OF_MEMORY_RATE: u64 = 200;

/// The Pod UID and index of each item that exited with 0.
pub type ItemSuccesses = BTreeSet<(String, i64)>;

/// The runner in one container.
pub struct SimulatedRunner {
    container_id: String,
    pod_uid: String,
    plan: Plan,
    journal: File,
}

impl SimulatedRunner {
    /// Opens the files that the agent has prepared. Returns `None` if the container has no batch.
    pub fn open(spec: &ContainerSpec) -> Option<Self> {
        let files = &spec.host.as_ref()?.files;
        let locate = |wanted: &str| Some(&files.iter().find(|(name, _)| name == wanted)?.1);
        Some(SimulatedRunner {
            container_id: spec.id.clone(),
            pod_uid: spec.sandbox.clone(),
            plan: Plan::load(locate(PLAN_FILE)?).ok()?,
            journal: File::options().append(true).open(locate(JOURNAL_FILE)?).ok()?,
        })
    }

    /// Runs the items and then ends the container, unless something else ends it first.
    ///
    /// # Errors
    ///
    /// Fails if the journal cannot be written. The container then never ends.
    pub async fn run(
        self,
        runtime: ScriptedRuntime,
        script: ContainerScript,
        mut random: Random,
        successes: Arc<Mutex<ItemSuccesses>>,
    ) -> io::Result<()> {
        let is_running = || runtime.running().contains(&self.container_id);
        if !is_running() {
            return Ok(());
        }
        // Only the differences between these times affect the Job.
        let mut time = SimulatedClock::epoch().as_nanosecond() as i64;
        let mut exit = ScriptedExit::Code(0);
        let mut slice_left = self.plan.time_slice.unwrap_or(Duration::MAX);
        for item in &self.plan.items {
            self.append(&Record::Start(time))?;
            let run_time = Duration::from_millis(random.pick(&script.run_times_ms));
            tokio::time::sleep(run_time.min(slice_left)).await;
            if run_time > slice_left && is_running() {
                self.append(&Record::Release)?;
                tokio::time::sleep(run_time.saturating_sub(slice_left)).await;
            }
            slice_left = slice_left.saturating_sub(run_time);
            time += run_time.as_nanos() as i64;
            if !is_running() {
                return Ok(());
            }
            let has_failed = random.chance(script.failures_per_thousand);
            if !has_failed {
                let mut successes = successes.lock();
                successes.insert((self.pod_uid.clone(), item.index.into()));
            } else if random.chance(OUT_OF_MEMORY_RATE) {
                exit = ScriptedExit::OutOfMemory;
                break;
            } else {
                exit = ScriptedExit::Code(1);
            }
            let code = has_failed.into();
            self.append(&Record::Exit(ItemExit { time, code, ..ItemExit::default() }))?;
            if slice_left.is_zero() {
                break;
            }
        }
        runtime.finish(&self.container_id, exit);
        Ok(())
    }

    fn append(&self, record: &Record) -> io::Result<()> {
        writeln!(&self.journal, "{}", serde_json::to_string(record)?)
    }
}
