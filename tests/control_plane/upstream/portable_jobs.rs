//! Jobs made from options on a real kubelet, with nothing of piecework in the cluster.

use super::kubelet::Cluster;

const FUNCTIONS: &str = r#"
    exits() {
        local code=0
        timeout 120 "${@:2}" > out 2> err < /dev/null || code=$?
        cat err >&2
        [ $code = "$1" ]
    }
    attach() { exits "$1" piecework run --attach --image busybox --name "${@:2}"; }
"#;

const RERUNS_FAILED_ITEMS: &str = r#"
    printf '%s\n' file,text 'a/b.csv,"$(id) ""*"""' c.txt,bad > rows.csv
    attach 1 rows -k --each-row rows.csv --shell -- '[ {text} != bad$FIX ] && echo {#} {file/.} {text}'
    [ "$(cat out)" = '0 b $(id) "*"' ]
    exits 0 piecework rerun rows --failed --stale keep --prefix --env FIX=1
    [ "$(cat out)" = '[file=c.txt text=bad] 1 c bad' ]
    exits 0 piecework results rows
    [ "$(cat out)" = $'0 b $(id) "*"\n1 c bad' ]
    exits 0 kubectl delete pods -l job-name=rows-rerun-1
    exits 1 piecework results rows
    grep 'item 1 is missing' err
"#;

const EXPORTS_THE_SAME_ITEMS: &str = r#"
    exits 0 piecework run --dry-run --name export --image busybox --array 7,10 -- echo {}
    kubectl create -f out
    exits 0 piecework wait job/export
    kubectl logs -l job-name=export | sort -n | equals $'7\n10'
"#;

const REPLACES_AND_RUNS_A_SCHEDULE: &str = r#"
    for word in old new; do
        exits 0 piecework submit --name leap --schedule '7 3 29 2 *' --image busybox \
            --each word=$word -- echo {}
    done
    exits 0 piecework trigger leap
    exits 0 piecework wait leap
    piecework results leap | equals new
    piecework why leap | grep 'The next run is due'
"#;

const CANCELS_A_JOB_THAT_CAN_RUN_AGAIN: &str = r#"
    exits 0 piecework submit --name long --image busybox --array 5 --shell -- 'sleep ${T:-999}; echo {}'
    exits 0 piecework cancel long
    exits 1 piecework wait job/long
    exits 0 piecework rerun long --failed --stale keep --env T=0
    [ "$(cat out)" = 5 ]
"#;

const STOPS_AND_RERUNS_A_WHOLE_GANG: &str = r#"
    attach 2 gang --gang 2 --retries 1 -- true
    grep -e '--retries with --gang' err
    attach 1 gang --gang 2 --shell -- '[ $RANK$T != 1 ] && sleep ${T:-999} && echo $RANK $MASTER_ADDR'
    exits 0 piecework rerun gang --failed --env T=0
    [ "$(sort out | xargs)" = '0 gang-rerun-1-0.gang-rerun-1 1 gang-rerun-1-0.gang-rerun-1' ]
"#;

const READS_SEVERAL_CONFIG_MAPS: &str = r#"
    for n in 1 2; do printf '%020000d\n' $n; done | tr 0 '\1' > lines
    attach 0 chunks -k --each-line lines -- echo {}
    cmp out lines
    kubectl get configmaps -o name | grep -c /chunks- | equals 2
"#;

const NAMES_A_MISSING_SHELL: &str = r#"
    attach 2 bare --env PATH=/none --array 1 -- /bin/true
    grep 'has no `sh`' err
"#;

const REPORTS_A_ROTATED_LOG: &str = include_str!("portable_jobs/reports_a_rotated_log.bash");

const REPORTS_CHANGED_OUTPUT: &str = include_str!("portable_jobs/reports_changed_output.bash");

/// Through a hangup, an eviction and an interrupt. Also runs with a bucket.
pub const KEEPS_FINISHED_ITEMS: &str = include_str!("portable_jobs/keeps_finished_items.bash");

