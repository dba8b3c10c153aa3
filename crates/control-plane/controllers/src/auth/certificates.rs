//! Approves, signs and cleans up CertificateSigningRequests.
//!
//! `piecework_reconcile::certificates` makes the decisions. A node's request is approved
//! automatically only if a SubjectAccessReview allows it. The CA key stays behind
//! [`CertificateSigner`].

use std::{fmt::Debug, sync::Arc};

use k8s_openapi::{
    ByteString,
    api::{
        authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
        certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition},
        core::v1::Node,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::{
    Client,
    api::{ListParams, PostParams, PropagationPolicy},
};
use piecework_api::{certificates::Request, time::truncate_to_seconds};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, Informer, object_key},
    patch::{is_conflict, is_not_found},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    certificates::{SigningDecision, compute_expiry, decide_signing, find_auto_approval},
    ownership::ObjectRef,
};

use crate::{
    Tasks,
    informers::Informers,
    worker::{CONFLICT_RETRY, Requeue, run_worker},
    writes,
};

/// A CA that issues certificates.
pub trait CertificateSigner: Send + Sync + Debug {
    /// Issues a PEM certificate for an approved request. `seconds` is the requested lifetime.
    ///
    /// # Errors
    ///
    /// Returns [`SignError::Rejected`] if the CA does not issue the requested certificate.
    fn sign(
        &self,
        request: &Request,
        usages: &[String],
        seconds: Option<i64>,
    ) -> Result<String, SignError>;
    /// Returns the API servers' names and addresses, which node certificates must not contain.
    fn reserved_names(&self) -> Vec<String>;
}

/// A failure to issue a certificate. Its message goes into the request's `Failed` condition.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The CA did not accept the request. It is not retried.
    #[error(transparent)]
    Rejected(Box<dyn std::error::Error + Send + Sync>),
}

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    signer: Arc<dyn CertificateSigner>,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    tasks.requeue_on_clock_jump(&queue);
    let handler_queue = queue.clone();
    // No other controller needs this informer.
    let (mut informer, requests) =
        Informer::new(Api::<CertificateSigningRequest>::all(client.clone()), ListParams::default());
    informer.add_handler(move |delta: &Delta<CertificateSigningRequest>| {
        if !matches!(delta, Delta::Deleted(_)) {
            handler_queue.add(object_key(&delta.object().metadata));
        }
    });
    // A serving certificate may be requested before the Node reports its addresses.
    let handler_queue = queue.clone();
    let cached_requests = requests.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        let addresses =
            |node: &Node| node.status.as_ref().and_then(|status| status.addresses.clone());
        let addresses_changed = match delta {
            Delta::Updated { old, new } => addresses(old) != addresses(new),
            Delta::Added(_) | Delta::Deleted(_) => true,
        };
        if addresses_changed {
            cached_requests
                .list()
                .iter()
                .for_each(|request| handler_queue.add(object_key(&request.metadata)));
        }
    });
    let controller = Arc::new(CertificateController {
        client: client.clone(),
        clock: clock.clone(),
        signer,
        requests,
        nodes: informers.nodes.cache.clone(),
    });
    tasks.spawn(async move {
        informer.run().await;
    });
    tasks.spawn(async move {
        controller.requests.synced().await;
        controller.nodes.synced().await;
        run_worker(queue, "certificates", |key| controller.sync(key)).await;
    });
}

struct CertificateController {
    client: Client,
    clock: Arc<dyn Clock>,
    signer: Arc<dyn CertificateSigner>,
    requests: Cache<CertificateSigningRequest>,
    nodes: Cache<Node>,
}

