//! Installs the `tracing` subscriber, and formats the messages that bypass it.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    env,
    io::Write,
};

use piecework_client::clock::{Clock, SystemClock};
use piecework_telemetry::LogQueue;
use tracing::{Level, Subscriber};
use tracing_subscriber::{EnvFilter, layer::SubscriberExt, util::SubscriberInitExt};

use super::event_messages::EventMessages;
use crate::cli::config::LogFormat;

/// Sends log events to `log`. `RUST_LOG` overrides `verbosity`, the number of `-v` flags.
pub(super) fn init(
    verbosity: u8,
    quiet_filter: &str,
    format: LogFormat,
    is_service: bool,
    log: LogQueue,
) {
    let default = match verbosity {
        // kube logs each failed request, which the commands already report.
        0 => format!("warn,piecework=info,kube_client=off,{quiet_filter}"),
        1 => "info".into(),
        _ => "debug".into(),
    };
    let filter = EnvFilter::try_from_default_env();
    if !is_service && verbosity == 0 && format == LogFormat::Text && filter.is_err() {
        return install(
            tracing_subscriber::registry().with(EnvFilter::new(default)).with(EventMessages),
        );
    }
    if format == LogFormat::Json {
        log.set_notice_format(|message| format_json_line(Level::WARN, message));
        report_panics_as_json();
    }
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new(default)))
        .with_writer(move || log.clone())
        // Reporting a failed write on the same broken stderr would panic.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => {
            install(builder.with_ansi(console::colors_enabled_stderr()).with_target(false).finish())
        }
        LogFormat::Json => {
            install(builder.json().flatten_event(true).with_current_span(false).finish());
        }
    }
}

/// Returns a line of the JSON log, for a message that `RUST_LOG` must not filter.
pub(crate) fn format_json_line(level: Level, message: &str) -> String {
    let line = serde_json::json!({
        "timestamp": format!("{:.6}", SystemClock.now()),
        "level": level.as_str(),
        "message": message,
        "target": "piecework",
    });
    format!("{line}\n")
}

pub(super) fn is_color_disabled() -> bool {
    env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

fn install(subscriber: impl Subscriber + Send + Sync) {
    #[cfg(feature = "crash-points")]
    if let Some(point) = super::crash_points::CrashPoint::from_environment() {
        return subscriber.with(point).init();
    }
    subscriber.init();
}

/// Bypasses the log queue, which a panic on the main thread would not flush.
fn report_panics_as_json() {
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        let message = match backtrace.status() {
            BacktraceStatus::Captured => format!("{panic}\n{backtrace}"),
            _ => panic.to_string(),
        };
        let _ = std::io::stderr().write_all(format_json_line(Level::ERROR, &message).as_bytes());
    }));
}
