//! Rules of a Pod's names and of how it finds others' (upstream's validation of PodSpec).
//!
//! In: the spec and its path. Out: field errors. Never: whether a name or server exists.

use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{list, present, text},
        formats,
    },
};
use piecework_json::Value;
use std::net::IpAddr;

/// What resolvers take.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARACTERS: usize = 2048;
/// Longest host name of the kernel.
const MAX_HOSTNAME_BYTES: usize = 64;

/// `hostAliases`.
pub fn aliases(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (index, alias) in list(spec, "hostAliases").iter().enumerate() {
        let path = format!("{path}.hostAliases[{index}]");
        address(&alias["ip"], &format!("{path}.ip"), errors);
        for (at, name) in list(alias, "hostnames").iter().enumerate() {
            let name = name.as_str().unwrap_or("");
            errors.extend(
                names::dns_subdomain(name).into_iter().map(|why| FieldError::invalid(format!("{path}.hostnames[{at}]"), name, why)),
            );
        }
    }
}

/// `hostnameOverride`.
pub fn hostname_override(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !present(spec, "hostnameOverride") {
        return;
    }
    let (name, path) = (text(spec, "hostnameOverride"), format!("{path}.hostnameOverride"));
    for field in ["setHostnameAsFQDN", "hostNetwork"] {
        if spec[field] == true {
            errors.push(FieldError::forbidden(&path, format!("may not be specified when {field} is true")));
        }
    }
    if name.len() > MAX_HOSTNAME_BYTES {
        errors.push(FieldError::too_long(&path, MAX_HOSTNAME_BYTES));
    }
    errors.extend(names::dns_subdomain(name).into_iter().map(|why| FieldError::invalid(&path, name, why)));
}

/// `dnsConfig`, which `dnsPolicy: None` needs.
pub fn resolvers(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let (config, at) = (&spec["dnsConfig"], format!("{path}.dnsConfig"));
    let servers = list(config, "nameservers");
    if spec["dnsPolicy"] == "None" && !present(spec, "dnsConfig") {
        errors.push(FieldError::required(at, "must provide `dnsConfig` when `dnsPolicy` is None"));
        return;
    }
    if spec["dnsPolicy"] == "None" && servers.is_empty() {
        let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.push(FieldError::required(format!("{at}.nameservers"), why));
        return;
    }
    if servers.len() > MAX_NAMESERVERS {
        let why = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        errors.push(FieldError::invalid(format!("{at}.nameservers"), config["nameservers"].clone(), why));
    }
    for (index, server) in servers.iter().enumerate() {
        address(server, &format!("{at}.nameservers[{index}]"), errors);
    }
    let searches: Vec<&str> = list(config, "searches").iter().filter_map(Value::as_str).collect();
    if searches.len() > MAX_SEARCHES {
        let why = format!("must not have more than {MAX_SEARCHES} search paths");
        errors.push(FieldError::invalid(format!("{at}.searches"), config["searches"].clone(), why));
    }
    if searches.join(" ").len() > MAX_SEARCH_CHARACTERS {
        let why = format!("must not have more than {MAX_SEARCH_CHARACTERS} characters (including spaces) in the search list");
        errors.push(FieldError::invalid(format!("{at}.searches"), config["searches"].clone(), why));
    }
    // "." stands for no search at all.
    for (index, domain) in searches.iter().enumerate().filter(|(_, domain)| **domain != ".") {
        let domain = domain.strip_suffix('.').unwrap_or(domain);
        let path = format!("{at}.searches[{index}]");
        errors.extend(formats::search_domain(domain).into_iter().map(|why| FieldError::invalid(&path, domain, why)));
    }
    for (index, option) in list(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.push(FieldError::required(format!("{at}.options[{index}]"), "must not be empty"));
        }
    }
}

pub(super) fn address(value: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let text = value.as_str().unwrap_or("");
    if text.parse::<IpAddr>().is_err() {
        errors.push(FieldError::invalid(path, text, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn names_and_resolvers() {
        let many = |count: usize| (0..count).map(|number| format!("192.0.2.{number}")).collect::<Vec<_>>();
        let domains = |count: usize, domain: &str| vec![domain.to_owned(); count];
        let rows = [
            (json!({}), vec![]),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1", "fd00::1"], "searches": [".", "a.example.", "_tcp.b"]}}),
                vec![],
            ),
            (json!({"dnsPolicy": "None"}), vec!["s.dnsConfig: Required value: must provide `dnsConfig`"]),
            (json!({"dnsPolicy": "None", "dnsConfig": {}}), vec!["s.dnsConfig.nameservers: Required value: must provide at least one"]),
            (json!({"dnsConfig": {"nameservers": many(4)}}), vec!["s.dnsConfig.nameservers: Invalid value"]),
            (json!({"dnsConfig": {"nameservers": ["x"]}}), vec!["s.dnsConfig.nameservers[0]: Invalid value: \"x\": must be a valid IP"]),
            (json!({"dnsConfig": {"searches": domains(33, "a")}}), vec!["s.dnsConfig.searches: Invalid value"]),
            (json!({"dnsConfig": {"searches": domains(10, &"a.".repeat(120))}}), vec!["s.dnsConfig.searches: Invalid value"]),
            (json!({"dnsConfig": {"searches": ["-x y"]}}), vec!["s.dnsConfig.searches[0]: Invalid value: \"-x y\""]),
            (json!({"dnsConfig": {"options": [{"value": "1"}]}}), vec!["s.dnsConfig.options[0]: Required value"]),
            (json!({"hostAliases": [{"ip": "192.0.2.1", "hostnames": ["a.b"]}]}), vec![]),
            (
                json!({"hostAliases": [{"ip": "nowhere", "hostnames": ["A"]}]}),
                vec!["s.hostAliases[0].ip: Invalid value: \"nowhere\"", "s.hostAliases[0].hostnames[0]: Invalid value: \"A\""],
            ),
            (json!({"hostnameOverride": "a.b"}), vec![]),
            (json!({"hostnameOverride": "A"}), vec!["s.hostnameOverride: Invalid value: \"A\""]),
            (json!({"hostnameOverride": "a.".repeat(40) + "b"}), vec!["s.hostnameOverride: Too long"]),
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
            resolvers(&spec, "s", &mut errors);
            hostname_override(&spec, "s", &mut errors);
            aliases(&spec, "s", &mut errors);
            let found: Vec<String> = errors.iter().map(|error| format!("{}: {}", error.path, error.body())).collect();
            let fits = found.len() == expected.len() && found.iter().zip(&expected).all(|(found, expected)| found.starts_with(expected));
            assert!(fits, "{spec}: {found:#?}");
        }
    }
}
