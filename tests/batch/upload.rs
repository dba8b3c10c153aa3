//! What `--upload` sends, and when it refuses to.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
};

use piecework_fixture::Server;
use piecework_harness::{host_test, smoke_test};

use super::run::Workspace;

/// The program and its input are ignored, but the commands name them.
fn create_project() -> Workspace {
    let workspace = Workspace::new();
    workspace.write("sim", "#!/bin/sh\ncat \"$1\" && test ! -e secret\n");
    fs::set_permissions(workspace.path("work/sim"), Permissions::from_mode(0o755)).unwrap();
    workspace.write(".gitignore", "sim\nsecret\n*.csv\n");
    workspace.write("secret", "");
    workspace.write("a b.csv", "old\n");
    workspace
}

#[smoke_test(Root)]
fn a_rerun_keeps_its_snapshot_unless_given_a_new_one() {
    let workspace = create_project();
    let line = "run --name a --image busybox --upload . --each 'file=a b.csv' -- ./sim";
    let (out, err) = workspace.expect(0, line);
    assert_eq!(out, "old\n");
    assert!(err.contains("uploading 3 files") && err.contains("ignored: secret"), "{err}");
    workspace.write("a b.csv", "new\n");
    let (out, err) = workspace.expect(0, "rerun a");
    assert!(out == "old\n" && err.contains("the same files as before"), "{out}{err}");
    assert_eq!(workspace.expect(0, "rerun a --upload .").0, "new\n");
}

#[host_test(Root)]
fn a_host_job_is_not_tied_to_this_machine() {
    let workspace = create_project();
    let mut server = Server::start_in(&workspace.path("data"), &["--allow-host-processes"]);
    let rest = "--host --upload . --start-deadline 30s -- ./sim 'a b.csv'";
    assert_eq!(workspace.expect(0, &format!("run --attach --name a {rest}")).0, "old\n");
    let (job, _) = workspace.expect(0, "get job a -o yaml");
    assert!(!job.contains("kubernetes.io/hostname") && !job.contains("workingDir"), "{job}");
    let (out, _) = workspace.expect(0, &format!("run --attach --gang 2 {rest}"));
    assert_eq!(out.matches("old").count(), 2, "{out}");

    let (manifest, files) = workspace.expect(0, &format!("submit --dry-run {rest}"));
    assert!(files.contains("4B  a b.csv"), "{files}");
    workspace.write("job.yaml", &manifest);
    assert!(workspace.expect(2, "submit job.yaml").1.contains("--dry-run uploads nothing"));
    server.stop();
}

#[host_test(Root)]
fn mistakes_are_refused_by_name() {
    let workspace = create_project();
    fs::create_dir(workspace.path("work/empty")).unwrap();
    symlink("/etc", workspace.path("work/link")).unwrap();
    for (options, expected) in [
        ("--image busybox --upload . --here", "--here"),
        ("--image busybox --upload sim", "expected a directory"),
        ("--image busybox --upload .", "\"link\" is a link to \"/etc\""),
        ("--image busybox --upload empty -- ./sim", "cannot run \"./sim\""),
        ("--image busybox --collect ../out", "--collect: invalid pattern"),
        ("--host --collect out -- true", "needs --upload"),
        ("--upload . job.yaml", "--upload and --collect cannot"),
    ] {
        let (_, err) = workspace.expect(2, &format!("run {options}"));
        assert!(err.contains(expected), "{options}: {err}");
    }
}
