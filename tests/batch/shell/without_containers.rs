//! What commands do on a host where containers cannot run.

use piecework_fixture::{busybox_layout, job};
use piecework_harness::{Variant, host_test};

use super::{Account, Shell};

/// An account that cannot run containers, and a part of the fix that it is told.
#[derive(Clone, Copy)]
struct Restriction(Account, &'static str);

impl Variant for Restriction {
    const ALL: &[(&str, Self)] = &[
        ("without_user_namespaces", Self(Account::WithoutUserNamespaces, "max_user_namespaces=0")),
        ("without_capabilities", Self(Account::WithoutCapabilities, "--privileged")),
    ];
}

/// Runs `script` beside `job.yaml`. `refuses CODE COMMAND...` expects the refusal, with its fix.
fn check(Restriction(account, fix): Restriction, script: &str) {
    let shell = Shell::new(account);
    shell.copy_layout(busybox_layout(), "layout");
    std::fs::write(shell.path("home/work/job.yaml"), job("a", "", "Never", "true")).unwrap();
    shell.check(&format!(
        r#"refuses() {{
            exits "$@"
            grep -e 'containers cannot run here, but --host commands can: .*{fix}' err
        }}
        {script}"#
    ));
}

#[host_test(Root)]
fn local_commands_refuse_containers(restriction: Restriction) {
    let script = r#"
        refuses 2 piecework run --image busybox -- true
        refuses 2 piecework run job.yaml
        refuses 2 piecework run --allow-host-processes job.yaml
        refuses 2 piecework image import ../../layout
        piecework run --check job.yaml
    "#;
    check(restriction, script);
}

#[host_test(Root)]
fn a_personal_server_refuses_containers(restriction: Restriction) {
    let script = r#"
        trap 'piecework server --shutdown' EXIT
        refuses 2 piecework submit --image busybox -- true
        refuses 2 piecework submit --name nightly --schedule '0 3 * * *' --image busybox -- true
        refuses 2 piecework submit job.yaml
        refuses 2 piecework apply -f job.yaml
        piecework submit --name b --host -- true
        piecework wait job/b
        piecework get jobs,cronjobs -o name | equals job.batch/b
    "#;
    check(restriction, script);
}

#[host_test(Root)]
fn with_runs_only_host_commands(restriction: Restriction) {
    let script = r#"
        refuses 125 piecework with -- true
        grep -e 'add --allow-host-processes' err
        piecework with --allow-host-processes -- piecework run --attach --host -- touch ran
        ls ran
        refuses 2 piecework with --allow-host-processes -- piecework apply -f job.yaml
    "#;
    check(restriction, script);
}
