//! Outages of an LDAP directory, with OpenLDAP and nslcd from `scripts/openldap`.

use std::{
    fs,
    net::TcpStream,
    path::PathBuf,
    process::{Command, Stdio},
};

use piecework_fixture::{eventually, kubernetes::Process, repository, usage::poll_output};
use piecework_harness::{host_test, reserve_port};

use super::{Login, Team, launch_server, run_checked};

/// Moves the group `lab` into the directory, which also has the account `carol`. Takes the
/// packages' root, the port and the sources of NSS. Needs the private /etc of a [`Team`].
const CONFIGURE: &str = include_str!("directory/configure.bash");

fn locate(path: &str) -> PathBuf {
    repository().join("target/openldap").join(path)
}

fn is_installed() -> bool {
    locate("installed").exists()
}

/// A team whose group is in LDAP.
struct Lab {
    team: Team,
    carol: Login,
    port: u16,
    slapd: Option<Process>,
    _nslcd: Process,
}

impl Lab {
    fn start(sources: &str) -> Self {
        let team = Team::start(&[]);
        let port = reserve_port();
        let mut configure = Command::new("sh");
        configure.args(["-ec", CONFIGURE, "sh"]).arg(locate("")).args([&port.to_string(), sources]);
        run_checked(configure.current_dir(team.path()));
        let carol = Login {
            uid: 42_004,
            home: team.path().join("home/carol"),
            name: "carol".into(),
            directory: team.path().to_owned(),
        };
        let nslcd = Process::start(&locate("usr/sbin/nslcd"), &["--nofork"], Stdio::null());
        let mut lab = Self { team, carol, port, slapd: None, _nslcd: nslcd };
        lab.start_slapd();
        lab
    }

    fn start_slapd(&mut self) {
        let config = self.team.path().join("slapd.conf");
        let url = format!("ldap://127.0.0.1:{}", self.port);
        let arguments = ["-d0", "-f", config.to_str().unwrap(), "-h", &url];
        self.slapd = Some(Process::start(&locate("usr/sbin/slapd"), &arguments, Stdio::null()));
        eventually(|| TcpStream::connect(("127.0.0.1", self.port)));
        poll_output(Command::new("id").arg("carol"), |groups| groups.contains("lab"));
    }

    fn set_cordon(&self, verb: &str) {
        self.team.admin().ok(&[verb, "--selector=kubernetes.io/os=linux"]);
    }

    /// Waits until the administrator's `why` contains `expected`.
    fn wait_for_reason(&self, namespace: &str, job: &str, expected: &str) {
        let mut why = Command::new(self.team.path().join("bin/piecework"));
        why.args(["why", job, "-n", namespace]).env("KUBECONFIG", self.team.server.kubeconfig());
        poll_output(&mut why, |text| text.contains(expected));
    }
}

fn check_outage(sources: &str) {
    let mut lab = Lab::start(sources);
    lab.set_cordon("cordon");
    lab.carol.ok(r#"piecework submit --name queued --host --array 1-2 -j2 --cpus 0.1 -- id -G
        piecework kubeconfig
        kubectl run limited --image busybox --image-pull-policy Never --restart Never \
            --overrides '{"spec": {"activeDeadlineSeconds": 600}}' -- true
        kubectl run unwanted --image busybox -- true"#);
    lab.wait_for_reason("carol", "queued", "maintenance");

    lab.slapd = None;
    lab.set_cordon("uncordon");
    let admin = lab.team.admin();
    lab.wait_for_reason("carol", "queued", "cannot look the account up");
    admin.ok(&["delete", "pod", "unwanted", "--namespace=carol", "--timeout=60s"]);

    lab.team.server.terminate();
    lab.team.server = launch_server(lab.team.path(), "127.0.0.1:0", &[]);
    let admin = lab.team.admin();
    admin.ok(&["create", "job", "late", "--namespace=carol", "--image=busybox", "--", "true"]);
    lab.wait_for_reason("carol", "late", "name service");
    assert_eq!(admin.jsonpath(&["pods", "--namespace=carol"], "{..startTime}"), "");

    lab.start_slapd();
    poll_output(&mut lab.carol.command("piecework get jobs"), |_| true);
    let groups = lab.carol.ok("piecework wait queued late >&2; piecework results queued");
    assert_eq!(groups.matches("42000").count(), 2, "{groups}");
    assert_eq!(admin.jsonpath(&["jobs", "--namespace=carol"], "{..status.failed}"), "");
    let mut limited = admin.command(&["get", "pod", "limited", "--namespace=carol"]);
    poll_output(&mut limited, |row| row.contains("Completed"));
}

#[host_test(Root, Tool("scripts/openldap", is_installed))]
fn jobs_wait_during_an_outage_that_is_reported() {
    check_outage("files ldap");
}

#[host_test(Root, Tool("scripts/openldap", is_installed))]
fn jobs_wait_during_an_outage_that_looks_like_a_missing_account() {
    check_outage("ldap files");
}

#[host_test(Root, Tool("scripts/openldap", is_installed))]
fn a_local_account_does_not_run_without_its_groups_from_the_directory() {
    let mut lab = Lab::start("files ldap");
    // The node must have seen the directory at work.
    lab.carol.ok("piecework run --attach --host -- true");
    lab.set_cordon("cordon");
    lab.team.alice.ok("piecework submit --name queued --host -- sh -c 'id -G >groups'");
    lab.wait_for_reason("alice", "queued", "maintenance");
    lab.slapd = None;
    lab.set_cordon("uncordon");
    lab.wait_for_reason("alice", "queued", "cannot look the account up");
    lab.start_slapd();
    poll_output(&mut lab.team.alice.command("piecework wait queued"), |_| true);
    assert_eq!(fs::read_to_string(lab.team.alice.home.join("groups")).unwrap(), "42001 42000\n");
}
