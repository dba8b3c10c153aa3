//! Chooses the sweep and the faults of a round.

use std::{fmt, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::AgentMode;

/// One round in this many has a silent proxy, which costs its readers a minute or more.
const SILENT_PROXY_PERIOD: u32 = 20;

/// The command that starts the sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    /// `run` with a temporary server.
    Run,
    Attach,
    Submit,
}

/// How the items are run and printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Default,
    BatchOff,
    KeepOrder,
    LineBuffer,
    /// One item, whose output is live.
    Single,
}

/// How the sweep relates to `--history-max-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Ample,
    /// The sweep is larger, so only a client that follows it gets all of it.
    Overflow,
    /// The sweep fits, but not together with a Job that is submitted while `results` reads it.
    Rival,
}

/// The machine of the server or of the agent. Both are the same unless the agent is separate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    Agent,
}

/// Who is cut off from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    Agent,
    Client,
}

/// What a partition does to connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    Drop,
    Reset,
    /// Resets only an end that sends, so an idle one needs a timeout to notice.
    HalfOpen,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Kill(Role),
    KillClient,
    Partition {
        peer: Peer,
        cut: Cut,
    },
    /// The clients' open connections discard all data for good, but stay open. New ones work.
    SilentProxy,
    /// Deletes the Node during a partition. Its Pods are deleted by force, or else left to the
    /// garbage collector, which takes about a minute.
    DeleteNode {
        force: bool,
    },
    FillDisk {
        role: Role,
        free_kib: u64,
    },
    PowerLoss(Role),
}

/// A fault and its timing.
#[derive(Debug)]
pub struct Step {
    pub fault: Fault,
    /// The number of items that must have started.
    pub after_items: u32,
    pub duration: Duration,
    /// Whether the driver first reads the history, during which the sweep moves on.
    pub observes_history: bool,
}

#[derive(Debug)]
pub struct Plan {
    pub entry: Entry,
    pub agent: AgentMode,
    pub mode: Mode,
    pub retention: Retention,
    pub items: u32,
    pub parallelism: u32,
    /// The lines that each item prints, of about 1 kB each.
    pub lines: usize,
    /// How long each item sleeps in the middle of its output.
    pub pause: Duration,
    pub collects: bool,
    pub has_slow_reader: bool,
    /// Whether `logs -f` reads the sweep too, as a second client.
    pub follows_logs: bool,
    /// Whether clients connect through a proxy, whose silence is then the first fault.
    pub has_proxy: bool,
    pub steps: Vec<Step>,
    /// Whether the server loses power as soon as the sweep is reported as complete.
    pub ends_with_power_loss: bool,
}

impl Plan {
    pub fn generate(seed: u64, round: u32) -> Self {
        let random = &mut StdRng::seed_from_u64(seed.rotate_left(32) ^ u64::from(round));
        // The round's number decides this, so that tests can avoid the slow rounds.
        let has_proxy = round.is_multiple_of(SILENT_PROXY_PERIOD);
        let entry = if has_proxy {
            choose(random, &[Entry::Attach, Entry::Attach, Entry::Submit])
        } else {
            choose(random, &[Entry::Run, Entry::Attach, Entry::Attach, Entry::Submit])
        };
        let is_separate = entry != Entry::Run && random.random_bool(0.6);
        let mut modes = vec![Mode::Default, Mode::Default, Mode::BatchOff, Mode::Single];
        if entry != Entry::Submit {
            modes.extend([Mode::KeepOrder, Mode::LineBuffer]);
        }
        let mode = choose(random, &modes);
        let retention = match entry {
            _ if mode == Mode::Single || random.random_bool(0.85) => Retention::Ample,
            Entry::Submit => Retention::Rival,
            Entry::Run | Entry::Attach => Retention::Overflow,
        };
        let collects = random.random_bool(0.2);
        let has_batches = !matches!(mode, Mode::BatchOff | Mode::Single);
        let (items, lines) = match mode {
            _ if retention != Retention::Ample && has_batches => (32, 200),
            _ if retention != Retention::Ample => (13, 500),
            Mode::Single => (1, choose(random, &[2, 100, 3000])),
            _ if has_batches => (random.random_range(14..28), choose(random, &[1, 2, 20, 100])),
            _ => (random.random_range(3..7), choose(random, &[1, 2, 20, 400])),
        };
        let mut plan = Self {
            entry,
            agent: if is_separate { AgentMode::Separate } else { AgentMode::InServer },
            mode,
            retention,
            items,
            parallelism: random.random_range(2..4),
            lines,
            pause: Duration::from_millis(choose(random, &[0, 50, 200])),
            collects,
            has_slow_reader: random.random_bool(if retention == Retention::Ample {
                0.2
            } else {
                0.8
            }),
            follows_logs: has_proxy || (entry != Entry::Run && round.is_multiple_of(2)),
            has_proxy,
            steps: Vec::new(),
            ends_with_power_loss: random.random_bool(0.25),
        };
        plan.add_steps(random);
        plan
    }

