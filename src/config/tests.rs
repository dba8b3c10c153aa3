//! Tests for precedence, value conversion and error messages.

use std::fs;

use clap::{CommandFactory, error::ErrorKind};

use super::*;
use crate::cli::help::build_command;

/// Parses a shell-like `line`, with `file` as the default file. Returns the `Debug` form of the
/// arguments and the warnings, or the error, with the file's directory replaced by `/etc`.
fn resolve(line: &str, file: &str) -> Result<(String, String), (String, UsageError)> {
    let directory = tempfile::tempdir().unwrap();
    for name in ["server.toml", "agent.toml", "controllers.toml"] {
        fs::write(directory.path().join(name), file).unwrap();
    }
    let (variables, args): (Vec<_>, Vec<_>) =
        line.split_whitespace().partition(|word| word.starts_with(char::is_uppercase));
    let variables = variables.iter().map(|word| word.split_once('=').unwrap());
    let environment = Environment::new(
        variables.map(|(name, value)| (format!("PIECEWORK_{name}").into(), value.into())),
        Some(directory.path().into()),
    );
    let args = ["piecework"].into_iter().chain(args).map(OsString::from).collect();
    let normalize = |text: String| text.replace(directory.path().to_str().unwrap(), "/etc");
    match parse(build_command(), args, &environment) {
        Ok(Arguments { verbose, command, warnings }) => {
            Ok((normalize(format!("{verbose} {command:?}")), normalize(warnings.join("\n"))))
        }
        Err(error) => Err((normalize(resolver::summarize(&error.error)), error)),
    }
}

#[test]
fn settings_are_equivalent_to_flags() {
    for (line, file, flags) in [
        ("server", "agent-port = 1", "server --agent-port=1"),
        ("AGENT_PORT=2 server", "agent-port = 1", "server --agent-port=2"),
        ("AGENT_PORT=2 server --agent-port 3", "agent-port = 1", "server --agent-port=3"),
        ("AGENT_PORT= server --", "agent-port = 1", "server --agent-port=1"),
        ("NO_HISTORY=1 server", "no-agent = true", "server --no-agent --no-history"),
        ("NO_AGENT=false server", "no-agent = true", "server"),
        ("NO_HISTORY=0 server", "history-max-age = '1d'", "server --history-max-age=1d"),
        ("server", "tls-san = ['a', 'b']", "server --tls-san=a --tls-san=b"),
        ("TLS_SAN=b,c server", "tls-san = 'a'", "server --tls-san=b --tls-san=c"),
        ("server --tls-san=b", "tls-san = ['a']", "server --tls-san=b"),
        ("STORE=etcd=http://a,http://b server", "", "server --store=etcd=http://a,http://b"),
        ("server", "eviction-hard = ''", "server --eviction-hard="),
        ("server", "verbose = 2", "server -vv"),
        ("VERBOSE=2 -v server", "", "server -v"),
        ("PORT=1 agent", "server = 'a'", "agent --server=a --port=1"),
        ("server --etcd-key=k", "etcd-cert = 'c'", "server --etcd-key=k --etcd-cert=/etc/c"),
        (
            "CNI_CONF_DIR=c server",
            "cni-bin-dir = ['a,b', '/c']",
            "server --cni-conf-dir=c --cni-bin-dir=/etc/a,/etc/b,/c",
        ),
        (
            "KUBECONFIG=k controllers",
            "leader-elect = false",
            "controllers --kubeconfig=k --leader-elect=false",
        ),
        ("server", "images-from = 'podman'", "server --images-from=podman"),
        ("run job.yaml", "images-from = 'podman'", "run job.yaml --images-from=podman"),
        ("IMAGES_FROM=docker with a", "images-from = 'podman'", "with --images-from=docker a"),
        ("IMAGES_FROM=docker rerun a --images-from=podman", "", "rerun a --images-from=podman"),
        ("CONFIG=/dev/null server", "broken", "server --config=/dev/null"),
        ("CONFIG=/missing server --config=/dev/null", "broken", "server --config=/dev/null"),
        ("LISTEN=x FLAGS=x INDEX=0 INPUT_STEM=a SERVER=a agent", "", "agent --server=a"),
        (
            "PORT=tcp://a:1 SERVICE_HOST=a SERVICE_PORT_API=1 PORT_1_TCP_ADDR=a SERVER=a agent",
            "",
            "agent --server=a",
        ),
        ("AGENT_PORT=tcp://a:1 AGENT_SERVICE_PORT=1 server", "", "server"),
    ] {
        assert_eq!(resolve(line, file).unwrap(), resolve(flags, "").unwrap(), "{line}");
    }
}

