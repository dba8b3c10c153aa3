//! The life of certificate requests: which are approved without a person, what is signed, when they go (upstream's approver, signer and
//! cleaner).
//!
//! In: a request, the nodes, the time. Out: a decision. Never: a right (whoever applies the decision asks the API server for that); a
//! signature.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition},
    core::v1::Node,
};
use piecework_api::{
    certificates::{
        API_CLIENT, LEGACY, NODE_CLIENT, NODE_SERVING, NODE_USER_PREFIX, Names, Request, RequestError, not_node_client, not_node_serving,
    },
    cluster_ip,
};
use std::{net::IpAddr, sync::Arc};

/// An issued, denied or failed request is kept for so long.
pub const KEEP_DECIDED: SignedDuration = SignedDuration::from_hours(1);
/// One that nobody has decided, or that was approved and nobody has signed.
pub const KEEP_PENDING: SignedDuration = SignedDuration::from_hours(24);

/// A request that may be approved, if whoever sent it may create one of these subresources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// Of `certificatesigningrequests`, most special first.
    pub rights: &'static [&'static str],
    pub message: &'static str,
}

/// What a signer does with a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signature {
    /// Nothing: not approved, decided already, or of another signer.
    None,
    Sign {
        request: Request,
        usages: Vec<String>,
        seconds: Option<i64>,
    },
    /// Condition `Failed` with this reason and message.
    Fail {
        reason: &'static str,
        message: String,
    },
}

fn condition<'a>(request: &'a CertificateSigningRequest, kind: &str) -> Option<&'a CertificateSigningRequestCondition> {
    request.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

fn issued(request: &CertificateSigningRequest) -> bool {
    request.status.as_ref().and_then(|status| status.certificate.as_ref()).is_some_and(|certificate| !certificate.0.is_empty())
}

fn parsed(request: &CertificateSigningRequest) -> Result<Request, RequestError> {
    Request::parse(&String::from_utf8_lossy(&request.spec.request.0))
}

/// Whether a request is one that machines send by themselves. `reserved`: names and addresses of API servers, which no node gets.
pub fn recognise(request: &CertificateSigningRequest, nodes: &[Arc<Node>], reserved: &[String]) -> Option<Approval> {
    if issued(request) || ["Approved", "Denied", "Failed"].iter().any(|kind| condition(request, kind).is_some()) {
        return None;
    }
    let spec = &request.spec;
    let usages = spec.usages.as_deref().unwrap_or_default();
    let names = parsed(request).ok()?.names;
    let own = spec.username.as_deref() == Some(names.user.as_str());
    match spec.signer_name.as_str() {
        NODE_CLIENT if not_node_client(&names, usages).is_none() => Some(match own {
            true => Approval {
                rights: &["selfnodeclient", "nodeclient"],
                message: "Auto approving self kubelet client certificate after SubjectAccessReview.",
            },
            false => Approval { rights: &["nodeclient"], message: "Auto approving kubelet client certificate after SubjectAccessReview." },
        }),
        NODE_SERVING if own && not_node_serving(&names, usages).is_none() && are_its_own(&names, nodes, reserved) => Some(Approval {
            rights: &["selfnodeserver"],
            message: "Auto approving self kubelet serving certificate, whose names are those of its Node, after SubjectAccessReview.",
        }),
        _ => None,
    }
}

/// Kind and text of each address that a Node has.
fn addresses(node: &Node) -> impl Iterator<Item = (&str, &str)> {
    let all = node.status.as_ref().and_then(|status| status.addresses.as_ref());
    all.into_iter().flatten().map(|address| (address.type_.as_str(), address.address.as_str()))
}