impl CertificateController {
    async fn sync(&self, key: String) -> Result<Requeue, kube::Error> {
        let Some(request) =
            self.requests.get(&key).filter(|request| request.metadata.deletion_timestamp.is_none())
        else {
            return Ok(Requeue::No);
        };
        let now = self.clock.now();
        let expiry = compute_expiry(&request);
        let result = if expiry.is_some_and(|time| time <= now) {
            let api: Api<CertificateSigningRequest> = Api::all(self.client.clone());
            writes::delete(
                &api,
                &ObjectRef::from_meta(&request.metadata),
                PropagationPolicy::Background,
            )
            .await
            .map(drop)
        } else {
            self.approve_or_sign(&request).await
        };
        match result {
            Ok(()) => {}
            // The conflicting change triggers another sync.
            Err(error) if is_conflict(&error) || is_not_found(&error) => return Ok(Requeue::No),
            Err(error) => return Err(error),
        }
        Ok(Requeue::deadline(expiry.filter(|time| *time > now), now))
    }

    async fn approve_or_sign(
        &self,
        request: &CertificateSigningRequest,
    ) -> Result<(), kube::Error> {
        if let Some(approval) =
            find_auto_approval(request, &self.nodes.list(), &self.signer.reserved_names())
        {
            for subresource in approval.subresources {
                if self.is_authorized(request, subresource).await? {
                    return self
                        .add_condition(
                            request,
                            "approval",
                            "Approved",
                            "AutoApproved",
                            approval.message.to_owned(),
                        )
                        .await;
                }
            }
            return Ok(());
        }
        match decide_signing(request) {
            SigningDecision::None => Ok(()),
            SigningDecision::Fail { reason, message } => {
                self.add_condition(request, "status", "Failed", reason, message).await
            }
            SigningDecision::Sign { request: parsed, usages, seconds } => {
                match self.signer.sign(&parsed, &usages, seconds) {
                    Ok(certificate) => {
                        let mut signed = request.clone();
                        signed.status.get_or_insert_default().certificate =
                            Some(ByteString(certificate.into_bytes()));
                        self.write(&signed, "status").await
                    }
                    Err(error) => {
                        self.add_condition(
                            request,
                            "status",
                            "Failed",
                            "SignerValidationFailure",
                            error.to_string(),
                        )
                        .await
                    }
                }
            }
        }
    }

    /// Checks whether the requester may create the given CSR subresource.
    async fn is_authorized(
        &self,
        request: &CertificateSigningRequest,
        subresource: &str,
    ) -> Result<bool, kube::Error> {
        let spec = &request.spec;
        let attributes = ResourceAttributes {
            group: Some("certificates.k8s.io".into()),
            resource: Some("certificatesigningrequests".into()),
            subresource: Some(subresource.into()),
            verb: Some("create".into()),
            ..ResourceAttributes::default()
        };
        let review = SubjectAccessReview {
            spec: SubjectAccessReviewSpec {
                user: spec.username.clone(),
                groups: spec.groups.clone(),
                uid: spec.uid.clone(),
                extra: spec.extra.clone(),
                resource_attributes: Some(attributes),
                ..SubjectAccessReviewSpec::default()
            },
            ..SubjectAccessReview::default()
        };
        let reviews: Api<SubjectAccessReview> = Api::all(self.client.clone());
        let response = reviews.create(&PostParams::default(), &review).await?;
        Ok(response.status.is_some_and(|status| status.allowed))
    }

    async fn add_condition(
        &self,
        request: &CertificateSigningRequest,
        subresource: &str,
        kind: &str,
        reason: &str,
        message: String,
    ) -> Result<(), kube::Error> {
        let mut updated = request.clone();
        let time = Some(Time(truncate_to_seconds(self.clock.now())));
        updated.status.get_or_insert_default().conditions.get_or_insert_default().push(
            CertificateSigningRequestCondition {
                type_: kind.into(),
                status: "True".into(),
                reason: Some(reason.into()),
                message: Some(message),
                last_update_time: time.clone(),
                last_transition_time: time,
            },
        );
        self.write(&updated, subresource).await
    }

    /// Replaces a subresource, conditional on the cached resource version.
    async fn write(
        &self,
        request: &CertificateSigningRequest,
        subresource: &str,
    ) -> Result<(), kube::Error> {
        let api: Api<CertificateSigningRequest> = Api::all(self.client.clone());
        let name = request.metadata.name.as_deref().unwrap_or_default();
        api.replace_subresource(subresource, name, &PostParams::default(), request).await.map(drop)
    }
}
