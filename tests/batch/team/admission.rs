//! Jobs made from options, in a member's namespace and under Pod Security.

use piecework_harness::{host_test, smoke_test};

use super::Team;

#[smoke_test(Root)]
fn members_use_their_files_and_rerun_without_further_roles() {
    let team = Team::start(&[]);
    let output = team.alice.ok(r#"
        piecework run --attach --name a --host -- touch host
        piecework run --attach --name b --image busybox --here -- touch here
        piecework run --attach --image busybox --mount "$PWD:/data" -- touch /data/mount
        rm host here
        for job in a b; do piecework rerun $job >&2; piecework wait job/$job-rerun-1 >&2; done
        stat -c %U host here mount
        piecework submit --image busybox --grace-period 1h -- true || echo $?
    "#);
    assert_eq!(output, "alice\nalice\nalice\n2\n");
}

#[host_test(Root)]
fn commands_comply_with_pod_security_or_create_nothing() {
    let team = Team::start(&[]);
    let admin = team.admin();
    let kubectl = |line: &str| admin.ok(&Vec::from_iter(line.split(' ')));
    kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
    kubectl("create rolebinding submit --role submit --user alice");
    let check = |name: &str| {
        let output = team.alice.ok(&format!(
            "piecework submit -n default --name {name} --image busybox -- id -u
            piecework submit -n default --image busybox --mount /tmp:/t -- id 2>&1 || echo exit $?"
        ));
        assert!(output.contains("forbids --mount") && output.ends_with("exit 2\n"), "{output}");
        kubectl(&format!("wait --for condition=Complete --timeout 60s job/{name}"));
        assert_eq!(kubectl(&format!("logs job/{name}")), "65534\n");
    };
    kubectl("create role submit --verb create --resource jobs");
    check("from-labels");
    kubectl(r#"patch clusterrole piecework:member --type merge -p {"rules":[]}"#);
    check("from-warning");
    kubectl("delete role submit");
    kubectl("create role submit --verb create --resource jobs,pods");
    check("from-rejection");
    assert_eq!(kubectl("get jobs -o name").lines().count(), 3);
}
