//! Servers that share etcd, a history in PostgreSQL and a bucket.

use std::{
    fs,
    path::Path,
    process::{Command, Output, Stdio},
};

use piecework_fixture::{
    Kubectl, Server, SharedHistory, binary_path, etcd::Etcd, eventually, import_busybox, job,
    newest_kubectl, text,
};
use piecework_harness::{Postgres, host_test};

use super::store_flag;

const ITEMS: u32 = 24;
/// Every third output is large enough for the bucket. Later items wait for the file `$2`.
const ITEM_SCRIPT: &str = r#"
    [ $1 -le 8 ] || until [ -e "$2" ]; do sleep 0.1; done
    mkdir -p out
    head -c $(($1 % 3 ? 500 : 200000)) /dev/zero |
        openssl enc -aes-128-ctr -K 0123456789abcdef0123456789abcdef -iv $(printf %032x $1) |
        tee out/$1
"#;

fn has_storage() -> bool {
    SharedHistory::REQUIREMENTS.iter().all(|requirement| requirement.is_met())
}

#[host_test(Program("etcd"), Tool("PostgreSQL and SeaweedFS", has_storage))]
fn custom_kinds_are_current_on_every_server() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1, None);
    let shared = SharedHistory::start();
    let start = |name: &str| {
        shared.start_server(&directory.path().join(name), &["--no-agent", &store_flag(&etcd)])
    };
    let connect = |server: &Server| Kubectl::new(&newest_kubectl(), server, "default");
    let servers = [start("first"), start("second")];
    let first = connect(&servers[0]);
    let second = connect(&servers[1]);
    let definition = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema: {type: object, properties: {size: {type: integer}}}
";
    first.apply(definition);
    second.apply("apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: a}\n");
    first.apply(&definition.replace("integer", "integer, default: 7"));
    assert_eq!(second.jsonpath(&["widget", "a"], "{.size}"), "7");

    let late = start("late");
    assert_eq!(connect(&late).jsonpath(&["widget", "a"], "{.size}"), "7");

    second.ok(&["delete", "crd", "widgets.example.com", "--timeout=60s"]);
    assert!(!first.ok(&["get", "--raw=/apis"]).contains("example.com"));
    first.apply(definition);
    assert_eq!(second.jsonpath(&["widgets"], "{.items[*].metadata.name}"), "");
}