/// An address has one form here, however it is written: `::ffff:10.0.0.7` is 10.0.0.7.
fn canonical(text: &str) -> Option<IpAddr> {
    text.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// A serving certificate lets its holder be taken for whoever has its names: they must be the node's name, which the API server has
/// checked, or an address that its Node says and nobody else has. A node writes its own addresses: no name is believed for standing there.
fn are_its_own(names: &Names, nodes: &[Arc<Node>], reserved: &[String]) -> bool {
    let Some(name) = names.user.strip_prefix(NODE_USER_PREFIX) else { return false };
    let is = |node: &Arc<Node>| node.metadata.name.as_deref() == Some(name);
    let Some(node) = nodes.iter().find(|node| is(node)) else { return false };
    let others = nodes.iter().filter(|node| !is(node)).flat_map(|node| addresses(node)).map(|(_, text)| text);
    let taken: Vec<IpAddr> = reserved.iter().map(String::as_str).chain(others).filter_map(canonical).collect();
    let is_name = |wanted: &String| {
        let of_service = wanted.ends_with(".svc") || wanted.ends_with(".svc.cluster.local");
        wanted == name && !of_service && !reserved.iter().any(|text| text.eq_ignore_ascii_case(wanted))
    };
    let own: Vec<IpAddr> =
        addresses(node).filter(|(kind, _)| matches!(*kind, "InternalIP" | "ExternalIP")).filter_map(|(_, text)| canonical(text)).collect();
    let is_address = |wanted: &IpAddr| {
        let wanted = wanted.to_canonical();
        let free = if wanted.is_loopback() {
            // Nodes have it in common, and with an API server that only its own machine reaches.
            !reserved.iter().filter_map(|text| canonical(text)).any(|address| address.is_loopback())
        } else {
            !taken.contains(&wanted)
        };
        let of_service = matches!(wanted, IpAddr::V4(address) if cluster_ip::in_range(address));
        own.contains(&wanted) && free && !of_service && !wanted.is_unspecified()
    };
    names.dns.iter().all(is_name) && names.addresses.iter().all(is_address)
}

/// What this cluster's signers do with a request now. What a person approved is signed whatever the names are.
pub fn sign(request: &CertificateSigningRequest) -> Signature {
    let decided = |kind| condition(request, kind).is_some();
    if !decided("Approved") || decided("Denied") || decided("Failed") || issued(request) {
        return Signature::None;
    }
    let spec = &request.spec;
    let signer = spec.signer_name.as_str();
    if ![API_CLIENT, NODE_CLIENT, NODE_SERVING, LEGACY].contains(&signer) {
        return Signature::None;
    }
    let usages = spec.usages.clone().unwrap_or_default();
    let refused = |message: String| Signature::Fail { reason: "SignerValidationFailure", message };
    let parsed = match parsed(request) {
        Ok(parsed) => parsed,
        Err(error) => return refused(error.to_string()),
    };
    let wrong = match signer {
        NODE_CLIENT => not_node_client(&parsed.names, &usages),
        NODE_SERVING => not_node_serving(&parsed.names, &usages),
        API_CLIENT => not_client(&usages),
        _ => None,
    };
    match wrong {
        Some(why) => refused(format!("invalid request for {signer}: {why}")),
        None => Signature::Sign { request: parsed, usages, seconds: spec.expiration_seconds.map(i64::from) },
    }
}

fn not_client(usages: &[String]) -> Option<&'static str> {
    let allowed = ["key encipherment", "digital signature", "client auth"];
    let fine = usages.iter().all(|usage| allowed.contains(&usage.as_str())) && usages.iter().any(|usage| usage == "client auth");
    (!fine).then_some("usages must be client auth, and may be digital signature and key encipherment")
}

