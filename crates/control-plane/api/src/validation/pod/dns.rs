//! Validates a Pod's hostname and DNS settings.

use std::net::IpAddr;

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{is_present, list, text},
        formats,
    },
};

/// Resolver limit on nameservers.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARACTERS: usize = 2048;
/// The kernel's limit on hostname length.
const MAX_HOSTNAME_BYTES: usize = 64;

/// Validates `hostAliases`.
pub fn validate_host_aliases(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, alias) in list(spec, "hostAliases").iter().enumerate() {
        let path = format!("{path}.hostAliases[{index}]");
        validate_ip(&alias["ip"], &format!("{path}.ip"), errors);
        for (name_index, name) in list(alias, "hostnames").iter().enumerate() {
            let name = name.as_str().unwrap_or("");
            errors.extend(names::validate_dns_subdomain(name).into_iter().map(|message| {
                FieldError::invalid(format!("{path}.hostnames[{name_index}]"), name, message)
            }));
        }
    }
}

/// Validates `hostnameOverride`.
pub fn validate_hostname_override(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !is_present(spec, "hostnameOverride") {
        return;
    }
    let name = text(spec, "hostnameOverride");
    let path = format!("{path}.hostnameOverride");
    for field in ["setHostnameAsFQDN", "hostNetwork"] {
        if spec[field] == true {
            errors.push(FieldError::forbidden(
                &path,
                format!("may not be specified when {field} is true"),
            ));
        }
    }
    if name.len() > MAX_HOSTNAME_BYTES {
        errors.push(FieldError::too_long(&path, MAX_HOSTNAME_BYTES));
    }
    errors.extend(
        names::validate_dns_subdomain(name)
            .into_iter()
            .map(|message| FieldError::invalid(&path, name, message)),
    );
}

/// Validates `dnsConfig`, which is required with `dnsPolicy: None`.
pub fn validate_dns_config(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let config = &spec["dnsConfig"];
    let config_path = format!("{path}.dnsConfig");
    let servers = list(config, "nameservers");
    if spec["dnsPolicy"] == "None" && !is_present(spec, "dnsConfig") {
        errors.push(FieldError::required(
            config_path,
            "must provide `dnsConfig` when `dnsPolicy` is None",
        ));
        return;
    }
    if spec["dnsPolicy"] == "None" && servers.is_empty() {
        let message = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.push(FieldError::required(format!("{config_path}.nameservers"), message));
        return;
    }
    if servers.len() > MAX_NAMESERVERS {
        let message = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        errors.push(FieldError::invalid(
            format!("{config_path}.nameservers"),
            config["nameservers"].clone(),
            message,
        ));
    }
    for (index, server) in servers.iter().enumerate() {
        validate_ip(server, &format!("{config_path}.nameservers[{index}]"), errors);
    }
    let searches: Vec<&str> = list(config, "searches").iter().filter_map(Value::as_str).collect();
    if searches.len() > MAX_SEARCHES {
        let message = format!("must not have more than {MAX_SEARCHES} search paths");
        errors.push(FieldError::invalid(
            format!("{config_path}.searches"),
            config["searches"].clone(),
            message,
        ));
    }
    if searches.join(" ").len() > MAX_SEARCH_CHARACTERS {
        let message = format!(
            "must not have more than {MAX_SEARCH_CHARACTERS} characters (including spaces) in the \
             search list"
        );
        errors.push(FieldError::invalid(
            format!("{config_path}.searches"),
            config["searches"].clone(),
            message,
        ));
    }
    // "." means no search domain.
    for (index, domain) in searches.iter().enumerate().filter(|(_, domain)| **domain != ".") {
        let domain = domain.strip_suffix('.').unwrap_or(domain);
        let path = format!("{config_path}.searches[{index}]");
        errors.extend(
            formats::validate_search_domain(domain)
                .into_iter()
                .map(|message| FieldError::invalid(&path, domain, message)),
        );
    }
    for (index, option) in list(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.push(FieldError::required(
                format!("{config_path}.options[{index}]"),
                "must not be empty",
            ));
        }
    }
}

