//! Keeps a certificate good: gets the first one if there is none, and the next before it ends.
//!
//! In: the membership, which certificate. Out: requests in time; the newest certificate in use and on disk. Never: gives up; a request
//! while the last one waits for approval.

use std::{convert::Infallible, time::Duration};

use piecework_client::backoff::{Backoff, RetryLimits};

use crate::csr::{self, Purpose, Wanted};
use crate::identity::{Current, Identity};
use crate::{Error, Membership, connection, limits};

/// Ends only when dropped.
pub(crate) async fn keep(membership: &Membership, purpose: Purpose, current: &Current) -> Infallible {
    let mut backoff = Backoff::new(RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP });
    // What is thought of the serving certificate depends on it.
    let mut own = membership.own.subscribe();
    loop {
        if let Some(identity) = current.get()
            && !is_early(membership, purpose, &identity).await
        {
            let due = identity.renew_at(limits::RENEWAL_PERCENT);
            let left = Duration::try_from(due.duration_since(membership.clock.now())).unwrap_or(Duration::ZERO);
            if !left.is_zero() {
                let _ = tokio::time::timeout(left.min(limits::LOOK_AGAIN), own.changed()).await;
                continue;
            }
        }
        match obtain(membership, purpose).await.and_then(|issued| membership.files.write_certificate(purpose, &issued).map(|()| issued)) {
            Ok(issued) => {
                backoff.reset();
                current.set(issued);
                // A clock that is ahead takes the new one for an old one, too.
                tokio::time::sleep(limits::LOOK_AGAIN).await;
            }
            Err(error) => {
                tracing::warn!(%error, "no new {} certificate; trying again", purpose.name());
                tokio::time::sleep(backoff.fail()).await;
            }
        }
    }
}

/// Whether it was issued by a clock that was ahead. If it is this machine's clock that is behind, the server takes the node's certificate,
/// and that one has not begun either.
async fn is_early(membership: &Membership, purpose: Purpose, identity: &Identity) -> bool {
    let now = membership.clock.now();
    !identity.has_begun(now)
        && match purpose {
            Purpose::Client => membership.client.apiserver_version().await.is_err(),
            Purpose::Serving => membership.own.get().is_some_and(|own| own.has_begun(now)),
        }
}

/// With the node's own certificate. Where that is refused and its time is over or has not come, with the token.
async fn obtain(membership: &Membership, purpose: Purpose) -> Result<Identity, Error> {
    let wanted = Wanted { purpose, node_name: &membership.node_name, address: membership.address };
    let obtained = csr::obtain(&membership.client, &wanted).await;
    let now = membership.clock.now();
    let is_good = membership.own.get().is_some_and(|own| own.has_begun(now) && !own.expired(now));
    match (obtained, &membership.token) {
        (obtained, _) if obtained.is_ok() || is_good || purpose != Purpose::Client => obtained,
        (_, Some(token)) => csr::obtain(&connection::with_token(&membership.server, &membership.ca_pem, token)?, &wanted).await,
        (obtained, None) => obtained.map_err(|error| {
            Error::Given(format!("{error}; by this machine's clock its certificate is no good: start again with a token (--token-file)"))
        }),
    }
}
