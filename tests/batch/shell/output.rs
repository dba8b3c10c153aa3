//! Lines and outputs arrive whole, whatever their size.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root)]
fn a_long_line_has_one_label_and_a_pipe_gets_only_the_last_attempt() {
    Shell::new(Account::Root).check(
        r#"
        piecework run --host --prefix --array 1-2 --shell -- 'printf "%0200000d\n" {}' |
            awk '{ print $1, length($2) }' | sort | xargs | equals '[1] 200000 [2] 200000'
        piecework run --host --line-buffer --retries 1 --job-backoff-cap 1s --shell -- \
            'if mkdir tried; then printf 1; exit 1; fi; printf 42' | equals 42
        "#,
    );
}

#[host_test(Root)]
fn a_file_gets_only_the_successful_attempt_of_a_manifest() {
    Shell::with_busybox(Account::Root).check(
        r#"
        cat > job.yaml <<EOF
            apiVersion: batch/v1
            kind: Job
            metadata: {name: a}
            spec:
              template:
                spec:
                  restartPolicy: Never
                  volumes: [{name: here, hostPath: {path: "$PWD"}}]
                  containers:
                  - name: main
                    image: busybox
                    command: [sh, -c, 'if mkdir /here/tried; then printf half; exit 1; fi; echo whole']
                    volumeMounts: [{name: here, mountPath: /here}]
EOF
        exits 0 piecework run job.yaml --job-backoff-cap 1s
        equals whole < out
        grep half err
        "#,
    );
}

#[host_test(Root)]
fn logs_prints_every_item_beyond_the_limit_of_a_pods_log() {
    let shell = Shell::new(Account::Root);
    let flags = ["--allow-host-processes", "--container-log-max-size", "1Mi"];
    let _server = shell.start_server(Account::Root, &flags);
    shell.check(
        r#"
        head -c 4M /dev/urandom | base64 > text
        piecework submit --name a --host --array 1-2 -- sh -c 'cat text'
        piecework wait a
        piecework logs a | cmp - <(cat text text)
        "#,
    );
}
