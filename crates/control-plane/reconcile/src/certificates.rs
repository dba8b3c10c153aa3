//! Decides which CertificateSigningRequests to auto-approve, sign and delete (upstream's approver,
//! signer and cleaner). The caller performs the authorization check and the signing.

use std::{net::IpAddr, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition},
    core::v1::Node,
};
use piecework_api::{
    certificates::{
        API_CLIENT, LEGACY, NODE_CLIENT, NODE_SERVING, NODE_USER_PREFIX, Request, RequestError,
        SubjectNames, find_node_client_violation, find_node_serving_violation,
    },
    cluster_ip, node_labels,
};

/// Retention of issued, denied and failed requests.
pub const DECIDED_RETENTION: SignedDuration = SignedDuration::from_hours(1);
/// Retention of pending requests and of approved but unsigned ones.
pub const PENDING_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// A request that can be auto-approved if its requester may create one of `subresources`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// Subresources of `certificatesigningrequests`, most specific first.
    pub subresources: &'static [&'static str],
    /// Message of the `Approved` condition.
    pub message: &'static str,
}

/// The signer's decision for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SigningDecision {
    /// No action: the request is unapproved, already handled, or for another signer.
    None,
    /// Issue a certificate. `seconds` is the requested lifetime.
    Sign { request: Request, usages: Vec<String>, seconds: Option<i64> },
    /// Add a `Failed` condition with this reason and message.
    Fail { reason: &'static str, message: String },
}

fn find_condition<'a>(
    request: &'a CertificateSigningRequest,
    kind: &str,
) -> Option<&'a CertificateSigningRequestCondition> {
    request.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    request
        .status
        .as_ref()
        .and_then(|status| status.certificate.as_ref())
        .is_some_and(|certificate| !certificate.0.is_empty())
}

fn parse_request(request: &CertificateSigningRequest) -> Result<Request, RequestError> {
    Request::parse(&String::from_utf8_lossy(&request.spec.request.0))
}

/// Recognizes node client and serving requests that qualify for auto-approval. `reserved` lists the
/// API servers' names and addresses, which no node may claim.
pub fn find_auto_approval(
    request: &CertificateSigningRequest,
    nodes: &[Arc<Node>],
    reserved: &[String],
) -> Option<Approval> {
    if is_issued(request)
        || ["Approved", "Denied", "Failed"]
            .iter()
            .any(|kind| find_condition(request, kind).is_some())
    {
        return None;
    }
    let spec = &request.spec;
    let usages = spec.usages.as_deref().unwrap_or_default();
    let names = parse_request(request).ok()?.names;
    let is_self = spec.username.as_deref() == Some(names.user.as_str());
    match spec.signer_name.as_str() {
        NODE_CLIENT if find_node_client_violation(&names, usages).is_none() => {
            Some(match is_self {
                true => Approval {
                    subresources: &["selfnodeclient", "nodeclient"],
                    message: "Auto approving self kubelet client certificate after \
                         SubjectAccessReview.",
                },
                false => Approval {
                    subresources: &["nodeclient"],
                    message: "Auto approving kubelet client certificate after SubjectAccessReview.",
                },
            })
        }
        NODE_SERVING
            if is_self
                && find_node_serving_violation(&names, usages).is_none()
                && names_belong_to_node(&names, nodes, reserved) =>
        {
            Some(Approval {
                subresources: &["selfnodeserver"],
                message: "Auto approving self kubelet serving certificate, whose names are those \
                     of its Node, after SubjectAccessReview.",
            })
        }
        _ => None,
    }
}

/// Returns the type and value of each of the Node's addresses.
fn addresses(node: &Node) -> impl Iterator<Item = (&str, &str)> {
    let listed = node.status.as_ref().and_then(|status| status.addresses.as_ref());
    listed.into_iter().flatten().map(|address| (address.type_.as_str(), address.address.as_str()))
}

