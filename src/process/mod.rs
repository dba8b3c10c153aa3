//! Process-wide setup and teardown: resource limits, logging, rootless mode and the async runtime.
//!
//! Order matters. Only a single-threaded process may fork shims or enter a user namespace, so
//! [`bootstrap`] and [`Process::enter_rootless`] run before the first thread starts.

pub(crate) mod browser;
pub(crate) mod caller;
pub(crate) mod closed_stdout;
#[cfg(feature = "crash-points")]
mod crash_points;
mod event_messages;
mod executor;
pub(crate) mod logging;
pub mod signals;

use std::{io::Write, path::PathBuf, process::ExitCode, sync::OnceLock, time::Duration};

use nix::sys::{
    prctl,
    resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit},
    signal::Signal::SIGXFSZ,
    stat::{Mode, umask},
};
use piecework_cli::output::style;
use piecework_client::untyped::format_error;
use piecework_manifests::error::{FAILED, INTERRUPTED};
use piecework_runtime::{
    Error,
    linux::rootless_session::{self, RootlessSession},
};
use piecework_telemetry::{LogQueue, format_error_chain};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::{
    cli::config::LogFormat,
    data_dir,
    doctor::{self, refusal::NoContainers},
};

/// How long the async runtime may take to pass on a signal that has already arrived.
const SIGNAL_DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long blocking tasks may delay the exit after the command has finished.
const BLOCKING_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The soft limit on open files is raised to this value, as in deploy/systemd.
pub(crate) const MAX_OPEN_FILES: u64 = 1 << 20;

/// The soft and the hard limit on open files, if [`bootstrap`] has replaced them.
static INHERITED_OPEN_FILES: OnceLock<(u64, u64)> = OnceLock::new();

/// Applies process-wide settings. Call it first in `main`.
///
/// The container runtime re-executes the current binary as a shim. In that case this function runs
/// the shim and returns the code that `main` must exit with. The item runner, the file
/// transfer on Kubernetes and the probe process of `doctor` start the same way.
#[must_use]
pub fn bootstrap() -> Option<ExitCode> {
    // mimalloc's `no_thp` feature has disabled transparent huge pages for the whole process. The
    // commands that the item runner starts would inherit that.
    let _ = prctl::set_thp_disable(false);
    let arguments: Vec<_> = std::env::args_os().collect();
    if let Some(code) = piecework_runtime::shim::dispatch(&arguments)
        .or_else(|| piecework_runner::dispatch(&arguments))
        .or_else(|| crate::transfer::dispatch(&arguments))
    {
        return Some(code.into());
    }
    raise_open_file_limit();
    if let Some(code) = doctor::probes::dispatch(&arguments) {
        return Some(code);
    }
    piecework_store::embedded::prevent_sparse_files();
    // Partly used huge pages inflate an idle server. The shim enables them again for containers.
    let _ = prctl::set_thp_disable(true);
    // `console` lets CLICOLOR_FORCE override NO_COLOR.
    if logging::is_color_disabled() {
        console::set_colors_enabled(false);
        console::set_colors_enabled_stderr(false);
    }
    None
}

/// Undoes [`bootstrap`], so that a user's command does not inherit its settings.
pub fn restore_inherited_settings() {
    if let Some(&(soft, hard)) = INHERITED_OPEN_FILES.get() {
        let _ = setrlimit(RLIMIT_NOFILE, soft, hard);
    }
    let _ = prctl::set_thp_disable(false);
}

/// Every connection and log needs a descriptor, and shells default to a soft limit of 1,024.
fn raise_open_file_limit() {
    if let Ok((soft, hard)) = getrlimit(RLIMIT_NOFILE)
        && soft < hard.min(MAX_OPEN_FILES)
    {
        let _ = INHERITED_OPEN_FILES.set((soft, hard));
        let _ = setrlimit(RLIMIT_NOFILE, hard.min(MAX_OPEN_FILES), hard);
    }
}

/// Sets the umask to 022, so that container users can read the files created for them. Private
/// files get explicit modes.
pub fn reset_umask() {
    umask(Mode::from_bits_truncate(0o022));
}

/// Process-wide state that is cleaned up after the command finishes.
pub struct Process {
    log: LogQueue,
    log_format: LogFormat,
    rootless: Option<RootlessSession>,
    /// The exit code after [`Self::report_error`].
    pub error_code: u8,
    /// Whether the command needs `--allow-host-processes` to start without containers.
    pub is_server: bool,
    /// Whether all tasks of the command share the main thread.
    pub is_single_threaded: bool,
}

