//! Scripts that describe when and how a fake container exits. They produce only exits that the real
//! runtime could report.

use std::time::Duration;

use jiff::Timestamp;
use piecework_runtime::{Exit, NodeFault};

/// How a scripted container exits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptedExit {
    /// Exit code, 0-255.
    Code(i32),
    /// Exit code and termination message.
    Message(i32, String),
    /// Killed by this signal.
    Signal(i32),
    /// Killed by the OOM killer.
    OutOfMemory,
    /// The process never ran; only meaningful at time zero.
    StartError(String),
    /// The exit status was not recorded.
    Lost,
    /// A command could not write its output to the full disk.
    OutputLost,
}

impl ScriptedExit {
    pub(super) fn to_exit(&self, started_at: Option<Timestamp>, finished_at: Timestamp) -> Exit {
        let mut exit = Exit {
            exit_code: 0,
            signal: None,
            oom_killed: false,
            start_error: None,
            lost: false,
            fault: None,
            started_at,
            finished_at,
            termination_message: String::new(),
            usage: Default::default(),
        };
        match self {
            ScriptedExit::Code(code) => exit.exit_code = *code,
            ScriptedExit::Message(code, message) => {
                exit.exit_code = *code;
                exit.termination_message = message.clone();
            }
            ScriptedExit::Signal(signal) => {
                exit.exit_code = 128 + signal;
                exit.signal = Some(*signal);
            }
            ScriptedExit::OutOfMemory => {
                exit.exit_code = 128 + libc::SIGKILL;
                exit.signal = Some(libc::SIGKILL);
                exit.oom_killed = true;
            }
            ScriptedExit::OutputLost => {
                exit.exit_code = 1;
                exit.fault = Some(NodeFault::OutputLost);
            }
            ScriptedExit::StartError(text) => return Exit::start_error(text.clone(), finished_at),
            ScriptedExit::Lost => return Exit::lost(started_at, finished_at),
        }
        exit
    }
}

/// A script for containers.
#[derive(Debug, Clone)]
pub struct Behaviour {
    /// The run time and outcome. With `None`, it runs until the test or a signal stops it.
    pub(super) end: Option<(Duration, ScriptedExit)>,
    /// The delay and outcome after SIGTERM. With `None`, the signal is ignored.
    pub(super) on_term: Option<(Duration, ScriptedExit)>,
    /// The delay between SIGKILL and the exit.
    kill_delay: Duration,
}

impl Default for Behaviour {
    /// Exits immediately with code 0.
    fn default() -> Self {
        Behaviour::exit_after(Duration::ZERO, ScriptedExit::Code(0))
    }
}

impl Behaviour {
    /// Exits with `outcome` after the given time, or immediately on SIGTERM.
    pub fn exit_after(after: Duration, outcome: ScriptedExit) -> Self {
        Behaviour { end: Some((after, outcome)), ..Behaviour::run_forever() }
    }

    /// Runs until the test or a signal stops it.
    pub fn run_forever() -> Self {
        Behaviour {
            end: None,
            kill_delay: Duration::ZERO,
            on_term: Some((Duration::ZERO, ScriptedExit::Signal(libc::SIGTERM))),
        }
    }

    /// Sets the delay and outcome after SIGTERM.
    pub fn on_term(mut self, after: Duration, outcome: ScriptedExit) -> Self {
        self.on_term = Some((after, outcome));
        self
    }

    /// Ignores SIGTERM.
    pub fn ignores_term(mut self) -> Self {
        self.on_term = None;
        self
    }

    /// Delays the exit after SIGKILL, like a process in uninterruptible sleep.
    pub fn with_kill_delay(mut self, delay: Duration) -> Self {
        self.kill_delay = delay;
        self
    }

    pub(super) fn react_to_signal(&self, signal: i32) -> Option<(Duration, ScriptedExit)> {
        match signal {
            libc::SIGKILL => Some((self.kill_delay, ScriptedExit::Signal(libc::SIGKILL))),
            libc::SIGTERM => self.on_term.clone(),
            _ => None,
        }
    }
}