/// Parses an IP address into canonical form, so that `::ffff:10.0.0.7` equals `10.0.0.7`.
fn parse_canonical_ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns `true` if every SAN belongs to the requesting node, which prevents impersonation.
///
/// The only allowed DNS name is the node name, which the API server has verified. An IP must be in
/// the Node's status and belong to no other node, API server or Service. A temporary node has no
/// claim to its address, because it is verified by its name. DNS names in the status are not
/// trusted, because the node writes it.
fn names_belong_to_node(names: &SubjectNames, nodes: &[Arc<Node>], reserved: &[String]) -> bool {
    let Some(name) = names.user.strip_prefix(NODE_USER_PREFIX) else { return false };
    let is_requester = |node: &Arc<Node>| node.metadata.name.as_deref() == Some(name);
    let Some(node) = nodes.iter().find(|node| is_requester(node)) else { return false };
    let others = nodes
        .iter()
        .filter(|node| !is_requester(node) && !node_labels::is_temporary(node))
        .flat_map(|node| addresses(node))
        .map(|(_, text)| text);
    let in_use: Vec<IpAddr> =
        reserved.iter().map(String::as_str).chain(others).filter_map(parse_canonical_ip).collect();
    let is_name = |requested: &String| {
        let is_service = requested.ends_with(".svc") || requested.ends_with(".svc.cluster.local");
        requested == name
            && !is_service
            && !reserved.iter().any(|text| text.eq_ignore_ascii_case(requested))
    };
    let node_ips: Vec<IpAddr> = addresses(node)
        .filter(|(kind, _)| matches!(*kind, "InternalIP" | "ExternalIP"))
        .filter_map(|(_, text)| parse_canonical_ip(text))
        .collect();
    let is_address = |requested: &IpAddr| {
        let requested = requested.to_canonical();
        let free = if requested.is_loopback() {
            // Nodes may share loopback, unless it is reserved for an API server.
            !reserved
                .iter()
                .filter_map(|text| parse_canonical_ip(text))
                .any(|address| address.is_loopback())
        } else {
            !in_use.contains(&requested)
        };
        let is_service =
            matches!(requested, IpAddr::V4(address) if cluster_ip::is_in_range(address));
        node_ips.contains(&requested) && free && !is_service && !requested.is_unspecified()
    };
    names.dns.iter().all(is_name) && names.addresses.iter().all(is_address)
}

/// Decides whether to sign a request. Manually approved requests are signed without checking who
/// owns the names.
pub fn decide_signing(request: &CertificateSigningRequest) -> SigningDecision {
    let has_condition = |kind| find_condition(request, kind).is_some();
    if !has_condition("Approved")
        || has_condition("Denied")
        || has_condition("Failed")
        || is_issued(request)
    {
        return SigningDecision::None;
    }
    let spec = &request.spec;
    let signer = spec.signer_name.as_str();
    if ![API_CLIENT, NODE_CLIENT, NODE_SERVING, LEGACY].contains(&signer) {
        return SigningDecision::None;
    }
    let usages = spec.usages.clone().unwrap_or_default();
    let fail =
        |message: String| SigningDecision::Fail { reason: "SignerValidationFailure", message };
    let parsed = match parse_request(request) {
        Ok(parsed) => parsed,
        Err(error) => return fail(error.to_string()),
    };
    let violation = match signer {
        NODE_CLIENT => find_node_client_violation(&parsed.names, &usages),
        NODE_SERVING => find_node_serving_violation(&parsed.names, &usages),
        API_CLIENT => check_client_usages(&usages),
        _ => None,
    };
    match violation {
        Some(reason) => fail(format!("invalid request for {signer}: {reason}")),
        None => SigningDecision::Sign {
            request: parsed,
            usages,
            seconds: spec.expiration_seconds.map(i64::from),
        },
    }
}

fn check_client_usages(usages: &[String]) -> Option<&'static str> {
    let allowed = ["key encipherment", "digital signature", "client auth"];
    let valid = usages.iter().all(|usage| allowed.contains(&usage.as_str()))
        && usages.iter().any(|usage| usage == "client auth");
    (!valid)
        .then_some("usages must be client auth, and may be digital signature and key encipherment")
}

