//! Tests that images come from a real, rootless Podman.

use piecework_fixture::find_image;
use piecework_harness::host_test;

use super::{Account, Shell};

const SETUP: &str = include_str!("podman/setup.bash");

/// Runs a script as an ordinary account. Both Podman and piecework have the image `busybox`.
#[track_caller]
fn check_with_podman(script: &str) {
    Shell::with_busybox(Account::Rootless).check(&[SETUP, script].concat());
}

/// `build TEXT` makes `app:1` print that text. `job.yaml` runs it, and would always pull it.
const PROJECT: &str = r#"
    mkdir source
    printf 'FROM busybox\nCOPY version /\nCMD ["cat", "/version"]\n' > source/Containerfile
    build() { echo "$1" > source/version; podman build --quiet --tag app:1 source; }
    cat > job.yaml <<EOF
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: main, image: "app:1", imagePullPolicy: Always}]
EOF
"#;

#[host_test(Root, Program("podman"))]
fn run_takes_each_new_build_and_copies_it_once() {
    let script = r#"
        printf '#!/bin/sh\necho "$1" >> ~/calls\nexec /usr/bin/podman "$@"\n' > ../../bin/podman
        chmod +x ../../bin/podman
        build one
        sed s/Always/Never/ job.yaml > never.yaml
        exits 2 piecework run never.yaml
        grep -m 1 app:1 err | grep -e '--images-from podman'

        piecework run --images-from podman never.yaml | equals one
        piecework run --images-from podman job.yaml | equals one
        grep -c save ~/calls | equals 1
        /usr/bin/podman save app:1 | piecework image import -
        build two
        exits 2 piecework rerun app --detach
        piecework rerun app | equals two
        PIECEWORK_IMAGES_FROM=podman piecework run job.yaml | equals two
        piecework with --images-from podman -- \
            sh -c 'piecework run --attach --image app:1 -- cat /version' | equals two
        grep -c save ~/calls | equals 2

        # Only an engine that lacks the name leaves it to the imports.
        exits 2 env CONTAINER_HOST=unix:///missing piecework run --images-from podman job.yaml
        grep -e '--images-from podman: cannot look up app:1' err
        podman untag app:1
        piecework run --images-from podman job.yaml | equals one

        # The registry on this port refuses the connection.
        podman tag busybox 127.0.0.1:1/tool
        exits 2 piecework run --image 127.0.0.1:1/tool -- true
        grep -m 1 /tool err | grep -e '--images-from podman'
    "#;
    check_with_podman(&[PROJECT, script].concat());
}

#[host_test(Root, Program("podman"))]
fn a_rebuild_replaces_an_import_and_makes_results_stale() {
    let script = r#"
        echo 'images-from = "podman"' > server.toml
        export PIECEWORK_CONFIG=$PWD/server.toml
        build imported
        podman save app:1 | piecework image import -
        for place in local server; do
            options=$([ $place = local ] || echo --attach)
            resume() {
                piecework run $options --name $place --resume --image app:1 "$@" --shell -- \
                    'cat /version; : {}'
            }
            build one
            resume --array 1-1 | equals one
            resume --array 1-2 --dry-run
            resume --array 1-2 | tail -n 1 | equals one
            build two
            exits 2 resume --array 1-2
            grep 'the image app:1 has changed (2 items)' err
            piecework rerun $place --index 1 | equals one
            exits 2 piecework rerun $place --index 1 --image app:1 --dry-run
            grep 'the image app:1 has changed (1 item)' err
            resume --array 1-2 --stale rerun | xargs | equals 'two two'
        done
    "#;
    check_with_podman(&[PROJECT, script].concat());
}

#[host_test(Root, Program("podman"))]
fn a_partial_rerun_of_a_manifest_names_the_items_of_each_build() {
    let script = r#"
        sed -e 's/^spec:/&\n  completionMode: Indexed\n  completions: 2\n  backoffLimitPerIndex: 0/' \
            -e 's/Always/&, command: [sh, -c, "grep -qv $JOB_COMPLETION_INDEX \/version"]/' \
            job.yaml > indexed.yaml
        build 1
        exits 1 piecework run --images-from podman indexed.yaml
        build fixed
        for command in 'rerun app --failed' 'wait app' 'results app'; do
            exits 2 piecework $command
            grep 'the image app:1 has changed (1 item)' err
        done
        grep -A 2 'items of job/app ran different versions of app:1' err | grep -o ': [01]$' |
            sort | xargs | equals ': 0 : 1'
        exits 0 piecework rerun app --failed --stale keep
        exits 0 piecework wait app
        exits 0 piecework rerun app
        exits 1 grep 'different versions' <<< "$(cat err)"
    "#;
    check_with_podman(&[PROJECT, script].concat());
}

#[host_test(Root, Program("podman"))]
fn a_failed_migration_is_explained_by_its_database_and_succeeds_after_a_rebuild() {
    let shell = Shell::with_busybox(Account::Rootless);
    shell.copy_layout(&find_image("postgres-image"), "postgres");
    std::fs::write(shell.path("migration.yaml"), include_str!("podman/migration.yaml")).unwrap();
    shell.check(&[SETUP, include_str!("podman/migration.bash")].concat());
}

#[host_test(Root)]
fn the_option_is_refused_where_it_cannot_apply() {
    Shell::new(Account::Root).check(
        r#"
        refuses() {
            exits "$1" timeout 60 piecework "$3" --images-from podman "${@:4}"
            grep -e "--images-from $2" err
        }
        refuses 1 'cannot be used with --team' server --team root
        refuses 1 'requires the embedded runtime' server --listen 127.0.0.1:0 --runtime cri=/missing
        refuses 2 'cannot be used with a running server' run --attach --image app -- true
        "#,
    );
}
