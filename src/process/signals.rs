//! Exposes termination signals as a shutdown flag or a stream.
//!
//! The flag stays set once it is set. SIGHUP remains ignored under `nohup`.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    task::Poll,
    time::Duration,
};

use futures::{FutureExt, Stream, StreamExt, stream};
use nix::{
    sys::signal::{Signal, raise},
    unistd::{getpid, getsid},
};
use piecework_runtime::{
    Runtime,
    host::{process::raise_unhandled, process_tree::ProcessStat},
};
use procfs::{FromRead, process::Stat};
use rustix::{process::getpgrp, termios::tcgetpgrp};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

/// Signals this soon after the first are duplicates: a terminal and a wrapper script may both send
/// one.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// How long Ctrl-Z waits for this process to release the locks that it shares with others.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);

static HAS_RECEIVED_SIGINT: AtomicBool = AtomicBool::new(false);
/// Set once [`forward_to_containers`] handles Ctrl-Z.
static FORWARDS_PAUSE: AtomicBool = AtomicBool::new(false);

/// Returns a stream of SIGINT, SIGTERM and SIGHUP.
///
/// SIGHUP counts only as the first signal. The kernel and the shell both send it when a terminal
/// closes, and the duplicate must not force an exit.
pub fn listen_for_interrupts() -> std::io::Result<impl Stream<Item = Signal>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup =
        if is_ignored(Signal::SIGHUP) { None } else { Some(signal(SignalKind::hangup())?) };
    Ok(stream::poll_fn(move |context| {
        let hung_up = hangup.as_mut().is_some_and(|hangup| hangup.poll_recv(context).is_ready());
        let received = [
            (Signal::SIGINT, interrupt.poll_recv(context).is_ready()),
            (Signal::SIGTERM, terminate.poll_recv(context).is_ready()),
            (Signal::SIGHUP, hung_up),
        ];
        let Some((signal, _)) = received.into_iter().find(|(_, is_ready)| *is_ready) else {
            return Poll::Pending;
        };
        HAS_RECEIVED_SIGINT.fetch_or(signal == Signal::SIGINT, Ordering::Relaxed);
        // The handler stays installed, so a later SIGHUP does not kill the process.
        hangup = None;
        Poll::Ready(Some(signal))
    }))
}

/// Dies of SIGINT after a Ctrl-C in a shell, which otherwise goes on with its loop or script.
pub fn repeat_terminal_interrupt() {
    let is_foreground =
        std::fs::File::open("/dev/tty").is_ok_and(|tty| tcgetpgrp(tty) == Ok(getpgrp()));
    if HAS_RECEIVED_SIGINT.load(Ordering::Relaxed) && is_foreground && getsid(None) != Ok(getpid())
    {
        raise_unhandled(Signal::SIGINT);
    }
}

/// Makes Ctrl-Z wait until this process holds no lock that other work needs.
pub(super) async fn handle_pauses() -> std::io::Result<()> {
    // The kernel discards Ctrl-Z for the group of a session's leader, which no shell would continue.
    if is_ignored(Signal::SIGTSTP) || getsid(None) == Ok(nix::unistd::getpgrp()) {
        return Ok(());
    }
    let mut requests = signal(SignalKind::from_raw(Signal::SIGTSTP as i32))?;
    while requests.recv().await.is_some() {
        if !FORWARDS_PAUSE.load(Ordering::Relaxed) {
            pause().await?;
        }
    }
    Ok(())
}

/// Stops this process, and returns when it is continued.
async fn pause() -> std::io::Result<()> {
    let stop = || piecework_fs::pause::when_unguarded(PAUSE_TIMEOUT, || raise(Signal::SIGSTOP));
    Ok(tokio::task::spawn_blocking(stop).await??)
}

/// Passes Ctrl-Z, SIGUSR1 and SIGUSR2 on to all containers of a temporary server.
pub async fn forward_to_containers(runtime: &dyn Runtime) -> std::io::Result<()> {
    let mut streams = Vec::new();
    for kind in [Signal::SIGTSTP, Signal::SIGUSR1, Signal::SIGUSR2]
        .into_iter()
        .filter(|kind| !is_ignored(*kind))
    {
        let mut receiver = signal(SignalKind::from_raw(kind as i32))?;
        streams
            .push(stream::poll_fn(move |context| receiver.poll_recv(context).map(|_| Some(kind))));
    }
    FORWARDS_PAUSE.store(true, Ordering::Relaxed);
    let send = async |kind: Signal| {
        for sandbox in runtime.list().await.unwrap_or_default() {
            for id in sandbox.containers.keys() {
                let _ = runtime.signal_container(id, kind as i32).await;
            }
        }
    };
    let mut received = stream::select_all(streams);
    while let Some(kind) = received.next().await {
        send(kind).await;
        if kind == Signal::SIGTSTP {
            pause().await?;
            send(Signal::SIGCONT).await;
        }
    }
    Ok(())
}

/// Returns whether this process ignores `signal`, as it does SIGHUP under `nohup`.
pub fn is_ignored(signal: Signal) -> bool {
    Stat::from_file("/proc/self/stat")
        .is_ok_and(|stat| ProcessStat::from(stat).ignores(signal as i32))
}

/// Returns a flag that is set by the first SIGINT or SIGTERM.
///
/// A second signal exits immediately, without waiting for a hung disk or server. That is safe
/// because the process tolerates being killed at any time.
pub fn listen_for_shutdown() -> std::io::Result<watch::Receiver<bool>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let signals = stream::poll_fn(move |context| {
        let received =
            interrupt.poll_recv(context).is_ready() | terminate.poll_recv(context).is_ready();
        if received { Poll::Ready(Some(())) } else { Poll::Pending }
    });
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(handle_signals(signals, sender, || std::process::exit(1)));
    Ok(receiver)
}

/// Sets `flag` on the first signal and calls `force_exit` on the second. Keeps the sender alive, so
/// that receivers see `true` and not a closed channel.
async fn handle_signals(
    signals: impl Stream<Item = ()>,
    flag: watch::Sender<bool>,
    force_exit: impl FnOnce(),
) {
    let mut signals = pin!(signals);
    signals.next().await;
    let _ = flag.send(true);
    tokio::time::sleep(DEBOUNCE).await;
    while signals.next().now_or_never().flatten().is_some() {}
    signals.next().await;
    force_exit();
}

/// Resolves when the flag is true.
pub async fn wait_for_shutdown(flag: &mut watch::Receiver<bool>) {
    if flag.wait_for(|is_set| *is_set).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, sleep_until, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn second_signal_forces_exit_after_debounce() {
        let cases: [(&[u64], (bool, bool)); 4] = [
            (&[], (false, false)),
            (&[0], (true, false)),
            (&[0, 10, 20], (true, false)),
            (&[0, 10, 5000], (true, true)),
        ];
        for (milliseconds, expected) in cases {
            let (flag, is_set) = watch::channel(false);
            let exited = Cell::new(false);
            let start = Instant::now();
            let signals = stream::iter(milliseconds)
                .then(|offset| sleep_until(start + Duration::from_millis(*offset)))
                .chain(stream::pending());
            let _ = timeout(
                Duration::from_secs(60),
                handle_signals(signals, flag, || exited.set(true)),
            )
            .await;
            assert_eq!(
                (*is_set.borrow(), exited.get()),
                expected,
                "signals after {milliseconds:?} ms"
            );
        }
    }

    #[test]
    fn detects_ignored_signals() {
        // Rust programs ignore SIGPIPE.
        assert_eq!([Signal::SIGPIPE, Signal::SIGKILL].map(is_ignored), [true, false]);
    }
}