/// Kills the leader of two servers during a Job with real containers. A third server then joins
/// with an empty data directory.
#[host_test(Root, Program("etcd"), Tool("PostgreSQL and SeaweedFS", has_storage))]
fn completions_count_once_across_leader_failover() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1, None);
    let shared = SharedHistory::start();
    let path = |name: &str| directory.path().join(name);
    // The first server has no agent, so it becomes leader before any Pod can run.
    let mut first = shared.start_server(&path("first"), &["--no-agent", &store_flag(&etcd)]);
    let kubectl = Kubectl::new(&newest_kubectl(), &first, "default");
    kubectl.apply(&job(
        "many",
        "  completions: 30\n  parallelism: 5\n  completionMode: Indexed\n",
        "Never",
        "exit 0",
    ));
    kubectl.wait("jsonpath={.status.active}=5", "job/many");
    let token = kubectl.ok(&["create", "token", "default"]);

    import_busybox(&path("second"));
    let second = shared.start_server(&path("second"), &["--node-name=second", &store_flag(&etcd)]);
    let second_kubectl = Kubectl::new(&newest_kubectl(), &second, "default");
    let seen = second_kubectl.watch_until(
        &["job", "--field-selector=metadata.name=many"],
        "{.status.succeeded}",
        |line| line.parse::<u32>().is_ok_and(|count| count >= 5),
    );
    assert!(seen.is_some());
    first.kill();
    let killed_at = tokio::time::Instant::now();
    let lease =
        ["lease", "-n", "kube-system", "--field-selector=metadata.name=piecework-controllers"];
    let transition =
        second_kubectl.watch_until(&lease, "{.spec.leaseTransitions}", |line| line == "1");
    println!("fail-over after {:.1} s", killed_at.elapsed().as_secs_f64());
    assert!(transition.is_some());
    second_kubectl.wait("condition=complete", "job/many");

    assert_eq!(
        second_kubectl.jsonpath(
            &["job", "many"],
            "{.status.succeeded} {.status.failed} {.status.completedIndexes}"
        ),
        "30  0-29"
    );
    assert_eq!(
        second_kubectl.jsonpath(&["job", "many"], "{.status.uncountedTerminatedPods}"),
        "{}"
    );
    let pods = second_kubectl.jsonpath(
        &["pods", "-l", "job-name=many"],
        "{range .items[*]}{.status.phase}{.metadata.finalizers}{\"\\n\"}{end}",
    );
    assert_eq!(pods.lines().collect::<Vec<_>>(), vec!["Succeeded"; 30]);

    // All servers share their keys: the killed server's token stays valid, and a new server gets
    // the same CA.
    let whoami = Command::new("curl")
        .args([
            "--silent",
            "--insecure",
            "--write-out",
            "%{http_code}",
            "--output",
            "/dev/null",
            "--header",
        ])
        .args([&format!("Authorization: Bearer {}", token.trim()), &format!("{}/api", second.url)])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(whoami.stdout).unwrap(), "200");
    let third = shared.start_server(&path("third"), &["--no-agent", &store_flag(&etcd)]);
    let ca = |server: &Server| fs::read_to_string(server.data.join("pki/pki/ca.crt")).unwrap();
    assert_eq!(ca(&third), ca(&second));
    let third_kubectl = Kubectl::new(&newest_kubectl(), &third, "default");
    assert_eq!(third_kubectl.jsonpath(&["job", "many"], "{.status.succeeded}"), "30");
    third_kubectl.ok(&["delete", "job", "many"]);
    assert!(second_kubectl.fails(&["get", "job", "many"]).contains("NotFound"));
}

/// Runs `piecework` in `directory` with the credentials of `shared`. Spaces separate the arguments.
fn run(shared: &SharedHistory, directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new("timeout");
    command.args(["200", binary_path()]).args(arguments.split(' ')).envs(shared.variables());
    command.current_dir(directory).stdin(Stdio::null()).output().unwrap()
}

