//! Signer names and request checks for `certificates.k8s.io`.
//!
//! Approval and signing are done by controllers.

pub mod request;

pub use request::{Request, RequestError, SubjectNames};

/// Signer for general API server client certificates.
pub const API_CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// Signer for node client certificates.
pub const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signer for node serving certificates.
pub const NODE_SERVING: &str = "kubernetes.io/kubelet-serving";
/// Legacy signer with no trust guarantees.
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";

/// Group of node agents.
pub const NODES: &str = "system:nodes";
/// User name prefix of node agents.
pub const NODE_USER_PREFIX: &str = "system:node:";
/// Minimum `spec.expirationSeconds` (API reference, CertificateSigningRequestSpec).
pub const MIN_EXPIRATION_SECONDS: i64 = 600;

/// Usages of a node client certificate. The first is optional because elliptic curve keys do not
/// support it.
pub const NODE_CLIENT_USAGES: [&str; 3] = ["key encipherment", "digital signature", "client auth"];
/// Usages of a node serving certificate. The first is optional.
pub const NODE_SERVING_USAGES: [&str; 3] = ["key encipherment", "digital signature", "server auth"];

/// Returns true if `usages` equals `expected` in any order, with the first expected usage optional.
pub fn usages_match(usages: &[String], expected: [&str; 3]) -> bool {
    let has = |name: &str| usages.iter().any(|usage| usage == name);
    usages.iter().all(|usage| expected.contains(&usage.as_str()))
        && has(expected[1])
        && has(expected[2])
}

/// Returns the upstream rule for node client certificates that the request violates, if any.
pub fn find_node_client_violation(names: &SubjectNames, usages: &[String]) -> Option<&'static str> {
    if names.groups != [NODES] {
        return Some("subject organization is not system:nodes");
    }
    if !names.dns.is_empty() || !names.addresses.is_empty() {
        return Some("DNS and IP subjectAltNames are not allowed");
    }
    if names.has_other_sans {
        return Some("email and URI subjectAltNames are not allowed");
    }
    if !names.user.starts_with(NODE_USER_PREFIX) {
        return Some("subject common name does not begin with system:node:");
    }
    (!usages_match(usages, NODE_CLIENT_USAGES)).then_some(
        "usages did not match [digital signature, client auth], optionally with key encipherment",
    )
}

/// Returns the upstream rule for node serving certificates that the request violates, if any.
pub fn find_node_serving_violation(
    names: &SubjectNames,
    usages: &[String],
) -> Option<&'static str> {
    if names.groups != [NODES] {
        return Some("subject organization is not system:nodes");
    }
    if names.dns.is_empty() && names.addresses.is_empty() {
        return Some("at least one DNS or IP subjectAltName is required");
    }
    if names.has_other_sans {
        return Some("email and URI subjectAltNames are not allowed");
    }
    if !names.user.starts_with(NODE_USER_PREFIX) {
        return Some("subject common name does not begin with system:node:");
    }
    (!usages_match(usages, NODE_SERVING_USAGES)).then_some(
        "usages did not match [digital signature, server auth], optionally with key encipherment",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_node_requests() {
        let names = |user: &str, groups: &[&str], dns: &[&str]| SubjectNames {
            user: user.into(),
            groups: groups.iter().map(|group| (*group).into()).collect(),
            dns: dns.iter().map(|name| (*name).into()).collect(),
            ..SubjectNames::default()
        };
        let list =
            |usages: &[&str]| usages.iter().map(|usage| (*usage).to_owned()).collect::<Vec<_>>();
        let client = list(&["digital signature", "client auth"]);
        let serving = list(&["server auth", "digital signature", "key encipherment"]);
        let rows = [
            (names("system:node:a", &[NODES], &[]), &client, true, false),
            (names("system:node:a", &[NODES], &["a"]), &serving, false, true),
            (names("system:node:a", &[NODES], &["a"]), &client, false, false),
            (names("system:node:a", &[NODES], &[]), &serving, false, false),
            (names("system:node:a", &[NODES, "system:masters"], &[]), &client, false, false),
            (names("eve", &[NODES], &[]), &client, false, false),
            (
                SubjectNames { has_other_sans: true, ..names("system:node:a", &[NODES], &["a"]) },
                &serving,
                false,
                false,
            ),
        ];
        for (names, usages, is_client, is_serving) in rows {
            let actual = (
                find_node_client_violation(&names, usages).is_none(),
                find_node_serving_violation(&names, usages).is_none(),
            );
            assert_eq!(actual, (is_client, is_serving), "{names:?} {usages:?}");
        }
        assert!(!usages_match(
            &list(&["digital signature", "client auth", "server auth"]),
            NODE_CLIENT_USAGES
        ));
        assert!(!usages_match(&list(&["client auth"]), NODE_CLIENT_USAGES));
    }
}
