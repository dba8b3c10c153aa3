//! Whether this node's runtime can take Pods.
//!
//! In: what the runtime says, or that it says nothing. Out: why the node is not ready, while that is so. Never: not ready for as short a
//! time as a runtime takes to restart: Pods would leave the node for it.

use std::convert::Infallible;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{RUNTIME_ANSWER_TIMEOUT, RUNTIME_CHECK_PERIOD, RUNTIME_DOWN_AFTER};

/// `ask`: `Runtime::obstacle`.
pub async fn watch<F: Future<Output = Option<String>>>(ask: impl Fn() -> F, told: watch::Sender<Option<String>>) -> Infallible {
    let mut failing_since: Option<Instant> = None;
    loop {
        sleep(RUNTIME_CHECK_PERIOD).await;
        let obstacle =
            timeout(RUNTIME_ANSWER_TIMEOUT, ask()).await.unwrap_or_else(|_| Some("the container runtime does not answer".into()));
        failing_since = obstacle.as_ref().map(|_| failing_since.unwrap_or_else(Instant::now));
        let lasting = obstacle.filter(|_| failing_since.is_some_and(|since| since.elapsed() >= RUNTIME_DOWN_AFTER));
        if let (None, Some(why)) = (told.send_replace(lasting.clone()), lasting) {
            tracing::warn!("this node is not ready: {why}");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_what_lasts_is_told() {
        let (told, mut shown) = watch::channel(None);
        let begun = Instant::now();
        let ask = || async move {
            match begun.elapsed().as_secs() {
                5..35 => Some("restarts".to_owned()),
                101..200 => std::future::pending().await,
                _ => None,
            }
        };
        let checks = async {
            let why = shown.wait_for(Option::is_some).await.unwrap().clone();
            assert_eq!((why.as_deref(), begun.elapsed().as_secs()), (Some("the container runtime does not answer"), 145));
            shown.wait_for(Option::is_none).await.unwrap();
        };
        tokio::select! { biased; () = checks => {}, never = watch(ask, told) => match never {} }
    }
}
