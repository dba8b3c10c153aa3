//! Every command chooses the same server, from what the user wrote and nothing else.

use piecework_fixture::Server;
use piecework_harness::{Variant, host_test, smoke_test};

use super::{HostDirectory, Team, run_checked};

const PRELUDE: &str = concat!(include_str!("../../prelude.bash"), "set -x\n");

/// The variables of `server_choice.bash`.
#[derive(Clone, Copy)]
struct Row {
    is_member: bool,
    settings: &'static str,
}

impl Variant for Row {
    const ALL: &[(&str, Self)] = &[
        ("member", Self { is_member: true, settings: "target=team" }),
        ("outsider", Self { is_member: false, settings: "target=personal" }),
        ("no_team", Self { is_member: true, settings: "target=personal PIECEWORK_TEAM_SOCKET=/-" }),
        ("variable", Self { is_member: true, settings: "target=variable KUBECONFIG=variable" }),
        (
            "variable_without_team",
            Self {
                is_member: true,
                settings: "target=variable KUBECONFIG=variable PIECEWORK_TEAM_SOCKET=/-",
            },
        ),
        ("context", Self { is_member: true, settings: "target=cluster flags='--context cluster'" }),
        (
            "kubeconfig",
            Self {
                is_member: true,
                settings: "target=cluster flags='--kubeconfig cluster' KUBECONFIG=variable",
            },
        ),
        (
            "data_dir",
            Self {
                is_member: true,
                settings: "target=personal flags='--data-dir own' KUBECONFIG=variable",
            },
        ),
    ];
}

#[smoke_test(Root)]
fn every_command_reaches_only_the_chosen_server(row: Row) {
    let directory = HostDirectory::create();
    let path = directory.0.path().to_owned();
    let locate_log = |name: &str| path.join(format!("{name}.audit")).display().to_string();
    let team = Team::start_in(directory, &["--no-agent", "--audit-log", &locate_log("team")]);
    let login = if row.is_member { &team.alice } else { &team.eve };
    let _servers = ["variable", "cluster"].map(|name| {
        let arguments = ["--no-agent", "--audit-log", &locate_log(name)];
        let server = Server::start_in(&path.join(name), &arguments);
        let script = r#"chmod 644 *.audit
            bin/piecework kubeconfig --data-dir $1 --user $2 --group system:masters > $3/$1
            old=$(bin/kubectl --kubeconfig $3/$1 config current-context)
            bin/kubectl --kubeconfig $3/$1 config rename-context $old $1
            chown $2 $3/$1"#;
        let mut issue = std::process::Command::new("sh");
        issue.args(["-ec", script, "sh", name, &login.name]).arg(&login.home).current_dir(&path);
        run_checked(&mut issue);
        server
    });
    let script = include_str!("server_choice.bash");
    login.ok(&format!("{PRELUDE}export flags= {}\n{script}", row.settings));
}

#[host_test(Root)]
fn a_team_server_that_is_down_fails_its_members_and_nobody_else() {
    let mut team = Team::start(&["--no-agent"]);
    team.server.stop();
    let check = |team: &Team| {
        team.alice.ok(&format!(
            "{PRELUDE}
            piecework run --name trial --host -- echo kept
            for command in 'submit --host -- true' 'get jobs' history 'image ls' kubeconfig; do
                exits 2 piecework $command
                grep 'team server is unavailable: it is stopped' err
            done
            [ ! -e .local/share/piecework/server.json ]
            piecework results trial | equals kept"
        ));
        team.eve.ok("piecework run --attach --host -- true; piecework server --stop
            piecework server --start; piecework server --stop");
    };
    check(&team);

    // A reboot removes the socket.
    std::fs::remove_file(team.path().join("run/team.sock")).unwrap();
    std::fs::create_dir_all("/etc/piecework").unwrap();
    std::fs::write("/etc/piecework/server.toml", "team = \"lab\"\n").unwrap();
    check(&team);
}

#[host_test(Root)]
fn joining_a_team_does_not_hide_a_personal_schedule() {
    let team = Team::start(&[]);
    team.alice.ok(&format!(
        "{PRELUDE}
        trap 'piecework server --stop' EXIT
        schedule() {{ piecework submit --name $1 --schedule @yearly --host -- true; }}
        PIECEWORK_TEAM_SOCKET=/- schedule nightly
        for command in 'get cronjobs' 'suspend nightly' 'why nightly' 'delete cronjob/nightly'; do
            piecework $command 2> err || true
            grep 'personal server still has cronjob/nightly.*--data-dir' err
        done
        exits 2 schedule nightly
        $(grep -o 'piecework delete cronjob/nightly --data-dir [^`]*' err)
        exits 0 schedule nightly
        grep 'created on .*team server' err"
    ));
}
