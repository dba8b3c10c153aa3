//! Obtains a certificate if there is none and renews it before it expires. Failures are retried
//! indefinitely, one request at a time.

use std::time::Duration;

use piecework_client::backoff::{Backoff, RetryLimits};

use crate::{
    Error, Membership, connection,
    csr::{self, CertificatePurpose, CertificateSpec},
    identity::{Identity, IdentityResolver},
    limits,
};

/// Renews one certificate until cancelled.
pub(crate) async fn run(
    membership: &Membership,
    purpose: CertificatePurpose,
    current: &IdentityResolver,
) -> ! {
    let mut backoff =
        Backoff::new(RetryLimits { base: limits::RETRY_BASE, cap: limits::RETRY_CAP });
    // `is_postdated` judges the serving certificate against the client certificate.
    let mut client_identity = membership.client_identity.subscribe();
    loop {
        if let Some(identity) = current.get()
            && !is_postdated(membership, purpose, &identity).await
        {
            let renewal_time = identity.compute_renewal_time(limits::RENEWAL_PERCENT);
            let remaining = Duration::try_from(renewal_time.duration_since(membership.clock.now()))
                .unwrap_or(Duration::ZERO);
            if !remaining.is_zero() {
                let _ = tokio::time::timeout(
                    remaining.min(limits::RENEWAL_CHECK_INTERVAL),
                    client_identity.changed(),
                )
                .await;
                continue;
            }
        }
        match obtain(membership, purpose).await.and_then(|issued| {
            membership.cert_store.write_certificate(purpose, &issued).map(|()| issued)
        }) {
            Ok(issued) => {
                backoff.reset();
                let cooldown = compute_cooldown(&issued);
                current.set(issued);
                tokio::time::sleep(cooldown).await;
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to obtain a {} certificate; retrying",
                    purpose.name()
                );
                tokio::time::sleep(backoff.record_failure()).await;
            }
        }
    }
}

/// Returns how long to keep a new certificate before checking whether it is due.
///
/// This prevents a renewal loop if the local clock is so far ahead that every certificate looks
/// due. It scales with the lifetime so that short-lived certificates are renewed in time.
fn compute_cooldown(identity: &Identity) -> Duration {
    (identity.lifetime() / 10).clamp(limits::RETRY_CAP, limits::RENEWAL_CHECK_INTERVAL)
}

/// Returns whether the certificate is not yet valid because the issuer's clock was ahead.
///
/// If the local clock is behind instead, the server still accepts the client certificate, and both
/// certificates look not yet valid.
async fn is_postdated(
    membership: &Membership,
    purpose: CertificatePurpose,
    identity: &Identity,
) -> bool {
    let now = membership.clock.now();
    !identity.has_begun(now)
        && match purpose {
            CertificatePurpose::Client => membership.client.apiserver_version().await.is_err(),
            CertificatePurpose::Serving => membership
                .client_identity
                .get()
                .is_some_and(|client_identity| client_identity.has_begun(now)),
        }
}

/// Requests a certificate as the node. Falls back to the bootstrap token if that fails while the
/// client certificate is outside its validity period.
async fn obtain(membership: &Membership, purpose: CertificatePurpose) -> Result<Identity, Error> {
    let spec =
        CertificateSpec { purpose, node_name: &membership.node_name, address: membership.address };
    let result = csr::obtain(&membership.client, &spec).await;
    let now = membership.clock.now();
    let is_valid = membership.client_identity.get().is_some_and(|client_identity| {
        client_identity.has_begun(now) && !client_identity.is_expired(now)
    });
    match (result, &membership.token) {
        (result, _) if result.is_ok() || is_valid || purpose != CertificatePurpose::Client => {
            result
        }
        (_, Some(token)) => {
            csr::obtain(
                &connection::build_token_client(&membership.server, &membership.ca_pem, token)?,
                &spec,
            )
            .await
        }
        (result, None) => result.map_err(|error| {
            Error::Config(format!(
                "{error}; the client certificate is expired or not yet valid by \
                 this host's clock: restart with a token (--token-file)"
            ))
        }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn cooldown_scales_with_certificate_lifetime() {
        let key = rcgen::KeyPair::generate().unwrap();
        for (lifetime, expected) in [(1, 10), (600, 60), (3600, 360), (365 * 24 * 3600, 3600)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = params.not_before + Duration::from_secs(lifetime);
            let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
            let cooldown = compute_cooldown(&Identity::parse(&pem).unwrap());
            assert_eq!(cooldown, Duration::from_secs(expected), "lifetime of {lifetime} s");
        }
    }
}