pub(super) fn validate_ip(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let text = value.as_str().unwrap_or("");
    if text.parse::<IpAddr>().is_err() {
        errors.push(FieldError::invalid(
            path,
            text,
            "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        ));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn names_and_resolvers() {
        let servers =
            |count: usize| (0..count).map(|number| format!("192.0.2.{number}")).collect::<Vec<_>>();
        let domains = |count: usize, domain: &str| vec![domain.to_owned(); count];
        let rows = [
            (json!({}), vec![]),
            (
                json!({
                    "dnsPolicy": "None",
                    "dnsConfig": {
                        "nameservers": ["192.0.2.1", "fd00::1"],
                        "searches": [".", "a.example.", "_tcp.b"],
                    },
                }),
                vec![],
            ),
            (
                json!({"dnsPolicy": "None"}),
                vec!["s.dnsConfig: Required value: must provide `dnsConfig`"],
            ),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {}}),
                vec!["s.dnsConfig.nameservers: Required value: must provide at least one"],
            ),
            (
                json!({"dnsConfig": {"nameservers": servers(4)}}),
                vec!["s.dnsConfig.nameservers: Invalid value"],
            ),
            (
                json!({"dnsConfig": {"nameservers": ["x"]}}),
                vec!["s.dnsConfig.nameservers[0]: Invalid value: \"x\": must be a valid IP"],
            ),
            (
                json!({"dnsConfig": {"searches": domains(33, "a")}}),
                vec!["s.dnsConfig.searches: Invalid value"],
            ),
            (
                json!({"dnsConfig": {"searches": domains(10, &"a.".repeat(120))}}),
                vec!["s.dnsConfig.searches: Invalid value"],
            ),
            (
                json!({"dnsConfig": {"searches": ["-x y"]}}),
                vec!["s.dnsConfig.searches[0]: Invalid value: \"-x y\""],
            ),
            (
                json!({"dnsConfig": {"options": [{"value": "1"}]}}),
                vec!["s.dnsConfig.options[0]: Required value"],
            ),
            (json!({"hostAliases": [{"ip": "192.0.2.1", "hostnames": ["a.b"]}]}), vec![]),
            (
                json!({"hostAliases": [{"ip": "nowhere", "hostnames": ["A"]}]}),
                vec![
                    "s.hostAliases[0].ip: Invalid value: \"nowhere\"",
                    "s.hostAliases[0].hostnames[0]: Invalid value: \"A\"",
                ],
            ),
            (json!({"hostnameOverride": "a.b"}), vec![]),
            (json!({"hostnameOverride": "A"}), vec!["s.hostnameOverride: Invalid value: \"A\""]),
            (
                json!({"hostnameOverride": "a.".repeat(40) + "b"}),
                vec!["s.hostnameOverride: Too long"],
            ),
            (
                json!({"hostnameOverride": "a", "hostNetwork": true, "setHostnameAsFQDN": true}),
                vec![
                    "s.hostnameOverride: Forbidden: may not be specified when setHostnameAsFQDN",
                    "s.hostnameOverride: Forbidden: may not be specified when hostNetwork",
                ],
            ),
        ];
        for (spec, expected) in rows {
            let mut errors = vec![];
            validate_dns_config(&spec, "s", &mut errors);
            validate_hostname_override(&spec, "s", &mut errors);
            validate_host_aliases(&spec, "s", &mut errors);
            let actual: Vec<String> = errors
                .iter()
                .map(|error| format!("{}: {}", error.path, error.format_body()))
                .collect();
            let matches = actual.len() == expected.len()
                && actual
                    .iter()
                    .zip(&expected)
                    .all(|(actual, expected)| actual.starts_with(expected));
            assert!(matches, "{spec}: {actual:#?}");
        }
    }
}
