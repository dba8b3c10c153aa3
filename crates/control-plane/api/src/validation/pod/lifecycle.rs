//! Validates a container's probes, lifecycle hooks and restart policy (spec/jobs.md 9.3, 9.10).

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    defaults::TERMINATION_GRACE_PERIOD_SECONDS,
    status::FieldError,
    validation::meta::{
        fields::{check_non_negative, check_one_of, int, is_present, list, text},
        formats,
    },
};

/// Maximum number of restart rules per container (KEP-5307).
const MAX_RESTART_RULES: usize = 20;
/// Maximum number of exit codes per restart rule.
const MAX_EXIT_CODES: usize = 255;
/// Highest port number.
const MAX_PORT: i64 = 65_535;
/// Standard Linux signals allowed in `lifecycle.stopSignal`.
const SIGNALS: &[&str] = &[
    "SIGABRT",
    "SIGALRM",
    "SIGBUS",
    "SIGCHLD",
    "SIGCLD",
    "SIGCONT",
    "SIGFPE",
    "SIGHUP",
    "SIGILL",
    "SIGINT",
    "SIGIO",
    "SIGIOT",
    "SIGKILL",
    "SIGPIPE",
    "SIGPOLL",
    "SIGPROF",
    "SIGPWR",
    "SIGQUIT",
    "SIGSEGV",
    "SIGSTKFLT",
    "SIGSTOP",
    "SIGSYS",
    "SIGTERM",
    "SIGTRAP",
    "SIGTSTP",
    "SIGTTIN",
    "SIGTTOU",
    "SIGURG",
    "SIGUSR1",
    "SIGUSR2",
    "SIGVTALRM",
    "SIGWINCH",
    "SIGXCPU",
    "SIGXFSZ",
];
/// Real-time signals as `(base name, sign, maximum offset)`.
const REAL_TIME: [(&str, char, u32); 2] = [("SIGRTMIN", '+', 15), ("SIGRTMAX", '-', 14)];

/// Validates the hooks and probes of an app container or sidecar.
pub fn validate(spec: &Value, container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let lifecycle = &container["lifecycle"];
    for hook in ["postStart", "preStop"] {
        if is_present(lifecycle, hook) {
            validate_handler(
                spec,
                &lifecycle[hook],
                &["exec", "httpGet", "tcpSocket", "sleep"],
                &format!("{path}.lifecycle.{hook}"),
                errors,
            );
        }
    }
    validate_stop_signal(spec, lifecycle, &format!("{path}.lifecycle.stopSignal"), errors);
    for field in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if is_present(container, field) {
            validate_probe(spec, &container[field], field, &format!("{path}.{field}"), errors);
        }
    }
}

fn validate_probe(
    spec: &Value,
    probe: &Value,
    field: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    validate_handler(spec, probe, &["exec", "httpGet", "tcpSocket", "grpc"], path, errors);
    for number in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        check_non_negative(probe, path, number, errors);
    }
    let grace = int(probe, "terminationGracePeriodSeconds");
    let grace_path = format!("{path}.terminationGracePeriodSeconds");
    if let Some(seconds) = grace.filter(|seconds| *seconds <= 0) {
        errors.push(FieldError::invalid(&grace_path, seconds, "must be greater than 0"));
    }
    if field == "readinessProbe" {
        errors.extend(grace.map(|seconds| {
            FieldError::invalid(grace_path, seconds, "must not be set for readinessProbes")
        }));
    } else if let Some(threshold) =
        int(probe, "successThreshold").filter(|threshold| *threshold != 1)
    {
        errors.push(FieldError::invalid(
            format!("{path}.successThreshold"),
            threshold,
            "must be 1",
        ));
    }
}

