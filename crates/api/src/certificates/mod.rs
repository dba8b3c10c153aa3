//! What certificates.k8s.io speaks of: signers, and requests as certificate authorities read them.
//!
//! In: `spec.request` of a CertificateSigningRequest. Out: who asks for what. Never: a signature made; a judgement whether it should be.

pub mod request;

pub use request::{Names, Request, RequestError};

/// Client certificates of anybody for the API server.
pub const API_CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// Client certificates of nodes for the API server.
pub const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Serving certificates of nodes.
pub const NODE_SERVING: &str = "kubernetes.io/kubelet-serving";
/// Anything, without a promise of what it is good for.
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";

/// Group of node agents.
pub const NODES: &str = "system:nodes";
/// What the user names of node agents begin with.
pub const NODE_USER_PREFIX: &str = "system:node:";
/// Shortest validity that may be asked for, in seconds (API reference, CertificateSigningRequestSpec).
pub const LEAST_EXPIRATION_SECONDS: i64 = 600;

/// Usages of a node's client certificate; the first may be missing (keys of elliptic curves encipher nothing).
pub const NODE_CLIENT_USAGES: [&str; 3] = ["key encipherment", "digital signature", "client auth"];
/// The same of its serving certificate.
pub const NODE_SERVING_USAGES: [&str; 3] = ["key encipherment", "digital signature", "server auth"];

/// Exactly these usages, in any order, the first perhaps missing.
pub fn usages_are(usages: &[String], wanted: [&str; 3]) -> bool {
    let has = |name: &str| usages.iter().any(|usage| usage == name);
    usages.iter().all(|usage| wanted.contains(&usage.as_str())) && has(wanted[1]) && has(wanted[2])
}

/// Why a request is not one for a node's client certificate (upstream's rules of that signer). None: it is.
pub fn not_node_client(names: &Names, usages: &[String]) -> Option<&'static str> {
    if names.groups != [NODES] {
        return Some("subject organization is not system:nodes");
    }
    if !names.dns.is_empty() || !names.addresses.is_empty() {
        return Some("DNS and IP subjectAltNames are not allowed");
    }
    if names.other {
        return Some("email and URI subjectAltNames are not allowed");
    }
    if !names.user.starts_with(NODE_USER_PREFIX) {
        return Some("subject common name does not begin with system:node:");
    }
    (!usages_are(usages, NODE_CLIENT_USAGES))
        .then_some("usages did not match [digital signature, client auth], perhaps with key encipherment")
}

/// The same for a node's serving certificate.
pub fn not_node_serving(names: &Names, usages: &[String]) -> Option<&'static str> {
    if names.groups != [NODES] {
        return Some("subject organization is not system:nodes");
    }
    if names.dns.is_empty() && names.addresses.is_empty() {
        return Some("at least one DNS or IP subjectAltName is required");
    }
    if names.other {
        return Some("email and URI subjectAltNames are not allowed");
    }
    if !names.user.starts_with(NODE_USER_PREFIX) {
        return Some("subject common name does not begin with system:node:");
    }
    (!usages_are(usages, NODE_SERVING_USAGES))
        .then_some("usages did not match [digital signature, server auth], perhaps with key encipherment")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_nodes() {
        let names = |user: &str, groups: &[&str], dns: &[&str]| Names {
            user: user.into(),
            groups: groups.iter().map(|group| (*group).into()).collect(),
            dns: dns.iter().map(|name| (*name).into()).collect(),
            ..Names::default()
        };
        let list = |usages: &[&str]| usages.iter().map(|usage| (*usage).to_owned()).collect::<Vec<_>>();
        let client = list(&["digital signature", "client auth"]);
        let serving = list(&["server auth", "digital signature", "key encipherment"]);
        let rows = [
            (names("system:node:a", &[NODES], &[]), &client, true, false),
            (names("system:node:a", &[NODES], &["a"]), &serving, false, true),
            (names("system:node:a", &[NODES], &["a"]), &client, false, false),
            (names("system:node:a", &[NODES], &[]), &serving, false, false),
            (names("system:node:a", &[NODES, "system:masters"], &[]), &client, false, false),
            (names("eve", &[NODES], &[]), &client, false, false),
            (Names { other: true, ..names("system:node:a", &[NODES], &["a"]) }, &serving, false, false),
        ];
        for (names, usages, is_client, is_serving) in rows {
            let got = (not_node_client(&names, usages).is_none(), not_node_serving(&names, usages).is_none());
            assert_eq!(got, (is_client, is_serving), "{names:?} {usages:?}");
        }
        assert!(!usages_are(&list(&["digital signature", "client auth", "server auth"]), NODE_CLIENT_USAGES));
        assert!(!usages_are(&list(&["client auth"]), NODE_CLIENT_USAGES));
    }
}
