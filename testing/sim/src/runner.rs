//! A stand-in for the runner of a command or a batch, which writes the journals on the simulated
//! clock. Unlike the real one, it never waits for acknowledgements or for room.

use std::{
    fs::File,
    io::{self, Seek, SeekFrom, Write},
    time::Duration,
};

use futures::{FutureExt, future::try_join_all};
use parking_lot::Mutex;
use piecework_logs::{Checksum, Stream};
use piecework_runner::{
    exit::ItemExit,
    journal::{FIRST_FRAME, Frame, format_name},
    plan::{PLAN_FILE, PLAN_VARIABLE, Plan},
};
use piecework_runtime::ContainerSpec;
use piecework_scripted_runtime::{ScriptedExit, ScriptedRuntime};

use crate::{
    clock::SimulatedClock,
    host::ContainerScript,
    ledger::{Execution, Ledger},
    random::Random,
};

/// How many of a thousand failing items take their container with them.
const OUT_OF_MEMORY_RATE: u64 = 200;
/// How many of a thousand items write to stderr.
const STDERR_RATE: u64 = 300;
/// How many of a thousand items of a command print [`LARGE_OUTPUT_BYTES`].
const LARGE_OUTPUT_RATE: u64 = 50;
/// This many random bytes need an upload of their own.
const LARGE_OUTPUT_BYTES: usize = 40 << 10;

/// The runner in one container.
pub struct SimulatedRunner {
    container_id: String,
    pod_uid: String,
    plan: Plan,
    indexes: Vec<u32>,
    journals: Vec<File>,
    ledger: Ledger,
    /// The position of the next item that no slot has taken.
    next: Mutex<usize>,
}

/// One slot of a runner.
struct Slot<'a> {
    runner: &'a SimulatedRunner,
    journal: &'a File,
    /// In nanoseconds. Only the differences between these times affect the Job.
    time: u64,
    /// The current item.
    execution: Execution,
    checksum: Checksum,
}

