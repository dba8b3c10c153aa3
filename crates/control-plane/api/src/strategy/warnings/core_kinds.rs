//! Warnings for valid but likely unintended Secrets, Services and claims. They never include secret
//! data.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use piecework_json::Value;

use crate::{admission::storage_class::LEGACY_CLASS_ANNOTATION, meta, quantity::Quantity};

pub(crate) fn check_secret(secret: &Value) -> Vec<String> {
    if secret["type"] == "kubernetes.io/tls" {
        check_key_pair(&secret["data"]).into_iter().collect()
    } else {
        vec![]
    }
}

pub(crate) fn check_service(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let mut warnings = vec![];
    if spec["type"] != "ExternalName"
        && spec["externalName"].as_str().is_some_and(|name| !name.is_empty())
    {
        warnings
            .push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if spec["loadBalancerSourceRanges"].as_array().is_some_and(|ranges| !ranges.is_empty()) {
        warnings.push(
            "spec.loadBalancerSourceRanges: piecework has no load balancer, and node \
             ports are open to all clients"
                .to_owned(),
        );
    }
    warnings
}

pub(crate) fn check_claim(claim: &Value) -> Vec<String> {
    let mut warnings = vec![];
    if meta::annotations(claim)
        .is_some_and(|annotations| annotations.contains_key(LEGACY_CLASS_ANNOTATION))
    {
        warnings.push(format!(
            "metadata.annotations[{LEGACY_CLASS_ANNOTATION}]: deprecated since \
             v1.8; use \"storageClassName\" attribute instead"
        ));
    }
    for field in ["requests", "limits"] {
        let amount = claim["spec"]["resources"][field]["storage"].as_str().unwrap_or("0");
        if Quantity::parse(amount).is_ok_and(|parsed| !parsed.is_integer()) {
            warnings.push(format!(
                "spec.resources.{field}[storage]: fractional byte value \
                 {amount:?} is invalid, must be an integer"
            ));
        }
    }
    warnings
}

/// Checks that a certificate and a key are present, without verifying that they match.
fn check_key_pair(data: &Value) -> Option<String> {
    let types = |key: &str| {
        parse_pem_block_types(
            &BASE64.decode(data[key].as_str().unwrap_or_default()).unwrap_or_default(),
        )
    };
    let certificate = types("tls.crt");
    let key = types("tls.key");
    let is_key = |name: &String| name.ends_with("PRIVATE KEY");
    let message = if !certificate.iter().any(|name| name == "CERTIFICATE") {
        match certificate.as_slice() {
            [] => "failed to find any PEM data in certificate input".to_owned(),
            [block_type] if is_key(block_type) => {
                "failed to find certificate PEM data in certificate input, but did find a private \
                 key; PEM inputs may have been switched"
                    .to_owned()
            }
            block_types => format!(
                "failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM \
                 blocks of the following types: [{}]",
                block_types.join(" ")
            ),
        }
    } else if !key.iter().any(is_key) {
        match key.as_slice() {
            [] => "failed to find any PEM data in key input".to_owned(),
            [block_type] if block_type == "CERTIFICATE" => {
                "found a certificate rather than a key in the PEM for the private key".to_owned()
            }
            block_types => format!(
                "failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after \
                 skipping PEM blocks of the following types: [{}]",
                block_types.join(" ")
            ),
        }
    } else {
        return None;
    };
    Some(format!("tls: {message}"))
}

/// Returns the types of the PEM blocks in `text`.
fn parse_pem_block_types(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    text.lines()
        .filter_map(|line| {
            Some(line.trim().strip_prefix("-----BEGIN ")?.strip_suffix("-----")?.to_owned())
        })
        .collect()
}

/// Returns the warnings for a PersistentVolume.
pub(crate) fn check_volume(volume: &Value) -> Vec<String> {
    let warning = "spec.persistentVolumeReclaimPolicy: piecework treats the deprecated Recycle \
        policy as Retain: a released volume keeps its data and is not bound again";
    let recycles = volume["spec"]["persistentVolumeReclaimPolicy"] == "Recycle";
    Vec::from_iter(recycles.then(|| warning.to_owned()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::kinds::by_kind;

    #[test]
    fn warns_about_secrets_and_claims() {
        let pem = |name: &str| {
            BASE64.encode(format!("-----BEGIN {name}-----\nAA==\n-----END {name}-----\n"))
        };
        let tls = |certificate: String, key: String| {
            json!({
                "type": "kubernetes.io/tls",
                "data": {"tls.crt": certificate, "tls.key": key},
            })
        };
        let claim =
            |amount: &str| json!({"spec": {"resources": {"requests": {"storage": amount}}}});
        let rows = [
            ("Secret", tls(pem("CERTIFICATE"), pem("EC PRIVATE KEY")), ""),
            (
                "Secret",
                tls(String::new(), String::new()),
                "tls: failed to find any PEM data in certificate input",
            ),
            (
                "Secret",
                tls(pem("CERTIFICATE"), String::new()),
                "tls: failed to find any PEM data in key input",
            ),
            (
                "Secret",
                tls(pem("CERTIFICATE"), pem("CERTIFICATE")),
                "tls: found a certificate rather than a key in the PEM for the private key",
            ),
            ("PersistentVolumeClaim", claim("1Gi"), ""),
            (
                "PersistentVolumeClaim",
                claim("1500m"),
                "spec.resources.requests[storage]: fractional byte value \"1500m\" is invalid, \
                 must be an integer",
            ),
        ];
        for (kind, object, expected) in rows {
            assert_eq!(
                (by_kind("v1", kind).unwrap().strategy.warn_on_create)(&object).join("; "),
                expected,
                "{object}"
            );
        }
    }
}