impl Process {
    /// Starts logging to stderr. `verbosity` counts `-v` flags.
    ///
    /// # Panics
    /// Panics if a global `tracing` subscriber is already installed.
    pub fn new(verbosity: u8) -> Self {
        Self::with_logging(verbosity, "", LogFormat::Text, true)
    }

    /// Like [`Self::new`], with further `RUST_LOG` directives that apply unless `-v` is given.
    /// Only a service keeps a log. For other commands, events are messages like their own.
    pub(crate) fn with_logging(
        verbosity: u8,
        filter: &str,
        log_format: LogFormat,
        is_service: bool,
    ) -> Self {
        let log = LogQueue::default();
        logging::init(verbosity, filter, log_format, is_service, log.clone());
        Self {
            log,
            log_format,
            rootless: None,
            error_code: FAILED,
            is_server: false,
            is_single_threaded: false,
        }
    }

    /// Enters the user namespace of the data directory, unless the process runs as root.
    ///
    /// Stores the resolved path in `directory`, because inside the namespace the default would be
    /// root's.
    ///
    /// # Errors
    /// Fails if the data directory is unusable or the namespace cannot be created or joined.
    pub fn enter_rootless(&mut self, directory: &mut Option<PathBuf>) -> anyhow::Result<()> {
        if !data_dir::is_root() {
            let path = data_dir::prepare(directory.take())?;
            let local = data_dir::local::prepare(&path)?;
            let session = rootless_session::enter(&path, &local).map_err(|error| match error {
                Error::Unsupported(_) => NoContainers::from_missing_privileges(error).into(),
                _ => doctor::suggest(error),
            })?;
            self.rootless = Some(session);
            *directory = Some(path);
        }
        Ok(())
    }

    /// Moves log output to a background thread, so that a blocked stderr cannot stall a server.
    pub fn start_log_thread(&self) {
        self.log.start(std::io::stderr());
    }

    /// Prints `error` and its causes on one line, and returns the exit code for a failure.
    pub fn report_error(&mut self, error: &anyhow::Error) -> ExitCode {
        let mut message = format_error_chain(&**error);
        if self.is_server && error.is::<NoContainers>() {
            message.push_str("; to start without containers, add --allow-host-processes");
        }
        let line = match self.log_format {
            LogFormat::Text if console::colors_enabled_stderr() => {
                style::paint(&format_error(message)) + "\n"
            }
            LogFormat::Text => format_error(message) + "\n",
            LogFormat::Json => logging::format_json_line(tracing::Level::ERROR, &message),
        };
        let _ = self.log.write_all(line.as_bytes());
        self.error_code.into()
    }

    /// Runs `command` on a new tokio runtime, cleans up, and returns the exit code.
    pub fn run(mut self, command: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
        let code = match executor::build(self.is_single_threaded) {
            Ok(runtime) => {
                // With a handler, a write beyond `ulimit -f` fails instead of killing the process.
                // Unlike an ignored signal, a handler is not inherited by a user's command.
                let handler =
                    runtime.block_on(async { signal(SignalKind::from_raw(SIGXFSZ as i32)) });
                runtime.spawn(signals::handle_pauses());
                let code = runtime.block_on(command).unwrap_or_else(|mut error| {
                    if handler.is_ok_and(|signal| runtime.block_on(has_exceeded_file_size(signal)))
                    {
                        error = error.context("a file needs more room than `ulimit -f` allows");
                    }
                    self.report_error(&error)
                });
                // Work that is still blocked on a disk resumes at the next start.
                runtime.shutdown_timeout(BLOCKING_SHUTDOWN_TIMEOUT);
                code
            }
            Err(error) => self
                .report_error(&anyhow::Error::new(error).context("cannot start the async runtime")),
        };
        if let Some(rootless) = self.rootless
            && let Err(error) = rootless.close()
        {
            tracing::warn!(
                %error,
                "failed to release the rootless namespaces; they remain until the next start"
            );
        }
        self.log.finish();
        if code == INTERRUPTED.into() {
            signals::repeat_terminal_interrupt();
        }
        code
    }
}

/// Returns whether `handler`, which is for SIGXFSZ, has been called.
async fn has_exceeded_file_size(mut handler: Signal) -> bool {
    rustix::process::getrlimit(rustix::process::Resource::Fsize).current.is_some()
        && tokio::time::timeout(SIGNAL_DELIVERY_TIMEOUT, handler.recv()).await.is_ok()
}