/// Moves a history to PostgreSQL, destroys the leader of two servers during a sweep, and reads the
/// results from the other server and from backups.
#[host_test(Root, Program("etcd"), Tool("PostgreSQL and SeaweedFS", has_storage))]
fn a_sweep_survives_the_loss_of_a_server_and_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let etcd = Etcd::start(1, None);
    let mut shared = SharedHistory::start();
    let (store, [database, bucket]) = (store_flag(&etcd), shared.flags());
    let expect = |shared: &SharedHistory, code: i32, arguments: &str| {
        let output = run(shared, directory.path(), arguments);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {stderr}");
        assert!(!stderr.contains(Postgres::PASSWORD), "{stderr}");
        (output.stdout, stderr)
    };
    let refuse = |data: &str, flags: &str, reason: &str| {
        let start = format!("server --no-agent --listen=127.0.0.1:0 --data-dir={data} {store}");
        let (_, stderr) = expect(&shared, 1, format!("{start} {flags}").trim_end());
        assert!(stderr.contains(reason), "{stderr}");
    };
    let to = |server: &Server| format!("--kubeconfig={}", server.kubeconfig().display());

    let host_flags = [store.as_str(), "--allow-host-processes", "--node-name=second"];
    let mut single = Server::start_in(&path("second"), &host_flags);
    expect(&shared, 0, &format!("submit {} --name=early --host -- seq 100000", to(&single)));
    expect(&shared, 0, &format!("wait {} early", to(&single)));
    let early = expect(&shared, 0, &format!("results {} early", to(&single))).0;
    single.stop();
    refuse("first", &format!("{database} {bucket}"), "copy-history");
    refuse("second", &format!("{database} {bucket}"), "has history that the database lacks");
    expect(&shared, 0, &format!("store copy-history --data-dir=second {database} {bucket}"));
    shared.start_server(&path("second"), &host_flags).terminate();

    let other = shared.postgres.create_database("other");
    refuse("first", &bucket, "set its --history-database");
    refuse("first", &format!("--history-database={other} {bucket}"), "the cluster uses");
    refuse("first", &format!("{database} {bucket}-other"), "the same --content-store");
    let exposed = database.replace("test@", &format!("test:{}@", Postgres::PASSWORD));
    refuse("first", &format!("{exposed} {bucket}"), "PGPASSWORD");

    let mut first = shared.start_server(&path("first"), &[&store, "--no-agent"]);
    fs::create_dir(path("project")).unwrap();
    fs::write(path("project/item"), ITEM_SCRIPT).unwrap();
    let gate = path("gate").display().to_string();
    let second = shared.start_server(&path("second"), &host_flags);
    let submit = format!(
        "submit {} --name=sweep --host --upload=. --collect=out/* --array=1-{ITEMS} -j2 --batch=2 \
         -- sh item {{}} {gate}",
        to(&first)
    );
    let submitted = run(&shared, &path("project"), &submit);
    assert!(submitted.status.success(), "{}", text(&submitted));
    let kubectl = Kubectl::new(&newest_kubectl(), &second, "default");
    eventually(|| match kubectl.jsonpath(&["job", "sweep"], "{.status.succeeded}").parse() {
        Ok(1_u32..) => Ok(()),
        _ => Err("no item has succeeded".to_owned()),
    });
    let backup = |shared: &SharedHistory, name: &str| {
        expect(shared, 0, &format!("store backup {name}.db --data-dir=second {store} {database}"));
        expect(shared, 0, &format!("store restore {name}.db --data-dir={name}"));
    };
    expect(&shared, 2, &format!("store backup partial.db --data-dir=second {store}"));
    backup(&shared, "midway");
    first.kill();
    fs::remove_dir_all(path("first")).unwrap();
    shared.postgres.crash();
    fs::write(&gate, "").unwrap();
    shared.postgres.resume();
    expect(&shared, 0, &format!("wait {} sweep", to(&second)));

    let script = format!("for item in $(seq {ITEMS}); do sh item $item {gate}; done");
    let shell = Command::new("sh").args(["-c", &script]).current_dir(path("project")).output();
    let expected = shell.unwrap().stdout;
    assert!(expected.len() > 1_000_000);
    let compare = |shared: &SharedHistory, server: &Server, name: &str| {
        assert!(expect(shared, 0, &format!("results {} early", to(server))).0 == early);
        assert!(expect(shared, 0, &format!("results {} sweep", to(server))).0 == expected);
        expect(shared, 0, &format!("results {} sweep --dir={name}", to(server)));
        let files = walkdir::WalkDir::new(path(name)).into_iter().map(|entry| entry.unwrap());
        let collected = files.filter(|file| file.path().parent().unwrap().ends_with("out"));
        let equal = collected.filter(|file| {
            let original = path("project/out").join(file.file_name());
            fs::read(file.path()).unwrap() == fs::read(original).unwrap()
        });
        assert_eq!(equal.count(), ITEMS as usize);
    };
    compare(&shared, &second, "from-survivor");
    let replacement = shared.start_server(&path("third"), &[&store, "--no-agent"]);
    compare(&shared, &replacement, "from-replacement");
    backup(&shared, "complete");
    drop((replacement, second));
    shared.postgres.crash();
    drop(etcd);

    compare(&shared, &Server::start_in(&path("complete"), &["--no-agent"]), "from-backup");
    let mut midway = Server::start_in(&path("midway"), &["--no-agent"]);
    let partial = run(&shared, directory.path(), &format!("results {} sweep", to(&midway)));
    assert!(!partial.status.success(), "an unfinished sweep passed for a whole one");
    assert!(!partial.stdout.is_empty() && partial.stdout.len() < expected.len());
    midway.terminate();
}