const SETS_FIELDS_OF_A_SUBMISSION: &str = r#"
    pod=job:spec.template.spec
    exits 0 piecework submit --name fields --image busybox --array 1-9 \
        --set "$pod.nodeSelector[example.com/none]=true" \
        --set "$pod.volumes[-]"='{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}' \
        -- true
    kubectl get job/fields -o jsonpath='{.spec.parallelism} {..claimName} {..nodeSelector.*}' |
        equals '8 data true'
    kubectl delete job/fields
"#;

const RUNS_WITHOUT_A_SHELL: &str = r#"
    attach 0 plain -k --env PATH=/none --array 0-1 -- /bin/echo {}
    [ "$(xargs < out)" = '0 1' ]
    grep unverified err
    exits 0 piecework wait plain
    exits 0 kubectl get jobs -o name
    [ "$(grep -c probe out)" = 0 ]
"#;

const FAILS_A_STOPPED_PROGRAM_WITHOUT_A_LAUNCHER: &str = r#"
    attach 1 stopped --env PATH=/none -- \
        /bin/sh -c 'trap "exit 0" TERM; echo up; /bin/sleep 999 & wait' &
    timeout 90 sh -c 'until kubectl logs -l job-name=stopped | grep -q up; do sleep 1; done'
    kubectl delete pods -l job-name=stopped
    wait $!
    grep 'stopped before it finished' err
    exits 1 piecework wait stopped
    grep 'may have been stopped' err
    piecework rerun stopped --failed 2> err && exit 1
    grep 'may have been stopped' err
"#;

const EXPLAINS_A_PARTLY_PLACED_GANG: &str = r#"
    memory=$(awk '/MemTotal/ { print int($2 * 0.6 / 1024) }' /proc/meminfo)Mi
    : > err
    attach 1 part --gang 2 --memory $memory --shell -- 'sleep 999' &
    timeout 60 sh -c 'until grep -q "gang is incomplete" err; do sleep 1; done'
    piecework why part > why || true
    piecework cancel part
    wait $!
    grep 'Insufficient memory' err
    cat why
    grep -i memory why
"#;

const PASSES_STANDARD_INPUT: &str = r#"
    echo hello | timeout 120 piecework run --attach --image busybox -i -- cat | equals hello
"#;

const CONNECTS_THE_MEMBERS_OF_A_GANG: &str = r#"
    attach 0 pair --gang 2 -- sh -c '[ $RANK = 0 ] && exec nc -l -p $MASTER_PORT -e echo hello
        until sleep 1 | nc $MASTER_ADDR $MASTER_PORT; do :; done'
    grep -x hello out
"#;

const CANCELS_A_SUSPENDED_JOB: &str = r#"
    exits 0 piecework submit --dry-run --name held --image busybox -- sleep 999
    kubectl patch --local -f out -p '{"spec": {"suspend": true}}' -o json | kubectl create -f -
    kubectl wait --for=condition=Suspended job/held
    exits 0 piecework cancel held
    exits 1 piecework wait job/held
"#;

/// Runs each case in the cluster.
pub fn check(cluster: &Cluster) {
    for script in [
        REPLACES_AND_RUNS_A_SCHEDULE,
        RERUNS_FAILED_ITEMS,
        EXPORTS_THE_SAME_ITEMS,
        CANCELS_A_JOB_THAT_CAN_RUN_AGAIN,
        STOPS_AND_RERUNS_A_WHOLE_GANG,
        READS_SEVERAL_CONFIG_MAPS,
        NAMES_A_MISSING_SHELL,
        REPORTS_A_ROTATED_LOG,
        REPORTS_CHANGED_OUTPUT,
        KEEPS_FINISHED_ITEMS,
        SETS_FIELDS_OF_A_SUBMISSION,
        RUNS_WITHOUT_A_SHELL,
        FAILS_A_STOPPED_PROGRAM_WITHOUT_A_LAUNCHER,
        EXPLAINS_A_PARTLY_PLACED_GANG,
        PASSES_STANDARD_INPUT,
        CONNECTS_THE_MEMBERS_OF_A_GANG,
        CANCELS_A_SUSPENDED_JOB,
    ] {
        cluster.check(&format!("{FUNCTIONS}{script}"));
    }
}
