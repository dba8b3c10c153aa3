//! A rootless process runs the host's tools as its user, and not as the root of its namespace.

use piecework_harness::host_test;

use super::{Account, Shell};

/// `add_tool NAME SCRIPT` installs a program that fails for root, as those that use D-Bus do.
const FUNCTIONS: &str = r#"
    add_tool() {
        printf '#!/bin/sh\n[ "$(id -u)" != 0 ] || exit 1\n%s\n' "$2" > "../../bin/$1"
        chmod +x "../../bin/$1"
    }
"#;

fn check(script: &str) {
    Shell::with_busybox(Account::Rootless).check(&[FUNCTIONS, script].concat());
}

#[host_test(Root)]
fn a_rootless_server_notices_a_shutdown_and_warns_if_it_cannot_tell() {
    let script = r#"
        stop_server() {
            pid=$(grep -o '"pid":[0-9]*' ../data/server.json | cut -d: -f2)
            kill "$pid"
            eventually "! grep -qs . /proc/$pid/cmdline"
        }
        trap 'piecework server --shutdown' EXIT
        add_tool systemctl 'echo no bus >&2; exit 1'
        piecework submit --name save --host -- sh -c \
            'trap "touch saved; exit 1" TERM; touch started; sleep 1000 & wait'
        eventually '[ -e started ]'
        stop_server
        grep 'cannot tell whether the host is shutting down.*no bus' ../data/server.log
        test ! -e saved

        add_tool systemctl 'echo stopping; exit 1'
        piecework server --start
        stop_server
        test -e saved"#;
    check(script);
}

#[host_test(Root)]
fn a_rootless_run_builds_a_kustomization_as_its_user() {
    let script = r#"
        mkdir overlay && touch overlay/kustomization.yaml
        piecework run --dry-run -o yaml --image busybox -- echo built > overlay/job.yaml
        add_tool kustomize 'test -d overlay && cat "$2/job.yaml"'
        piecework run overlay | equals built"#;
    check(script);
}

#[host_test(Root)]
fn a_rootless_pull_runs_the_credential_helper_as_its_user() {
    let script = r#"
        add_tool docker-credential-sample 'cat > ~/asked; exit 1'
        export DOCKER_CONFIG=$PWD
        echo '{"credsStore": "sample"}' > config.json
        # Nothing listens on this port.
        exits 2 piecework image pull 127.0.0.1:1/tool
        equals 127.0.0.1:1 < ~/asked"#;
    check(script);
}

#[host_test(Root)]
fn a_pull_reads_the_logins_of_podman_and_docker_in_order() {
    let script = r#"
        export XDG_RUNTIME_DIR=$PWD/session
        unset XDG_CONFIG_HOME DOCKER_CONFIG REGISTRY_AUTH_FILE
        login() {
            add_tool docker-credential-$1 "echo $1 >> ~/asked; exit 1"
            mkdir -p "$(dirname "$2")"
            printf '\xef\xbb\xbf{"credHelpers": {"127.0.0.1:1": "%s"}}' $1 > "$2"
        }
        login session session/containers/auth.json
        login lasting ~/.config/containers/auth.json
        login docker ~/.docker/config.json
        login chosen chosen.json
        # Nothing listens on this port.
        exits 2 piecework image pull 127.0.0.1:1/tool
        exits 2 env REGISTRY_AUTH_FILE=$PWD/chosen.json piecework image pull 127.0.0.1:1/tool
        xargs < ~/asked | equals 'session lasting docker chosen lasting docker'"#;
    check(script);
}
