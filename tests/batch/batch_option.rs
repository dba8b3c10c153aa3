//! `--batch`: results stay per item although items share a Pod.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read},
    process::Stdio,
};

use piecework_fixture::{Kubectl, Server, newest_kubectl};
use piecework_harness::{host_test, smoke_test};
use serde_json::Value;

use super::run::{Workspace, sort_lines};

#[smoke_test(Root)]
fn each_item_has_its_own_exit_code_output_and_rerun() {
    let workspace = Workspace::new();
    workspace.write("lines", "a\nb\nc c\nd\n$(e)\n");
    workspace.write("task", r#"printf "out $1"; echo "err $1" >&2; [ "$1$FIXED" != b ] || exit 7"#);
    let options = "--name a --image busybox --here --each-line lines --batch 3 -j1 --prefix";
    let (out, err) = workspace.expect(1, &format!("run {options} -- sh task"));
    let expected = ["$(e)", "a", "b", "c c", "d"].map(|line| format!("[{line}] out {line}"));
    assert_eq!(sort_lines(&out), expected);
    for part in ["[d] err d\n", "4 of 5 succeeded", "1 item failed with exit code 7: index 1 (b)"] {
        assert!(err.contains(part), "{err}");
    }
    let page: Value = serde_json::from_str(&workspace.expect(0, "logs job/a -o json").0).unwrap();
    let column = |name| page["items"].as_array().unwrap().iter().map(move |item| &item[name]);
    assert_eq!(Vec::from_iter(column("exitCode")), [0, 7, 0, 0, 0]);
    assert_eq!(BTreeSet::from_iter(column("pod").map(Value::as_str)).len(), 2);
    let (out, err) = workspace.expect(0, "logs job/a --failed");
    assert!(out == "out b" && err.contains("err b\n"), "{out} {err}");
    assert_eq!(workspace.expect(0, "rerun a --failed --stale keep -e FIXED=1").0, "out b");
}

#[host_test(Root)]
fn host_items_share_pods_unless_batches_are_off() {
    let workspace = Workspace::new();
    let expected = String::from_iter((1..=12).map(|index| format!("{index}\n")));
    for (command, job, shares_pods) in [
        ("run --name a --host --array 1-12 -j1 -k -- echo {}", "a", true),
        ("rerun a --line-buffer", "a-rerun-1", true),
        ("rerun a --batch off", "a-rerun-2", false),
    ] {
        assert_eq!(sort_lines(&workspace.expect(0, command).0), sort_lines(&expected));
        let (json, _) = workspace.expect(0, &format!("logs job/{job} -o json"));
        let page: Value = serde_json::from_str(&json).unwrap();
        let pods = page["items"].as_array().unwrap().iter().map(|item| item["pod"].as_str());
        assert_eq!(BTreeSet::from_iter(pods).len() < 12, shares_pods, "{command}");
    }
}

#[host_test(Root)]
fn batches_print_output_for_which_the_history_has_no_room() {
    let workspace = Workspace::new();
    let mut noise = vec![0; 3_000_000];
    fs::File::open("/dev/urandom").unwrap().read_exact(&mut noise).unwrap();
    fs::write(workspace.path("work/noise"), &noise).unwrap();
    // Items 1 and 3 are retried, so their second batch is not consecutive.
    let script = "printf $1 >/proc/$PPID/fd/1; echo err$1 >&2
        case $1 in 1|3) cat noise; ! mkdir $2$1 2>/dev/null;; esac";
    workspace.write("task", script);
    let [batched, alone] = ["5", "off"].map(|batch| {
        let options = "--host --array 0-4 -k --prefix --retries 1 --history-max-size 2Mi";
        let line = format!("run {options} --batch {batch} -- sh task {{}} {batch}");
        let output = workspace.command(&line).output().unwrap();
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && err.matches("[3] err3\n").count() == 2, "{err}");
        output.stdout
    });
    assert!(batched == alone && alone.len() > 2 * noise.len());
}

#[host_test(Root)]
fn the_log_limit_applies_to_the_compressed_output_of_an_item() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(
        &workspace.path("data"),
        &["--allow-host-processes", "--container-log-max-size=1Mi"],
    );
    let options = "--attach --name a --host --array 11000000,23000000,23000001 --batch 3 -k";
    let line = format!("run {options} -- sh -c 'printf {{}}; head -c {{}} /dev/zero'");
    let expected = [11_000_000, 23_000_000, 23_000_001].map(|n| format!("{n}{}", "\0".repeat(n)));
    assert!(workspace.expect(0, &line).0 == expected.concat());
    Kubectl::new(&newest_kubectl(), &server, "default").ok(&["delete", "pods", "--all"]);
    assert!(workspace.expect(0, "logs job/a --index 23000000").0 == expected[1]);
    server.stop();
}

