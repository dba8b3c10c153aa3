//! Sees to certificate requests: approves what machines send by themselves, signs what is approved, removes what has done its service.
//!
//! In: changes of requests, Nodes, the clock; an authority. Out: approvals, certificates, deletions. Never: decides (that is
//! `reconcile::certificates`); approves for somebody who may not have it (the API server is asked); the authority's key.

use crate::{
    Tasks,
    informers::Informers,
    worker::{Again, CATCH_UP, work},
    writes,
};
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
use piecework_api::{certificates::Request, time::whole_seconds};
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, Informer, object_key},
    patch::{is_conflict, is_not_found},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    certificates::{Signature, expiry, recognise, sign},
    ownership::ObjectRef,
};
use std::{fmt::Debug, sync::Arc};

/// Who signs.
pub trait Authority: Send + Sync + Debug {
    /// The certificate (PEM) for an approved request.
    ///
    /// # Errors
    /// What of the request is not issued.
    fn sign(&self, request: &Request, usages: &[String], seconds: Option<i64>) -> Result<String, SignError>;
    /// Names and addresses of API servers: no node gets a certificate for one.
    fn reserved(&self) -> Vec<String>;
}

/// A failure to issue a certificate. Its message goes into the request's `Failed` condition.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The CA did not accept the request. It is not retried.
    #[error(transparent)]
    Rejected(Box<dyn std::error::Error + Send + Sync>),
}

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, authority: Arc<dyn Authority>, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    tasks.follow_clock(&queue);
    let added = queue.clone();
    // Nobody else follows requests.
    let (mut informer, requests) = Informer::new(Api::<CertificateSigningRequest>::all(client.clone()), ListParams::default());
    informer.add_handler(move |delta: &Delta<CertificateSigningRequest>| {
        if !matches!(delta, Delta::Deleted(_)) {
            added.add(object_key(&delta.object().metadata));
        }
    });
    // A request for a serving certificate may come before the Node says where it is.
    let (added, known) = (queue.clone(), requests.clone());
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        let addresses = |node: &Node| node.status.as_ref().and_then(|status| status.addresses.clone());
        let moved = match delta {
            Delta::Updated { old, new } => addresses(old) != addresses(new),
            Delta::Added(_) | Delta::Deleted(_) => true,
        };
        if moved {
            known.list().iter().for_each(|request| added.add(object_key(&request.metadata)));
        }
    });
    let shell = Arc::new(Shell { client: client.clone(), clock: clock.clone(), authority, requests, nodes: informers.nodes.cache.clone() });
    tasks.spawn(async move {
        informer.run().await;
    });
    tasks.spawn(async move {
        shell.requests.synced().await;
        shell.nodes.synced().await;
        work(queue, "certificates", |key| shell.sync(key)).await;
    });
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    authority: Arc<dyn Authority>,
    requests: Cache<CertificateSigningRequest>,
    nodes: Cache<Node>,
}

impl Shell {
    async fn sync(&self, key: String) -> Result<Again, kube::Error> {
        let Some(request) = self.requests.get(&key).filter(|request| request.metadata.deletion_timestamp.is_none()) else {
            return Ok(Again::No);
        };
        let now = self.clock.now();
        let expiry = expiry(&request);
        let written = if expiry.is_some_and(|at| at <= now) {
            let api: Api<CertificateSigningRequest> = Api::all(self.client.clone());
            writes::delete(&api, &ObjectRef::of(&request.metadata), PropagationPolicy::Background).await.map(drop)
        } else {
            self.advance(&request).await
        };
        match written {
            Ok(()) => {}
            // Another picture will come.
            Err(error) if is_conflict(&error) || is_not_found(&error) => return Ok(Again::No),
            Err(error) => return Err(error),
        }
        Ok(Again::at(expiry.filter(|at| *at > now), now))
    }

    async fn advance(&self, request: &CertificateSigningRequest) -> Result<(), kube::Error> {
        if let Some(approval) = recognise(request, &self.nodes.list(), &self.authority.reserved()) {
            for right in approval.rights {
                if self.may_create(request, right).await? {
                    return self.decide(request, "approval", "Approved", "AutoApproved", approval.message.to_owned()).await;
                }
            }
            return Ok(());
        }
        match sign(request) {
            Signature::None => Ok(()),
            Signature::Fail { reason, message } => self.decide(request, "status", "Failed", reason, message).await,
            Signature::Sign { request: parsed, usages, seconds } => match self.authority.sign(&parsed, &usages, seconds) {
                Ok(certificate) => {
                    let mut signed = request.clone();
                    signed.status.get_or_insert_default().certificate = Some(ByteString(certificate.into_bytes()));
                    self.write(&signed, "status").await
                }
                Err(why) => self.decide(request, "status", "Failed", "SignerValidationFailure", why.to_string()).await,
            },
        }
    }

    /// Asks for who sent the request whether he may have such a certificate.
    async fn may_create(&self, request: &CertificateSigningRequest, right: &str) -> Result<bool, kube::Error> {
        let spec = &request.spec;
        let attributes = ResourceAttributes {
            group: Some("certificates.k8s.io".into()),
            resource: Some("certificatesigningrequests".into()),
            subresource: Some(right.into()),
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
        let answer = reviews.create(&PostParams::default(), &review).await?;
        Ok(answer.status.is_some_and(|status| status.allowed))
    }

    async fn decide(
        &self,
        request: &CertificateSigningRequest,
        part: &str,
        kind: &str,
        reason: &str,
        message: String,
    ) -> Result<(), kube::Error> {
        let mut decided = request.clone();
        let time = Some(Time(whole_seconds(self.clock.now())));
        decided.status.get_or_insert_default().conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
            type_: kind.into(),
            status: "True".into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_update_time: time.clone(),
            last_transition_time: time,
        });
        self.write(&decided, part).await
    }

    /// Replaces one part, on the version that the decision saw.
    async fn write(&self, request: &CertificateSigningRequest, part: &str) -> Result<(), kube::Error> {
        let api: Api<CertificateSigningRequest> = Api::all(self.client.clone());
        let name = request.metadata.name.as_deref().unwrap_or_default();
        api.replace_subresource(part, name, &PostParams::default(), request).await.map(drop)
    }
}
