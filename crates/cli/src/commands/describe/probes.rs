//! The probes of a container, in kubectl's words. In: the container. Out: a line for each. Never: how a probe went.

use super::text::{Text, scalar};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// Everything but what may stand in the path of a URL is escaped.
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

pub fn probes(container: &Value, out: &mut Text) {
    for (title, field) in [("Liveness", "livenessProbe"), ("Readiness", "readinessProbe"), ("Startup", "startupProbe")] {
        let probe = &container[field];
        if probe.is_object() {
            let number = |field: &str| probe[field].as_i64().unwrap_or(0);
            let (delay, timeout, period) = (number("initialDelaySeconds"), number("timeoutSeconds"), number("periodSeconds"));
            let (success, failure) = (number("successThreshold"), number("failureThreshold"));
            let what = action(probe);
            out.line(0, title, format!("{what} delay={delay}s timeout={timeout}s period={period}s #success={success} #failure={failure}"));
        }
    }
}

fn action(probe: &Value) -> String {
    let (exec, http, tcp, grpc) = (&probe["exec"], &probe["httpGet"], &probe["tcpSocket"], &probe["grpc"]);
    let place = |action: &Value| format!("{}:{}", scalar(&action["host"]), scalar(&action["port"]));
    if exec.is_object() {
        let words: Vec<String> = exec["command"].as_array().into_iter().flatten().map(scalar).collect();
        format!("exec [{}]", words.join(" ").replace('\n', "\\n"))
    } else if http.is_object() {
        let path = scalar(&http["path"]);
        let path = utf8_percent_encode(path.strip_prefix('/').unwrap_or(&path), ESCAPED);
        format!("http-get {}://{}/{path}", scalar(&http["scheme"]).to_lowercase(), place(http))
    } else if tcp.is_object() {
        format!("tcp-socket {}", place(tcp))
    } else if grpc.is_object() {
        format!("grpc <pod>:{} {}", scalar(&grpc["port"]), scalar(&grpc["service"]))
    } else {
        "unknown".into()
    }
}