/// Checks that exactly one of `kinds` is set, and validates the first that is.
fn validate_handler(
    spec: &Value,
    handler: &Value,
    kinds: &[&str],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let specified: Vec<&&str> = kinds.iter().filter(|kind| is_present(handler, kind)).collect();
    if specified.is_empty() {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
    for (count, kind) in specified.into_iter().enumerate() {
        let action = &handler[*kind];
        let path = format!("{path}.{kind}");
        if count > 0 {
            errors.push(FieldError::forbidden(path, "may not specify more than 1 handler type"));
            continue;
        }
        match *kind {
            "exec" if list(action, "command").is_empty() => {
                errors.push(FieldError::required(format!("{path}.command"), ""))
            }
            "httpGet" => validate_http_get(action, &path, errors),
            "tcpSocket" | "grpc" => validate_port(&action["port"], &format!("{path}.port"), errors),
            "sleep" => validate_sleep(spec, action, &path, errors),
            _ => {}
        }
    }
}

fn validate_http_get(action: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if text(action, "path").is_empty() {
        errors.push(FieldError::required(format!("{path}.path"), ""));
    }
    validate_port(&action["port"], &format!("{path}.port"), errors);
    check_one_of(action, path, "scheme", &["HTTP", "HTTPS"], errors);
    for header in list(action, "httpHeaders") {
        let name = text(header, "name");
        errors.extend(
            formats::validate_header_name(name)
                .into_iter()
                .map(|message| FieldError::invalid(format!("{path}.httpHeaders"), name, message)),
        );
    }
}

fn validate_port(port: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match port {
        Value::String(name) => {
            errors.extend(
                formats::validate_port_name(name)
                    .into_iter()
                    .map(|message| FieldError::invalid(path, name.as_str(), message)),
            );
        }
        Value::Number(number)
            if number.as_i64().is_some_and(|number| (1..=MAX_PORT).contains(&number)) => {}
        other => {
            let value = if other.is_null() { Value::from(0) } else { other.clone() };
            errors.push(FieldError::invalid(
                path,
                value,
                format!("must be between 1 and {MAX_PORT}, inclusive"),
            ));
        }
    }
}

fn validate_sleep(spec: &Value, action: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let grace =
        int(spec, "terminationGracePeriodSeconds").unwrap_or(TERMINATION_GRACE_PERIOD_SECONDS);
    let seconds = int(action, "seconds").unwrap_or(0);
    if !(0..=grace).contains(&seconds) {
        let detail =
            format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
        errors.push(FieldError::invalid(path, seconds, detail));
    }
}

fn validate_stop_signal(spec: &Value, lifecycle: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let signal = text(lifecycle, "stopSignal");
    if signal.is_empty() {
        return;
    }
    let allowed = list_signal_names();
    if text(&spec["os"], "name").is_empty() {
        errors.push(FieldError::forbidden(
            path,
            "may not be set for containers with empty `spec.os.name`",
        ));
    } else if !allowed.contains(signal) {
        let allowed: Vec<&str> = allowed.iter().map(String::as_str).collect();
        errors.push(FieldError::not_supported(path, signal, &allowed));
    }
}

/// Returns all allowed signal names, sorted.
fn list_signal_names() -> BTreeSet<String> {
    let real_time = REAL_TIME.iter().flat_map(|(name, sign, max_offset)| {
        std::iter::once((*name).to_owned())
            .chain((1..=*max_offset).map(move |offset| format!("{name}{sign}{offset}")))
    });
    SIGNALS.iter().map(|name| (*name).to_owned()).chain(real_time).collect()
}

/// Validates the container's own restart policy and rules.
pub fn validate_restart_policy(container: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let rules = list(container, "restartPolicyRules");
    if text(container, "restartPolicy").is_empty() && !rules.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.restartPolicy"),
            "must specify restartPolicy when restart rules are used",
        ));
    }
    check_one_of(container, path, "restartPolicy", &["Always", "Never", "OnFailure"], errors);
    let path = format!("{path}.restartPolicyRules");
    if rules.len() > MAX_RESTART_RULES {
        errors.push(FieldError::too_many(&path, rules.len(), MAX_RESTART_RULES));
    }
    for (index, rule) in rules.iter().enumerate() {
        let path = format!("{path}[{index}]");
        require_one_of(rule, "action", &["Restart", "RestartAllContainers"], &path, errors);
        let codes = &rule["exitCodes"];
        let path = format!("{path}.exitCodes");
        if codes.is_null() {
            errors.push(FieldError::required(path, "must be specified"));
            continue;
        }
        require_one_of(codes, "operator", &["In", "NotIn"], &path, errors);
        if list(codes, "values").len() > MAX_EXIT_CODES {
            errors.push(FieldError::too_many(
                format!("{path}.values"),
                list(codes, "values").len(),
                MAX_EXIT_CODES,
            ));
        }
    }
}