/// When a request has done its service. None: not as far as it can be told.
pub fn expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let since = |condition: &CertificateSigningRequestCondition| {
        condition.last_update_time.as_ref().or(condition.last_transition_time.as_ref()).map(|time| time.0)
    };
    let decided = ["Denied", "Failed"].iter().find_map(|kind| condition(request, kind)).or_else(|| {
        // Approved and signed.
        condition(request, "Approved").filter(|_| issued(request))
    });
    let created = request.metadata.creation_timestamp.as_ref().map(|time| time.0)?;
    match decided {
        Some(decided) => since(decided).unwrap_or(created).checked_add(KEEP_DECIDED).ok(),
        None => created.checked_add(KEEP_PENDING).ok(),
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
            "spec": {"request": "", "signerName": NODE_SERVING, "username": "system:node:n1", "usages": ["digital signature", "server auth"]},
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
        let addresses: Vec<Value> = addresses.iter().map(|address| json!({"type": "InternalIP", "address": address})).collect();
        Arc::new(piecework_codec::from_value(json!({"metadata": {"name": name}, "status": {"addresses": addresses}})).unwrap())
    }

    /// Of a request for one name or address.
    fn names(node: &str, wanted: &str) -> Names {
        let address: Option<IpAddr> = wanted.parse().ok();
        Names {
            user: format!("{NODE_USER_PREFIX}{node}"),
            groups: Vec::new(),
            dns: if address.is_none() { vec![wanted.to_owned()] } else { Vec::new() },
            addresses: address.into_iter().collect(),
            other: false,
        }
    }

    #[test]
    fn serving_certificates_are_for_a_nodes_own_names() {
        let own = || node("n1", &["10.0.0.7", "n1"]);
        let rows = [
            (vec![own(), node("n2", &["10.0.0.8", "n2"])], "10.0.0.1", json!({}), true),
            (vec![], "", json!({}), false),
            (vec![node("n1", &["n1"])], "", json!({}), false),
            (vec![own(), node("n2", &["10.0.0.7"])], "", json!({}), false),
            (vec![own()], "N1", json!({}), false),
            (vec![own()], "10.0.0.7", json!({}), false),
            (vec![own()], "", json!({"spec": {"username": "system:node:n2"}}), false),
            (vec![own()], "", json!({"status": {"conditions": [{"type": "Denied", "status": "True"}]}}), false),
        ];
        for (nodes, reserved, more, approved) in rows {
            let reserved = vec![reserved.to_owned()];
            assert_eq!(recognise(&request(more.clone()), &nodes, &reserved).is_some(), approved, "{nodes:?} {reserved:?} {more}");
        }
        // What a node may write into its own status does not make it somebody else.
        let said =
            ["10.0.0.7", "::ffff:10.0.0.9", "*.svc", "*.default.svc", "kubernetes.default.svc.", "Kubernetes", "web.default.svc", "x"];
        let more = ["::ffff:10.96.0.1", "10.96.0.1", "10.96.3.4", "10.0.0.1", "10.0.0.8", "0.0.0.0", "127.0.0.1"];
        let nodes = [node("n1", &[&said[..], &more[..]].concat()), node("n2", &["::ffff:10.0.0.8", "127.0.0.1"])];
        let server = ["kubernetes", "kubernetes.default.svc", "::ffff:10.0.0.1", "10.96.0.1", "localhost"].map(str::to_owned);
        for wanted in ["n1", "10.0.0.7", "::ffff:10.0.0.7", "10.0.0.9", "127.0.0.1"] {
            assert!(are_its_own(&names("n1", wanted), &nodes, &server), "{wanted}");
        }
        for wanted in said[2..].iter().chain(&more[..6]).chain(&["N1", "n1.", "n2", "10.0.0.99"]) {
            assert!(!are_its_own(&names("n1", wanted), &nodes, &server), "{wanted}");
        }
        assert!(!are_its_own(&names("n1", "127.0.0.1"), &nodes, &["127.0.0.1".into()]), "the API server answers elsewhere too");
        assert!(!are_its_own(&names("web.default.svc", "web.default.svc"), &[node("web.default.svc", &[])], &[]), "a Service's name");
    }

    #[test]
    fn only_what_is_approved_and_fits_its_signer_is_signed() {
        let approved = json!({"conditions": [{"type": "Approved", "status": "True"}]});
        let with = |signer: &str, status: &Value| request(json!({"spec": {"signerName": signer}, "status": status}));
        assert_eq!(sign(&with(NODE_SERVING, &Value::Null)), Signature::None);
        assert!(matches!(sign(&with(NODE_SERVING, &approved)), Signature::Sign { .. }));
        assert!(matches!(sign(&with(LEGACY, &approved)), Signature::Sign { .. }));
        assert!(matches!(sign(&with(NODE_CLIENT, &approved)), Signature::Fail { .. }));
        assert!(matches!(sign(&with(API_CLIENT, &approved)), Signature::Fail { .. }));
        assert_eq!(sign(&with("example.com/other", &approved)), Signature::None);
        let issued = json!({"conditions": [{"type": "Approved", "status": "True"}], "certificate": "eA=="});
        assert_eq!(sign(&with(NODE_SERVING, &issued)), Signature::None);
    }

    #[test]
    fn requests_go_when_they_have_done_their_service() {
        let condition = |kind: &str| json!({"type": kind, "status": "True", "lastUpdateTime": "2026-01-01T02:00:00Z"});
        let rows = [
            (Value::Null, "2026-01-02T00:00:00Z"),
            (json!({"conditions": [condition("Approved")]}), "2026-01-02T00:00:00Z"),
            (json!({"conditions": [condition("Approved")], "certificate": "eA=="}), "2026-01-01T03:00:00Z"),
            (json!({"conditions": [condition("Denied")]}), "2026-01-01T03:00:00Z"),
            (json!({"conditions": [condition("Approved"), condition("Failed")]}), "2026-01-01T03:00:00Z"),
        ];
        for (status, at) in rows {
            assert_eq!(expiry(&request(json!({"status": status}))), Some(at.parse().unwrap()), "{status}");
        }
    }
}