/// Returns when the request should be deleted, or `None` if that cannot be determined.
pub fn compute_expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let since = |condition: &CertificateSigningRequestCondition| {
        condition
            .last_update_time
            .as_ref()
            .or(condition.last_transition_time.as_ref())
            .map(|time| time.0)
    };
    let decided =
        ["Denied", "Failed"].iter().find_map(|kind| find_condition(request, kind)).or_else(|| {
            // Approved and signed.
            find_condition(request, "Approved").filter(|_| is_issued(request))
        });
    let created = request.metadata.creation_timestamp.as_ref().map(|time| time.0)?;
    match decided {
        Some(decided) => since(decided).unwrap_or(created).checked_add(DECIDED_RETENTION).ok(),
        None => created.checked_add(PENDING_RETENTION).ok(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Subject O=system:nodes, CN=system:node:n1; names n1 and 10.0.0.7.
    const SERVING: &str = include_str!("../../api/src/certificates/request_from_openssl.pem");

    fn request(more: Value) -> CertificateSigningRequest {
        let mut object = json!({
            "metadata": {"name": "r", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {
                "request": "",
                "signerName": NODE_SERVING,
                "username": "system:node:n1",
                "usages": ["digital signature", "server auth"],
            },
        });
        for (field, value) in more["spec"].as_object().into_iter().flatten() {
            object["spec"][field] = value.clone();
        }
        object["status"] = more["status"].clone();
        let mut request: CertificateSigningRequest = piecework_codec::from_value(object).unwrap();
        request.spec.request.0 = SERVING.as_bytes().to_vec();
        request
    }

    fn node(name: &str, addresses: &[&str]) -> Arc<Node> {
        let addresses: Vec<Value> = addresses
            .iter()
            .map(|address| json!({"type": "InternalIP", "address": address}))
            .collect();
        Arc::new(
            piecework_codec::from_value(
                json!({"metadata": {"name": name}, "status": {"addresses": addresses}}),
            )
            .unwrap(),
        )
    }

    /// Builds the names of a request for one DNS name or IP address.
    fn names(node: &str, requested: &str) -> SubjectNames {
        let address: Option<IpAddr> = requested.parse().ok();
        SubjectNames {
            user: format!("{NODE_USER_PREFIX}{node}"),
            groups: Vec::new(),
            dns: if address.is_none() { vec![requested.to_owned()] } else { Vec::new() },
            addresses: address.into_iter().collect(),
            has_other_sans: false,
        }
    }

    #[test]
    fn approves_serving_certificates_only_for_own_names() {
        let requester = || node("n1", &["10.0.0.7", "n1"]);
        let mut temporary = Arc::unwrap_or_clone(node("n2", &["10.0.0.7"]));
        temporary.metadata.labels =
            Some([(node_labels::TEMPORARY_LABEL.into(), "true".into())].into());
        let rows = [
            (vec![requester(), Arc::new(temporary)], "", json!({}), true),
            (vec![requester(), node("n2", &["10.0.0.8", "n2"])], "10.0.0.1", json!({}), true),
            (vec![], "", json!({}), false),
            (vec![node("n1", &["n1"])], "", json!({}), false),
            (vec![requester(), node("n2", &["10.0.0.7"])], "", json!({}), false),
            (vec![requester()], "N1", json!({}), false),
            (vec![requester()], "10.0.0.7", json!({}), false),
            (vec![requester()], "", json!({"spec": {"username": "system:node:n2"}}), false),
            (
                vec![requester()],
                "",
                json!({"status": {"conditions": [{"type": "Denied", "status": "True"}]}}),
                false,
            ),
        ];
        for (nodes, reserved, more, approved) in rows {
            let reserved = vec![reserved.to_owned()];
            assert_eq!(
                find_auto_approval(&request(more.clone()), &nodes, &reserved).is_some(),
                approved,
                "{nodes:?} {reserved:?} {more}"
            );
        }
        // A node cannot claim other identities by listing them in its own status.
        let claimed = [
            "10.0.0.7",
            "::ffff:10.0.0.9",
            "*.svc",
            "*.default.svc",
            "kubernetes.default.svc.",
            "Kubernetes",
            "web.default.svc",
            "x",
        ];
        let more = [
            "::ffff:10.96.0.1",
            "10.96.0.1",
            "10.96.3.4",
            "10.0.0.1",
            "10.0.0.8",
            "0.0.0.0",
            "127.0.0.1",
        ];
        let nodes = [
            node("n1", &[&claimed[..], &more[..]].concat()),
            node("n2", &["::ffff:10.0.0.8", "127.0.0.1"]),
        ];
        let server =
            ["kubernetes", "kubernetes.default.svc", "::ffff:10.0.0.1", "10.96.0.1", "localhost"]
                .map(str::to_owned);
        for requested in ["n1", "10.0.0.7", "::ffff:10.0.0.7", "10.0.0.9", "127.0.0.1"] {
            assert!(names_belong_to_node(&names("n1", requested), &nodes, &server), "{requested}");
        }
        for requested in
            claimed[2..].iter().chain(&more[..6]).chain(&["N1", "n1.", "n2", "10.0.0.99"])
        {
            assert!(!names_belong_to_node(&names("n1", requested), &nodes, &server), "{requested}");
        }
        assert!(
            !names_belong_to_node(&names("n1", "127.0.0.1"), &nodes, &["127.0.0.1".into()]),
            "loopback is reserved for the API server"
        );
        assert!(
            !names_belong_to_node(
                &names("web.default.svc", "web.default.svc"),
                &[node("web.default.svc", &[])],
                &[]
            ),
            "a Service's name"
        );
    }

    #[test]
    fn signs_only_approved_valid_requests() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        let request_for = |signer: &str, status: &Value| {
            request(json!({"spec": {"signerName": signer}, "status": status}))
        };
        assert_eq!(decide_signing(&request_for(NODE_SERVING, &Value::Null)), SigningDecision::None);
        assert!(matches!(
            decide_signing(&request_for(NODE_SERVING, &approved)),
            SigningDecision::Sign { .. }
        ));
        assert!(matches!(
            decide_signing(&request_for(LEGACY, &approved)),
            SigningDecision::Sign { .. }
        ));
        assert!(matches!(
            decide_signing(&request_for(NODE_CLIENT, &approved)),
            SigningDecision::Fail { .. }
        ));
        assert!(matches!(
            decide_signing(&request_for(API_CLIENT, &approved)),
            SigningDecision::Fail { .. }
        ));
        assert_eq!(
            decide_signing(&request_for("example.com/other", &approved)),
            SigningDecision::None
        );
        let issued =
            json!({"conditions": [{"type": "Approved", "status": "True"}], "certificate": "eA=="});
        assert_eq!(decide_signing(&request_for(NODE_SERVING, &issued)), SigningDecision::None);
    }

    #[test]
    fn expiry_depends_on_request_state() {
        let condition = |kind: &str| {
            json!({
                "type": kind,
                "status": "True",
                "lastUpdateTime": "2026-01-01T02:00:00Z",
            })
        };
        let rows = [
            (Value::Null, "2026-01-02T00:00:00Z"),
            (json!({"conditions": [condition("Approved")]}), "2026-01-02T00:00:00Z"),
            (
                json!({"conditions": [condition("Approved")], "certificate": "eA=="}),
                "2026-01-01T03:00:00Z",
            ),
            (json!({"conditions": [condition("Denied")]}), "2026-01-01T03:00:00Z"),
            (
                json!({"conditions": [condition("Approved"), condition("Failed")]}),
                "2026-01-01T03:00:00Z",
            ),
        ];
        for (status, expected) in rows {
            assert_eq!(
                compute_expiry(&request(json!({"status": status}))),
                Some(expected.parse().unwrap()),
                "{status}"
            );
        }
    }
}