impl SimulatedRunner {
    /// Opens the files that the agent has prepared. Returns `None` if there is no journal.
    pub fn open(spec: &ContainerSpec, ledger: &Ledger) -> Option<Self> {
        let files = &spec.host.as_ref()?.files;
        let locate = |wanted: &str| Some(&files.iter().find(|(name, _)| name == wanted)?.1);
        let variable = |wanted: &str| Some(&spec.env.iter().find(|(name, _)| name == wanted)?.1);
        let plan: Plan = match variable(PLAN_VARIABLE) {
            Some(json) => serde_json::from_str(json).ok()?,
            None => Plan::load(locate(PLAN_FILE)?).ok()?,
        };
        let mut indexes = Vec::from_iter(plan.items.iter().map(|item| item.index));
        if indexes.is_empty() {
            let index = variable("JOB_COMPLETION_INDEX").and_then(|text| text.parse().ok());
            indexes.push(index.unwrap_or(0));
        }
        let open = |slot| File::options().write(true).open(locate(&format_name(slot))?).ok();
        Some(SimulatedRunner {
            journals: (0..plan.slots.max(1)).map(open).collect::<Option<_>>()?,
            container_id: spec.id.clone(),
            pod_uid: spec.sandbox.clone(),
            plan,
            indexes,
            ledger: ledger.clone(),
            next: Mutex::new(1),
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
    ) -> io::Result<()> {
        let is_running = || runtime.running().contains(&self.container_id);
        if !is_running() {
            return Ok(());
        }
        let others = (1..self.journals.len()).map(|_| Random::new(random.next(), "slot", 0));
        let mut generators = Vec::from_iter(others);
        generators.insert(0, random);
        let mut slots = Vec::new();
        for (journal, random) in self.journals.iter().zip(generators) {
            let slot = Slot {
                runner: &self,
                journal,
                time: SimulatedClock::epoch().as_nanosecond() as u64,
                execution: Execution::default(),
                checksum: Checksum::default(),
            };
            let is_first = slots.is_empty();
            slots.push(slot.run(is_first, &runtime, &script, random).boxed());
        }
        let exits = try_join_all(slots).await?;
        if is_running() {
            let failure = exits.into_iter().flatten().next();
            runtime.finish(&self.container_id, failure.unwrap_or(ScriptedExit::Code(0)));
        }
        Ok(())
    }

    /// Takes `count` items, and returns the position of the first if there is one.
    fn take(&self, count: usize) -> Option<usize> {
        let mut next = self.next.lock();
        *next += count;
        Some(*next - count).filter(|position| *position < self.indexes.len())
    }
}

impl Slot<'_> {
    /// Returns the container's exit if an item has failed.
    async fn run(
        mut self,
        is_first: bool,
        runtime: &ScriptedRuntime,
        script: &ContainerScript,
        mut random: Random,
    ) -> io::Result<Option<ScriptedExit>> {
        let runner = self.runner;
        let is_running = || runtime.running().contains(&runner.container_id);
        self.journal.seek(SeekFrom::Start(FIRST_FRAME))?;
        let mut exit = None;
        let mut slice_left = runner.plan.time_slice.unwrap_or(Duration::MAX);
        let mut first = is_first.then_some(0);
        while let Some(position) = first.take().or_else(|| runner.take(1)) {
            self.start_item(position)?;
            let run_time = Duration::from_millis(random.pick(&script.run_times_ms));
            tokio::time::sleep(run_time.min(slice_left)).await;
            if run_time > slice_left && is_running() {
                if let Some(position) = runner.take(runner.indexes.len()) {
                    self.append(&Frame::Release { position: Some(position as u32) })?;
                }
                tokio::time::sleep(run_time.saturating_sub(slice_left)).await;
            }
            slice_left = slice_left.saturating_sub(run_time);
            self.time += run_time.as_nanos() as u64;
            if !is_running() {
                return Ok(None);
            }
            let has_failed = random.chance(script.failures_per_thousand);
            if has_failed && random.chance(OUT_OF_MEMORY_RATE) && runner.journals.len() == 1 {
                exit = Some(ScriptedExit::OutOfMemory);
                break;
            } else if has_failed {
                exit = Some(ScriptedExit::Code(1));
            }
            self.finish_item(has_failed.into())?;
            if slice_left.is_zero() {
                break;
            }
        }
        self.append(&Frame::End)?;
        Ok(exit)
    }

    fn start_item(&mut self, position: usize) -> io::Result<()> {
        let index = self.runner.indexes[position];
        self.execution =
            Execution { pod_uid: self.runner.pod_uid.clone(), index, ..Execution::default() };
        self.checksum = Checksum::default();
        self.append(&Frame::Start { time: self.time, position: Some(position as u32) })?;
        let name = format!("item {index} of Pod {}", self.runner.pod_uid);
        let mut random = Random::new(0, &name, 0);
        self.print(Stream::Stdout, format!("{name}\n").into_bytes())?;
        if random.chance(STDERR_RATE) {
            self.print(Stream::Stderr, format!("warning from {name}\n").into_bytes())?;
        }
        if self.runner.plan.awaits_records && random.chance(LARGE_OUTPUT_RATE) {
            let noise = (0..LARGE_OUTPUT_BYTES).map(|_| random.next() as u8).collect();
            self.print(Stream::Stdout, noise)?;
        }
        self.runner.ledger.record(&self.execution);
        Ok(())
    }

    fn finish_item(&mut self, code: u8) -> io::Result<()> {
        // No reader may add the missing newline.
        self.print(Stream::Stdout, format!("exit {code};").into_bytes())?;
        self.execution.has_succeeded = code == 0;
        self.runner.ledger.record(&self.execution);
        let exit = ItemExit { code, checksum: self.checksum, ..ItemExit::default() };
        self.append(&Frame::Exit { time: self.time, exit })
    }

    fn print(&mut self, stream: Stream, bytes: Vec<u8>) -> io::Result<()> {
        self.checksum.update(stream, &bytes);
        match stream {
            Stream::Stdout => self.execution.stdout.extend_from_slice(&bytes),
            Stream::Stderr => self.execution.stderr.extend_from_slice(&bytes),
        }
        self.append(&Frame::Output { time: self.time, stream, bytes })
    }

    fn append(&self, frame: &Frame) -> io::Result<()> {
        let mut journal = self.journal;
        journal.write_all(&frame.encode())
    }
}
