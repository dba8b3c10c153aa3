//! How `run`, `rerun` and `results --dir` bring collected files back.

use std::fs;

use piecework_fixture::Server;
use piecework_harness::{host_test, smoke_test};

use super::run::Workspace;

/// Returns the sorted lines of the files that a shell pattern matches.
fn read_all(workspace: &Workspace, pattern: &str) -> String {
    let mut command = std::process::Command::new("sh");
    command.args(["-c", &format!("sort {pattern}")]).current_dir(workspace.path("work"));
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

#[host_test(Root)]
fn files_return_to_the_uploaded_directory_across_reruns() {
    for batch in ["--batch off", "--batch 2"] {
        let workspace = Workspace::new();
        fs::create_dir(workspace.path("work/sim")).unwrap();
        workspace.write("sim/task", "mkdir -p out; echo $1$FIXED > out/$1; [ $1$FIXED != 2 ]");
        let options = format!("--image busybox --upload sim --collect 'out/*' {batch}");
        workspace.expect(1, &format!("run --name a {options} --array 1-3 -- sh task {{}}"));
        assert_eq!(read_all(&workspace, "sim/out/*"), "1\n3\n");
        assert_eq!(read_all(&workspace, "sim/piecework-failed/a-2-*/out/2"), "2\n");

        // The second time, nothing is left to rerun.
        for _ in 0..2 {
            let (_, err) = workspace.expect(0, "rerun a --failed --stale keep -e FIXED=b");
            assert!(err.contains("files of all items: piecework results a"), "{err}");
        }
        assert_eq!(read_all(&workspace, "sim/out/*"), "1\n2b\n3\n");
        assert!(workspace.expect(0, "results a").1.contains("--dir"));
        assert!(workspace.expect(0, "wait a").1.contains("results a --data-dir ../data --dir"));
        for _ in 0..2 {
            workspace.expect(0, "results a --dir saved");
            assert_eq!(read_all(&workspace, "saved/out/*"), "1\n2b\n3\n");
        }
    }
}

#[smoke_test(Root)]
fn files_arrive_while_other_items_run() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let first = workspace.path("work/0.txt").display().to_string();
    let script = format!("until [ $0 = 0 -o -e {first} ]; do sleep 0.1; done; echo $0 > $0.txt");
    let options = format!("--mount {0}:{0}", workspace.path("work").display());
    let options = format!("--image busybox {options} --timeout 30s --collect '*.txt' --array 0-1");
    workspace.expect(0, &format!("run --attach {options} -- sh -c '{script}' {{}}"));
    assert_eq!(read_all(&workspace, "*.txt"), "0\n1\n");
    server.stop();
}

#[host_test(Root)]
fn two_items_with_one_path_keep_both_versions() {
    let workspace = Workspace::new();
    let line =
        "run --no-history --host --upload . --collect x --array 0-1 --shell -- 'echo {} > x'";
    let (_, err) = workspace.expect(1, line);
    assert!(err.contains("differs from that of item") && !err.contains("are kept"), "{err}");
    assert_eq!(read_all(&workspace, "x piecework-conflicts/*/x"), "0\n1\n");
}

#[host_test(Root)]
fn items_with_one_path_get_their_own_directories() {
    let workspace = Workspace::new();
    let run = "run --name a --resume --image busybox --collect 'out/*' --each-line lines \
        --shell -- 'mkdir -p out; echo {} | tee out/model > out/{}'";
    workspace.write("lines", "a\nb\n");
    let (_, err) = workspace.expect(1, run);
    assert!(err.contains("its own directory: piecework results a"), "{err}");
    for _ in 0..2 {
        workspace.expect(0, "results a --dir saved");
        assert_eq!(read_all(&workspace, "saved/0/out/*"), "a\na\n");
        assert_eq!(read_all(&workspace, "saved/1/out/*"), "b\nb\n");
        assert!(!workspace.path("work/saved/out").exists());
    }
    // The items print nothing, so only their files show that they have moved.
    workspace.write("lines", "b\na\n");
    workspace.expect(1, run);
    assert!(workspace.expect(2, "results a --dir saved").1.contains("saved/0/out/a exists"));
}

#[host_test(Root)]
fn a_run_without_history_keeps_files_that_it_cannot_write() {
    let workspace = Workspace::new();
    workspace.write("x", "old");
    workspace.write("piecework-conflicts", "not a directory");
    let line = "run --no-history --host --upload . --collect x --shell -- 'echo new > x'";
    let (_, err) = workspace.expect(1, line);
    // A later run must not take them for the leftovers of a killed one.
    workspace.expect(0, "run --host -- true");
    let hint = err.lines().find_map(|line| line.split_once("again: piecework ")).expect(&err).1;
    let mut command = std::process::Command::new(piecework_fixture::binary_path());
    let output =
        command.args(hint.split(' ')).current_dir(workspace.path("work")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(read_all(&workspace, "DIR/x"), "new\n");
}

#[host_test(Root)]
fn the_umask_of_run_limits_permissions() {
    let workspace = Workspace::new();
    let script = "umask 077; \"$0\" run --data-dir ../data --image busybox --collect out/x -- \
        sh -c 'mkdir out; touch out/x'; stat -c %a out out/x";
    let mut command = std::process::Command::new("sh");
    command.args(["-ec", script, piecework_fixture::binary_path()]);
    let output = command.current_dir(workspace.path("work")).output().unwrap();
    assert_eq!(output.stdout, b"700\n600\n", "{output:?}");
}