    fn add_steps(&mut self, random: &mut StdRng) {
        let min_steps = u32::from(self.retention == Retention::Ample || self.has_proxy);
        let mut after_items = 1;
        for _ in 0..random.random_range(min_steps..min_steps + 3) {
            let fault = self.choose_fault(random);
            after_items =
                random.random_range(after_items..=(after_items + self.items / 2).min(self.items));
            let millis =
                if random.random_bool(0.1) { 12_000 } else { random.random_range(0..3000) };
            self.steps.push(Step {
                fault,
                after_items,
                duration: Duration::from_millis(millis),
                observes_history: random.random_bool(0.4),
            });
            if self.entry == Entry::Run && self.kills_client() {
                break;
            }
        }
    }

    fn choose_fault(&self, random: &mut StdRng) -> Fault {
        let role = match self.agent {
            AgentMode::InServer => Role::Server,
            AgentMode::Separate => choose(random, &[Role::Server, Role::Agent]),
        };
        // Only the first fault can be one that takes minutes, so that the round ends in time.
        let is_first = self.steps.is_empty();
        if is_first && self.has_proxy {
            return Fault::SilentProxy;
        }
        let cut = match random.random::<f64>() {
            ..0.1 if is_first => Cut::HalfOpen,
            ..0.7 => Cut::Reset,
            _ => Cut::Drop,
        };
        let free_kib = choose(random, &[0, 0, 300, 4000]);
        let mut faults = vec![Fault::FillDisk { role, free_kib }, Fault::PowerLoss(role)];
        if self.entry != Entry::Run {
            faults.push(Fault::Kill(role));
        }
        if self.entry != Entry::Submit && !self.kills_client() {
            faults.push(Fault::KillClient);
        }
        if self.follows_logs || (self.entry == Entry::Attach && !self.kills_client()) {
            faults.push(Fault::Partition { peer: Peer::Client, cut });
        }
        if self.agent == AgentMode::Separate {
            faults.push(Fault::Partition { peer: Peer::Agent, cut });
            faults.push(Fault::DeleteNode { force: !is_first || random.random_bool(0.7) });
        }
        if self.retention == Retention::Overflow {
            faults.retain(|fault| !self.is_fatal_to_client(*fault));
        }
        choose(random, &faults)
    }

    fn is_fatal_to_client(&self, fault: Fault) -> bool {
        fault == Fault::KillClient
            || (self.entry == Entry::Run && matches!(fault, Fault::PowerLoss(_)))
    }

    pub fn kills_client(&self) -> bool {
        self.steps.iter().any(|step| self.is_fatal_to_client(step.fault))
    }

    /// Returns the server's size limit. A sweep under such a limit compresses to about 5 MB.
    pub fn history_flag(&self) -> Option<&'static str> {
        match self.retention {
            Retention::Ample => None,
            Retention::Overflow => Some("--history-max-size=3Mi"),
            Retention::Rival => Some("--history-max-size=8Mi"),
        }
    }

    pub fn name_faults(&self) -> Vec<&'static str> {
        let mut names = Vec::from_iter(self.steps.iter().map(|step| match step.fault {
            Fault::Kill(_) | Fault::KillClient => "kills",
            Fault::Partition { .. } => "partitions",
            Fault::SilentProxy => "silent proxies",
            Fault::DeleteNode { .. } => "deleted Nodes",
            Fault::FillDisk { .. } => "full disks",
            Fault::PowerLoss(_) => "power losses",
        }));
        names.extend(self.ends_with_power_loss.then_some("power losses"));
        names.extend(self.has_slow_reader.then_some("slow readers"));
        names.extend(self.follows_logs.then_some("followed logs"));
        names.extend(self.history_flag().map(|_| "small histories"));
        names
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { entry, mode, items, lines, .. } = self;
        let mut parts = vec![format!("{entry:?} {mode:?}, {items} x {lines} kB")];
        parts.extend((self.agent == AgentMode::Separate).then(|| "separate agent".into()));
        parts.extend(self.collects.then(|| "--collect".into()));
        parts.extend(self.history_flag().map(String::from));
        parts.extend(self.has_slow_reader.then(|| "slow reader".into()));
        parts.extend(self.follows_logs.then(|| "logs -f".into()));
        parts.extend(self.steps.iter().map(|step| format!("{:?}", step.fault)));
        parts.extend(self.ends_with_power_loss.then(|| "final power loss".into()));
        formatter.write_str(&parts.join(", "))
    }
}

fn choose<T: Copy>(random: &mut StdRng, values: &[T]) -> T {
    values[random.random_range(0..values.len())]
}
