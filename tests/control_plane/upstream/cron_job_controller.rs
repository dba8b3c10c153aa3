//! Our CronJob controller on kube-apiserver, which does not record when a schedule is edited.

use std::{path::Path, process::Stdio};

use piecework_fixture::{
    binary_path,
    kubernetes::{Kubernetes, Process},
};

/// Checks that a schedule edited while the controller is down does not run for an earlier time.
pub async fn edit_while_stopped(upstream: &Kubernetes) {
    let kubeconfig = upstream.kubeconfig();
    let arguments = [
        "controllers",
        "--all-jobs",
        "--leader-elect=false",
        "--kubeconfig",
        kubeconfig.to_str().unwrap(),
    ];
    let start_controller = || Process::start(Path::new(binary_path()), &arguments, Stdio::null());
    let wait_for = |name: &str, path: &str| {
        upstream.kubectl(&[
            "wait",
            "--timeout=120s",
            "cronjob",
            name,
            &format!("--for=jsonpath={{{path}}}"),
        ])
    };
    let names = ["edited", "unchanged"];
    let controller = start_controller();
    for name in names {
        upstream.kubectl(&["create", "cronjob", name, "--image=busybox", "--schedule=@every 24h"]);
        wait_for(name, r".metadata.annotations.piecework\.dev/observed-schedule");
    }
    drop(controller);
    upstream.kubectl(&[
        "patch",
        "cronjob",
        "edited",
        "-p",
        r#"{"spec":{"schedule":"@every 25h"}}"#,
    ]);
    for name in names {
        upstream.kubectl(&[
            "patch",
            "cronjob",
            name,
            "--subresource=status",
            "-p",
            r#"{"status":{"lastScheduleTime":"2020-01-01T00:00:00Z"}}"#,
        ]);
    }
    let _controller = start_controller();
    wait_for("edited", r".metadata.annotations.piecework\.dev/schedule-changed-at");
    wait_for("unchanged", ".status.active[0].name");
    assert_eq!(
        upstream.kubectl(&[
            "get",
            "jobs",
            "--output=jsonpath={.items[*].metadata.ownerReferences[0].name}"
        ]),
        "unchanged"
    );
}
