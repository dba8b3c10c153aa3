//! Describes a container's probe configuration in kubectl's format.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::text::{Description, format_scalar, iter_list};

/// Characters that must be percent-encoded in a URL path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Writes one line per configured probe.
pub fn describe_probes(container: &Value, out: &mut Description) {
    for (title, field) in [
        ("Liveness", "livenessProbe"),
        ("Readiness", "readinessProbe"),
        ("Startup", "startupProbe"),
    ] {
        let probe = &container[field];
        if probe.is_object() {
            let number = |field: &str| probe[field].as_i64().unwrap_or(0);
            let delay = number("initialDelaySeconds");
            let timeout = number("timeoutSeconds");
            let period = number("periodSeconds");
            let success = number("successThreshold");
            let failure = number("failureThreshold");
            let handler = format_action(probe);
            out.write_field(
                0,
                title,
                format!(
                    "{handler} delay={delay}s timeout={timeout}s \
                 period={period}s #success={success} #failure={failure}"
                ),
            );
        }
    }
}

fn format_action(probe: &Value) -> String {
    let exec = &probe["exec"];
    let http = &probe["httpGet"];
    let tcp = &probe["tcpSocket"];
    let grpc = &probe["grpc"];
    let host_port = |action: &Value| {
        format!("{}:{}", format_scalar(&action["host"]), format_scalar(&action["port"]))
    };
    if exec.is_object() {
        let command: Vec<String> = iter_list(&exec["command"]).map(format_scalar).collect();
        format!("exec [{}]", command.join(" ").replace('\n', "\\n"))
    } else if http.is_object() {
        let path = format_scalar(&http["path"]);
        let path = utf8_percent_encode(path.strip_prefix('/').unwrap_or(&path), ESCAPED);
        format!(
            "http-get {}://{}/{path}",
            format_scalar(&http["scheme"]).to_lowercase(),
            host_port(http)
        )
    } else if tcp.is_object() {
        format!("tcp-socket {}", host_port(tcp))
    } else if grpc.is_object() {
        format!("grpc <pod>:{} {}", format_scalar(&grpc["port"]), format_scalar(&grpc["service"]))
    } else {
        "unknown".into()
    }
}