#[test]
fn errors_name_their_source() {
    for (line, file, start, detail) in [
        ("server", "\ndata_dir = 'a'", "/etc/server.toml:2: unknown key", "mean `data-dir`?"),
        ("server", "port = 1", "/etc/server.toml:1: unknown key", "`piecework agent`"),
        ("server", "[server]\na = 1", "/etc/server.toml:1: unknown key", "no sections"),
        ("server", "help = true", "/etc/server.toml:1: unknown key", "server --help"),
        ("server", "config = 'a'", "/etc/server.toml:1: ", "cannot be set"),
        ("server", "\n\nnode-name = a", "/etc/server.toml:3: invalid TOML", "node-name"),
        ("server", "listen = 6443", "/etc/server.toml:1: invalid value '6443'", "--listen"),
        ("server", "listen = ['a']", "/etc/server.toml:1: ", "found array"),
        ("server", "no-agent = 'no'", "/etc/server.toml:1: ", "true or false"),
        ("server", "data-dir = ''", "/etc/server.toml:1: ", "expected a path"),
        ("server", "data-dir = '~/a'", "/etc/server.toml:1: ", "not expanded"),
        ("server", "webhook-secret-file = 'k'", "/etc/server.toml:1: ", "'/etc/k'"),
        ("server", "no-agent = true\netcd-key = 'k'", "/etc/server.toml:2: the", "--etcd-cert"),
        ("agent", "node-labels.a = 'b'", "/etc/agent.toml:1: ", "[\"KEY=VALUE\", ...]"),
        ("agent", "port = 1", "the following required", "--server"),
        ("server --config=/missing", "", "cannot read configuration file /missing", ""),
        ("server --listen=x", "listen = '[::]:1'", "invalid value 'x'", ""),
        ("run a", "images-from = 'kind'", "/etc/server.toml:1: ", "docker or podman"),
        ("NO_AGENT=maybe server", "", "PIECEWORK_NO_AGENT: ", "true or false"),
        ("LOG_FORMAT=jsn server", "", "PIECEWORK_LOG_FORMAT: ", "'json'"),
        ("LISTNE=a server", "", "unknown variable PIECEWORK_LISTNE", "PIECEWORK_LISTEN?"),
        (
            "NO_HISTORY=1 HISTORY_MAX_AGE=1d server",
            "",
            "PIECEWORK_HISTORY_MAX_AGE and PIECEWORK_NO_HISTORY: ",
            "cannot be used with",
        ),
    ] {
        let (message, _) = resolve(line, file).unwrap_err();
        assert!(message.starts_with(start) && message.contains(detail), "{line}: {message}");
    }
}

#[test]
fn warns_about_settings_without_effect() {
    for (line, file, expected) in [
        ("NO_AGENT=1 server", "agent-port = 1", "--agent-port has no effect with --no-agent"),
        ("server --no-history", "history-max-age = '1d'", "toml:1: --history-max-age has no"),
        ("HISTORY_MAX_AGE=1d server", "no-history = true", "toml:1: --no-history has no effect"),
        ("VERSION=1 ROOT=/ server", "", "ignoring unknown variable PIECEWORK_VERSION"),
        ("DATADIR=a image ls", "", "did you mean PIECEWORK_DATA_DIR?"),
    ] {
        let (_, warnings) = resolve(line, file).unwrap();
        assert!(warnings.contains(expected), "{line}: {warnings}");
    }
}

#[test]
fn errors_use_the_requested_log_format() {
    for (line, file, format) in [
        ("server --unknown --log-format json", "", LogFormat::Json),
        ("LOG_FORMAT=json server", "broken", LogFormat::Json),
        ("server", "a = 1\nlog-format = 'json'", LogFormat::Json),
        ("LOG_FORMAT=json server --log-format=text", "broken", LogFormat::Text),
    ] {
        assert_eq!(resolve(line, file).unwrap_err().1.format, format, "{line}");
    }
}

#[test]
fn help_lists_every_variable_despite_a_broken_file() {
    let root = Arguments::command();
    assert!(root.get_arguments().all(|flag| !flag.get_action().takes_values()));
    for name in ["server", "agent", "controllers"] {
        let request = |flag| resolve(&format!("{name} {flag}"), "broken").unwrap_err().1.error;
        assert_eq!(request("--version").kind(), ErrorKind::DisplayVersion);
        let help = request("--help").to_string();
        for key in list_keys(root.find_subcommand(name).unwrap()) {
            assert!(help.contains(&format!("{}]", to_variable_name(key))), "{key}: {help}");
        }
    }
}

#[test]
fn clients_reject_a_misspelled_data_dir() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("server.toml"), "data_dir = '/srv/jobs'").unwrap();
    let environment = Environment::new(std::iter::empty(), Some(directory.path().into()));
    let error = find_data_dir("server", &environment).unwrap_err().to_string();
    assert!(error.ends_with(":1: unknown key `data_dir`; did you mean `data-dir`?"), "{error}");
}

#[test]
fn a_url_is_never_a_local_path() {
    for line in [
        "run --host --upload s3://lab/in -- ls",
        "run --host --collect s3://lab/out -- ls",
        "run --host --each-line https://lab/list -- ls",
        "run --image a --mount s3://lab",
        "run --volume data=gs://lab job.yaml",
        "results one --dir=s3://lab/out",
        "image import docker://busybox",
        "image list --data-dir file:///data",
        "store backup s3://lab/backup",
        "store copy --from embedded:a --to embedded:s3://lab",
        "AUDIT_LOG=s3://lab/log server",
    ] {
        let (message, _) = resolve(line, "").unwrap_err();
        assert!(message.contains("takes a local path, not a URL"), "{line}: {message}");
    }
    assert!(resolve("server", "data-dir = 's3://lab'").unwrap_err().0.contains("not a URL"));
    for line in ["run https://a/b", "apply -f https://a/b", "run --host -- x --upload s3://a"] {
        resolve(line, "").unwrap();
    }
}