#[host_test(Root)]
fn logs_show_only_the_selected_item_while_it_runs() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &["--allow-host-processes"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let wait = "while [ $1 = 1 ] && [ ! -e go ]; do sleep 0.1; done";
    workspace.write("task", &format!("echo a$1; echo b$1; {wait}; printf c$1"));
    workspace.expect(0, "submit --name a --host --array 0-2 --batch 3 --timeout 60s -- sh task {}");
    k.wait("jsonpath={.status.succeeded}=1", "job/a");
    let mut command = workspace.command("logs job/a --index 1 -f");
    let mut follower = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut start = [0; 6];
    follower.stdout.as_mut().unwrap().read_exact(&mut start).unwrap();
    assert_eq!(&start, b"a1\nb1\n");
    assert_eq!(workspace.expect(0, "logs job/a --index 1 --tail 1").0, "b1\n");
    assert_eq!(workspace.expect(0, "logs job/a --all").0, "a0\nb0\nc0\na1\nb1\n");
    workspace.write("go", "");
    let rest = follower.wait_with_output().unwrap();
    assert_eq!((rest.status.code(), rest.stdout), (Some(0), b"c1".to_vec()));
    server.stop();
}

#[host_test(Root)]
fn max_fails_stops_a_sweep_and_a_rerun_runs_the_rest() {
    for batch in ["--batch off", "--batch 10"] {
        let workspace = Workspace::new();
        workspace.write("lines", "ant\nbee\ncat\ndog\n");
        workspace.write("task", r#"echo $1; [ $1 = dog ] || { echo "no $1 here" >&2; exit 3; }"#);
        let options = format!("--name a --host --each-line lines {batch} -j1 --max-fails 2");
        let (out, err) = workspace.expect(1, &format!("run {options} -- sh task"));
        assert_eq!(sort_lines(&out), ["ant", "bee"]);
        for part in ["--max-fails is 2", "2 items failed with", "2 items did not start"] {
            assert!(err.contains(part), "{err}");
        }
        let (out, err) = workspace.expect(1, "rerun a --failed");
        assert_eq!(sort_lines(&out), ["ant", "bee", "cat", "dog"]);
        assert!(err.contains("--retries is 0"), "{err}");
    }
}

#[host_test(Root)]
fn automatic_batches_retry_only_the_failed_item() {
    let workspace = Workspace::new();
    let options = "--image busybox --here --array 100-139 --batch auto -j2 --retries 1";
    let script = "echo {}; [ {} != 120 ] || ! mkdir failed-once";
    let (out, err) = workspace.expect(0, &format!("run {options} -- sh -c '{script}'"));
    let expected = (100..140).map(|index| index.to_string());
    assert_eq!(sort_lines(&out), Vec::from_iter(expected));
    assert!(err.ends_with("40 of 40 succeeded\n"), "{err}");
}

#[host_test(Root)]
fn items_behind_a_long_one_move_to_another_pod_and_run_once() {
    for place in ["--host", "--image busybox --here"] {
        let workspace = Workspace::new();
        // Item 4 ends only after all others have run.
        let wait = "while [ $1 = 4 ] && [ $(wc -l <started) -lt 30 ]; do sleep 0.1; done";
        workspace.write("task", &format!("echo $1 | tee -a started; {wait}"));
        let options = "--array 0-29 --batch auto -j2 --timeout 60s";
        let (out, _) = workspace.expect(0, &format!("run {place} {options} -- sh task {{}}"));
        let started = fs::read_to_string(workspace.path("work/started")).unwrap();
        assert_eq!(started.lines().count(), 30);
        assert_eq!(sort_lines(&out), sort_lines(&started));
    }
}

#[host_test(Root)]
fn finished_items_of_a_lost_pod_do_not_run_again() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    // Item 2 hangs only in the first Pod, which is named after item 0.
    let script = "echo {} | tee -a started; case {}:$HOSTNAME in 2:a-0) exec sleep 999;; esac";
    let options = "--name a --image busybox --here --array 0-4 --batch 5 -j1";
    workspace.expect(0, &format!("submit {options} -- sh -c '{script}'"));
    let mut logs = workspace.command("logs job/a --all -f").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(logs.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(Vec::from_iter(lines.by_ref().take(2)), ["0", "1"]);
    k.wait("jsonpath={.status.succeeded}=2", "job/a");
    assert_eq!(workspace.expect(0, "logs job/a --index 0").0, "0\n");

    k.ok(&["delete", "pods", "--all", "--force", "--grace-period=0"]);
    k.wait("condition=complete", "job/a");
    assert_eq!(BTreeSet::from_iter(lines), ["2", "3", "4"].map(String::from).into());
    assert!(logs.wait().unwrap().success());
    let started = fs::read_to_string(workspace.path("work/started")).unwrap();
    assert_eq!(started.replace("2\n", ""), "0\n1\n3\n4\n");
    server.stop();
}

#[host_test(Root)]
fn output_of_removed_batches_comes_from_history() {
    let workspace = Workspace::new();
    let mut server = Server::start_in(&workspace.path("data"), &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    // The first item fills the pipe and the buffers, so the second Pod is not observed in time.
    let script = "case {} in 0) seq 300000;; *) echo item {};; esac";
    let options = "--attach --name a --image busybox --array 0-5 --batch 3 -j1";
    let child = workspace.start(&format!("run {options} -- sh -c '{script}'"));
    k.wait("condition=complete", "job/a");
    k.ok(&["delete", "pods", "--all"]);
    let out = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!((out.matches("item").count(), out.matches("\n300000\n").count()), (5, 1));
    server.stop();
}