/// Requires the field to be set to one of `allowed`.
fn require_one_of(
    object: &Value,
    field: &str,
    allowed: &[&str],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if !allowed.contains(&text(object, field)) {
        errors.push(FieldError::not_supported(
            format!("{path}.{field}"),
            text(object, field),
            allowed,
        ));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    fn collect_errors(container: Value) -> Vec<String> {
        let mut errors = vec![];
        let spec = json!({"terminationGracePeriodSeconds": 10, "os": {"name": "linux"}});
        validate(&spec, &container, "c", &mut errors);
        validate_restart_policy(&container, "c", &mut errors);
        errors.iter().map(|error| format!("{}: {}", error.path, error.format_body())).collect()
    }

    #[test]
    fn probes_hooks_and_rules() {
        let rows: Vec<(Value, Vec<&str>)> = vec![
            (
                json!({
                    "livenessProbe": {"exec": {"command": ["a"]}},
                    "readinessProbe": {"httpGet": {"path": "/", "port": "web"}},
                }),
                vec![],
            ),
            (
                json!({"startupProbe": {"grpc": {"port": 9}, "terminationGracePeriodSeconds": 1}}),
                vec![],
            ),
            (
                json!({"livenessProbe": {}}),
                vec!["c.livenessProbe: Required value: must specify a handler type"],
            ),
            (
                json!({"livenessProbe": {"exec": {"command": ["a"]}, "tcpSocket": {"port": 1}}}),
                vec![
                    "c.livenessProbe.tcpSocket: Forbidden: may not specify more than 1 handler \
                     type",
                ],
            ),
            (
                json!({"livenessProbe": {"exec": {}}}),
                vec!["c.livenessProbe.exec.command: Required"],
            ),
            (
                json!({"livenessProbe": {"tcpSocket": {"port": 0}}}),
                vec!["c.livenessProbe.tcpSocket.port: Invalid value: 0"],
            ),
            (
                json!({"livenessProbe": {"tcpSocket": {"port": "UP"}}}),
                vec![
                    "c.livenessProbe.tcpSocket.port: Invalid value: \"UP\": must contain only",
                    "c.livenessProbe.tcpSocket.port: Invalid value: \"UP\": must contain at least \
                     one letter (a-z)",
                ],
            ),
            (
                json!({"livenessProbe": {"grpc": {}}}),
                vec!["c.livenessProbe.grpc.port: Invalid value: 0"],
            ),
            (
                json!({
                    "livenessProbe": {
                        "tcpSocket": {"port": 1},
                        "successThreshold": 2,
                        "periodSeconds": -1,
                        "terminationGracePeriodSeconds": 0,
                    },
                }),
                vec![
                    "c.livenessProbe.periodSeconds: Invalid value: -1",
                    "c.livenessProbe.terminationGracePeriodSeconds: Invalid value: 0: must be \
                     greater than 0",
                    "c.livenessProbe.successThreshold: Invalid value: 2: must be 1",
                ],
            ),
            (
                json!({
                    "readinessProbe": {
                        "tcpSocket": {"port": 1},
                        "successThreshold": 2,
                        "terminationGracePeriodSeconds": 5,
                    },
                }),
                vec![
                    "c.readinessProbe.terminationGracePeriodSeconds: Invalid value: 5: must not \
                     be set for readinessProbes",
                ],
            ),
            (
                json!({
                    "readinessProbe": {
                        "httpGet": {"port": 1, "scheme": "FTP", "httpHeaders": [{"name": "a b"}]},
                    },
                }),
                vec![
                    "c.readinessProbe.httpGet.path: Required",
                    "c.readinessProbe.httpGet.scheme: Unsupported",
                    "c.readinessProbe.httpGet.httpHeaders: Invalid value: \"a b\"",
                ],
            ),
            (
                json!({
                    "lifecycle": {
                        "preStop": {"sleep": {"seconds": 10}},
                        "postStart": {"sleep": {"seconds": 0}},
                    },
                }),
                vec![],
            ),
            (
                json!({"lifecycle": {"preStop": {"sleep": {"seconds": 11}}}}),
                vec!["c.lifecycle.preStop.sleep: Invalid value: 11"],
            ),
            (
                json!({"lifecycle": {"postStart": {}}}),
                vec!["c.lifecycle.postStart: Required value: must specify a handler type"],
            ),
            (json!({"lifecycle": {"stopSignal": "SIGUSR1"}}), vec![]),
            (json!({"lifecycle": {"stopSignal": "SIGRTMIN+15"}}), vec![]),
            (
                json!({"lifecycle": {"stopSignal": "SIGRTMIN+16"}}),
                vec!["c.lifecycle.stopSignal: Unsupported value: \"SIGRTMIN+16\""],
            ),
            (
                json!({"restartPolicy": "Sometimes"}),
                vec!["c.restartPolicy: Unsupported value: \"Sometimes\""],
            ),
            (
                json!({
                    "restartPolicyRules": [{
                        "action": "Restart",
                        "exitCodes": {"operator": "In", "values": [42]},
                    }],
                }),
                vec!["c.restartPolicy: Required"],
            ),
            (
                json!({
                    "restartPolicy": "Never",
                    "restartPolicyRules": [
                        {"action": "Odd"},
                        {"exitCodes": {"operator": "Odd", "values": [256]}}
                    ],
                }),
                vec![
                    "c.restartPolicyRules[0].action: Unsupported",
                    "c.restartPolicyRules[0].exitCodes: Required",
                    "c.restartPolicyRules[1].action: Unsupported value: \"\"",
                    "c.restartPolicyRules[1].exitCodes.operator: Unsupported",
                ],
            ),
        ];
        for (container, expected) in rows {
            let actual = collect_errors(container.clone());
            let matches = actual.len() == expected.len()
                && actual
                    .iter()
                    .zip(&expected)
                    .all(|(actual, expected)| actual.starts_with(expected));
            assert!(matches, "{container}\nfound {actual:#?}\nexpected {expected:#?}");
        }
    }

    #[test]
    fn a_stop_signal_needs_an_operating_system() {
        let mut errors = vec![];
        validate(&json!({}), &json!({"lifecycle": {"stopSignal": "SIGINT"}}), "c", &mut errors);
        assert!(errors[0].format_body().starts_with("Forbidden"), "{errors:?}");
    }
}
