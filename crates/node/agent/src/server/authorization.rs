//! Authorization of requests to the agent's HTTPS server.
//!
//! TLS verifies the client certificate, and the API server decides by SubjectAccessReview whether
//! its subject may access this Node, as in the kubelet's `Webhook` mode. Decisions are not cached,
//! so a revoked permission applies to the next request.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::Response,
};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::api::PostParams;
use piecework_api::metrics::{COUNTERS_PATH, REPORT_PATH};
use piecework_client::{Api, error_log::format_api_error};
use rustls::pki_types::CertificateDer;
use tokio::sync::SetOnce;

/// Every API server allows this group everything, so its members need no review.
const PRIVILEGED_GROUP: &str = "system:masters";

type AuthorizationError = (StatusCode, String);

/// The user and groups named by a client certificate.
struct Subject {
    user: String,
    groups: Vec<String>,
}

impl Subject {
    /// Returns `None` unless the certificate has exactly one common name.
    fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let mut names = certificate.subject().iter_common_name();
        let (Some(name), None) = (names.next(), names.next()) else { return None };
        let user = name.as_str().ok().filter(|name| !name.is_empty())?.to_owned();
        let groups =
            certificate.subject().iter_organization().filter_map(|group| group.as_str().ok());
        Some(Subject {
            user,
            groups: groups.chain(["system:authenticated"]).map(str::to_owned).collect(),
        })
    }
}

/// Authorizes the requests of one TLS connection.
pub(crate) struct Authorizer {
    reviews: Api<SubjectAccessReview>,
    node: String,
    subject: Option<Subject>,
    allowed_once: SetOnce<()>,
}

impl Authorizer {
    /// Creates the authorizer for a connection. `chain` holds the peer's verified certificates,
    /// leaf first.
    pub(crate) fn new(client: kube::Client, node: String, chain: &[CertificateDer<'_>]) -> Self {
        let subject = chain.first().and_then(|der| Subject::parse(der));
        Authorizer { reviews: Api::all(client), node, subject, allowed_once: SetOnce::new() }
    }

    /// Resolves once a request on this connection has been allowed.
    pub(crate) async fn wait_until_allowed(&self) {
        self.allowed_once.wait().await;
    }

    async fn authorize(&self, method: &Method, path: &str) -> Result<(), AuthorizationError> {
        let Some(subject) = &self.subject else {
            return Err((
                StatusCode::UNAUTHORIZED,
                "Unauthorized: a client certificate with one common name is required".into(),
            ));
        };
        // A WebSocket exec is a GET too, so the method alone does not make a request read-only.
        let is_read = matches!(*method, Method::GET | Method::HEAD)
            && (matches!(path, "/healthz" | REPORT_PATH | COUNTERS_PATH)
                || path.starts_with("/containerLogs/"));
        let verb = if is_read { "get" } else { "create" };
        if subject.groups.iter().any(|group| group == PRIVILEGED_GROUP)
            || (path == "/healthz" && self.review(subject, verb, "healthz").await?)
            || self.review(subject, verb, "proxy").await?
        {
            return Ok(());
        }
        Err((
            StatusCode::FORBIDDEN,
            format!(
                "Forbidden: user {:?} cannot {verb} nodes/proxy on node {:?}",
                subject.user, self.node
            ),
        ))
    }

    async fn review(
        &self,
        subject: &Subject,
        verb: &str,
        subresource: &str,
    ) -> Result<bool, AuthorizationError> {
        let spec = SubjectAccessReviewSpec {
            user: Some(subject.user.clone()),
            groups: Some(subject.groups.clone()),
            resource_attributes: Some(ResourceAttributes {
                verb: Some(verb.into()),
                version: Some("v1".into()),
                resource: Some("nodes".into()),
                subresource: Some(subresource.into()),
                name: Some(self.node.clone()),
                ..Default::default()
            }),
            ..Default::default()
        };
        match self
            .reviews
            .create(&PostParams::default(), &SubjectAccessReview { spec, ..Default::default() })
            .await
        {
            Ok(review) => Ok(review.status.is_some_and(|status| status.allowed)),
            Err(error) => Err((
                StatusCode::INTERNAL_SERVER_ERROR,
                format!(
                    "failed to authorize user {:?}: {}",
                    subject.user,
                    format_api_error(&error)
                ),
            )),
        }
    }
}

/// Middleware that passes on only authorized requests.
pub(crate) async fn enforce(
    State(authorizer): State<Arc<Authorizer>>,
    request: Request,
    next: Next,
) -> Result<Response, AuthorizationError> {
    let (head, body) = request.into_parts();
    authorizer.authorize(&head.method, head.uri.path()).await?;
    let _ = authorizer.allowed_once.set(());
    Ok(next.run(Request::from_parts(head, body)).await)
}
