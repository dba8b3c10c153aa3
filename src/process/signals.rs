//! Termination signals as a shutdown flag that every part of the process can watch.
//!
//! In: SIGINT and SIGTERM, for the stream also SIGHUP. Out: the flag, or a stream of these signals. Never: a raised flag that goes down
//! again; an end by a SIGHUP that `nohup` keeps away; a process that only SIGKILL can end.

use std::{pin::pin, task::Poll, time::Duration};

use futures::{FutureExt, Stream, StreamExt, stream};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

/// Signals so soon after the first one are the same wish: a terminal and a wrapper script may both send one.
const ONE_WISH: Duration = Duration::from_secs(1);

/// Every SIGINT and SIGTERM; a SIGHUP only before all others. The kernel and the shell both tell of a closed terminal, and nobody is there
/// any more who could mean the second one as "at once".
pub fn interrupts() -> std::io::Result<impl Stream<Item = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut hangup = if ignores_hangup(&status) { None } else { Some(signal(SignalKind::hangup())?) };
    Ok(stream::poll_fn(move |context| {
        let hung_up = hangup.as_mut().is_some_and(|hangup| hangup.poll_recv(context).is_ready());
        let came = interrupt.poll_recv(context).is_ready() | terminate.poll_recv(context).is_ready() | hung_up;
        if !came {
            return Poll::Pending;
        }
        // Its handler stays, so a later one does not end the process either.
        hangup = None;
        Poll::Ready(Some(()))
    }))
}

/// Whether a process with this `/proc/PID/status` ignores SIGHUP, as below `nohup`. Bit n - 1 of the mask stands for signal n.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

/// The flag becomes true at the first SIGINT or SIGTERM. A later one ends the process at once: it may be killed at any moment, and
/// whoever asks twice does not want to wait for a disk or a server that does not answer.
pub fn shutdown() -> std::io::Result<watch::Receiver<bool>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let signals = stream::poll_fn(move |context| {
        let came = interrupt.poll_recv(context).is_ready() | terminate.poll_recv(context).is_ready();
        if came { Poll::Ready(Some(())) } else { Poll::Pending }
    });
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(follow(signals, sender, || std::process::exit(1)));
    Ok(receiver)
}

/// `at_once` is called at the second wish. Until then the flag's sender lives, so that receivers see `true` rather than a closed channel.
async fn follow(signals: impl Stream<Item = ()>, flag: watch::Sender<bool>, at_once: impl FnOnce()) {
    let mut signals = pin!(signals);
    signals.next().await;
    let _ = flag.send(true);
    tokio::time::sleep(ONE_WISH).await;
    while signals.next().now_or_never().flatten().is_some() {}
    signals.next().await;
    at_once();
}

/// Resolves when the flag is true.
pub async fn raised(flag: &mut watch::Receiver<bool>) {
    if flag.wait_for(|raised| *raised).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, sleep_until, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_first_signal_asks_and_a_later_one_does_not_wait() {
        let cases: [(&[u64], (bool, bool)); 4] =
            [(&[], (false, false)), (&[0], (true, false)), (&[0, 10, 20], (true, false)), (&[0, 10, 5000], (true, true))];
        for (milliseconds, expected) in cases {
            let (flag, raised) = watch::channel(false);
            let ended = Cell::new(false);
            let begun = Instant::now();
            let signals = stream::iter(milliseconds).then(|at| sleep_until(begun + Duration::from_millis(*at))).chain(stream::pending());
            let _ = timeout(Duration::from_secs(60), follow(signals, flag, || ended.set(true))).await;
            assert_eq!((*raised.borrow(), ended.get()), expected, "signals after {milliseconds:?} ms");
        }
    }

    #[test]
    fn an_ignored_hangup_is_seen() {
        for (status, expected) in [
            ("Name:\tpiecework\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n", true),
            ("SigBlk:\t0000000000000001\nSigIgn:\t0000000000001000\nSigCgt:\t0000000000000001\n", false),
            ("", false),
        ] {
            assert_eq!(ignores_hangup(status), expected, "{status}");
        }
    }
}
