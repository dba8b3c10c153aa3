//! Installs the `tracing` subscriber.

use std::io::IsTerminal;

use piecework_telemetry::LogQueue;
use tracing_subscriber::{EnvFilter, util::SubscriberInitExt};

/// Sends log events to `log`. `RUST_LOG` overrides `verbosity`, the number of `-v` flags.
pub(super) fn init(verbosity: u8, quiet_filter: &str, log: LogQueue) {
    let default = match verbosity {
        // kube logs each failed request, which the commands already report.
        0 => format!("warn,piecework=info,kube_client=off,{quiet_filter}"),
        1 => "info".into(),
        _ => "debug".into(),
    };
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(
            EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default)),
        )
        .with_writer(move || log.clone())
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false)
        // Reporting a failed write on the same broken stderr would panic.
        .log_internal_errors(false)
        .finish();
    #[cfg(feature = "crash-points")]
    if let Some(point) = super::crash_points::CrashPoint::from_environment() {
        use tracing_subscriber::layer::SubscriberExt;
        return subscriber.with(point).init();
    }
    subscriber.init();
}
