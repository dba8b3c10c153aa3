//! Monitors the readiness of the container runtime and the machine.
//!
//! Only runtime failures that last `RUNTIME_DOWN_AFTER` make the node NotReady, so that a restart
//! does not cause evictions.

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::limits::{RUNTIME_CHECK_PERIOD, RUNTIME_DOWN_AFTER, RUNTIME_RESPONSE_TIMEOUT};

/// Polls `check`, which returns the reason that Pods cannot run, and publishes persistent failures
/// to `not_ready`. A result of `find_fault` is published at once.
pub async fn watch<F: Future<Output = Option<String>>, G: Future<Output = Option<String>>>(
    check: impl Fn() -> F,
    find_fault: impl Fn() -> G,
    not_ready: watch::Sender<Option<String>>,
) -> ! {
    let mut failing_since: Option<Instant> = None;
    loop {
        sleep(RUNTIME_CHECK_PERIOD).await;
        let failure = timeout(RUNTIME_RESPONSE_TIMEOUT, check())
            .await
            .unwrap_or_else(|_| Some("the container runtime is not responding".into()));
        failing_since = failure.as_ref().map(|_| failing_since.unwrap_or_else(Instant::now));
        let persistent = failure
            .filter(|_| failing_since.is_some_and(|since| since.elapsed() >= RUNTIME_DOWN_AFTER));
        // A slow disk is no fault.
        let fault = timeout(RUNTIME_RESPONSE_TIMEOUT, find_fault()).await.unwrap_or_default();
        let persistent = persistent.or(fault);
        if let (None, Some(reason)) = (not_ready.send_replace(persistent.clone()), persistent) {
            tracing::warn!("this node is not ready: {reason}");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_disk_leaves_the_node_ready() {
        let (not_ready, mut reason) = watch::channel(Some("starting".to_owned()));
        tokio::select! {
            biased;
            result = reason.wait_for(Option::is_none) => assert!(result.is_ok()),
            never = watch(|| async { None }, std::future::pending, not_ready) => never
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_only_persistent_failures() {
        let (not_ready, mut receiver) = watch::channel(None);
        let start = Instant::now();
        let check = || async move {
            match start.elapsed().as_secs() {
                5..35 => Some("restarts".to_owned()),
                101..200 => std::future::pending().await,
                _ => None,
            }
        };
        let checks = async {
            let reason = receiver.wait_for(Option::is_some).await.unwrap().clone();
            assert_eq!(
                (reason.as_deref(), start.elapsed().as_secs()),
                (Some("the container runtime is not responding"), 145)
            );
            receiver.wait_for(Option::is_none).await.unwrap();
        };
        tokio::select! {
            biased;
            () = checks => {},
            never = watch(check, || async { None }, not_ready) => never
        }
    }
}
