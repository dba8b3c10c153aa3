//! One command gives the same files on a temporary server, on two hosts and on Kubernetes.

use std::{collections::BTreeSet, fs, thread};

use libtest_mimic::Trial;
use piecework_fixture::{
    Bucket, Kubectl, Server, busybox_layout,
    network::{self, SWITCH, TestHost, create_token},
    newest_kubectl,
    objects::list_attempts,
};

use super::{
    bucket_files,
    kubelet::{Cluster, run_script},
};

const CREATE_PROJECT: &str = r#"
mkdir data
seq 200000 | gzip -n > data/field.bin
printf '%s\n' rate,size 0.1,0 0.1,1000 0.5,300000 'very high,7' "it's,12" '$HOME,99' > cases.csv
cat > sim <<'END'
#!/bin/sh -e
mkdir -p out
head -c "$2" data/field.bin > "out/$1-$2.bin"
echo "rate $1, size $2" > "out/$1-$2.txt"
END
chmod +x sim
"#;
const OPTIONS: &str =
    "--image sim:1 --upload . --collect 'out/*' --each-row cases.csv -- ./sim {rate} {size}";

/// Returns a script that runs `command` in a new project, and then describes all of its files.
fn build_script(command: &str) -> String {
    format!(
        "{CREATE_PROJECT}{{ {command}; }} >&2
        find . -type f -printf '%m ' -exec sha256sum {{}} ';' | sort -k3"
    )
}

fn build_import() -> String {
    format!("piecework image import {} --name sim:1", busybox_layout().display())
}

pub fn trial() -> Trial {
    Trial::test(
        "control_plane::upstream::kubelet::one command gives the same files on every target",
        || {
            let each_row =
                r#"tail -n +2 cases.csv | while IFS=, read -r a b; do ./sim "$a" $b; done"#;
            let expected = run_script(tempfile::tempdir()?.path(), &build_script(each_row));
            assert_eq!(expected.matches("./out/").count(), 12, "{expected}");
            for (target, run) in [
                ("a temporary server", run_locally as fn() -> String),
                ("two hosts", run_on_two_hosts),
                ("Kubernetes", run_on_kubernetes),
            ] {
                // Namespaces belong to a thread.
                let files = thread::spawn(run).join().map_err(|_| format!("failed on {target}"))?;
                assert_eq!(files, expected, "on {target}");
            }
            Ok(())
        },
    )
}

fn run_locally() -> String {
    let import = build_import();
    let command = format!("{import} --data-dir ~/data; piecework run --data-dir ~/data {OPTIONS}");
    run_script(tempfile::tempdir().unwrap().path(), &build_script(&command))
}

fn run_on_two_hosts() -> String {
    network::enter_own_network();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut hosts = [TestHost::bare(path, "one", 1), TestHost::bare(path, "two", 2)];
    let server = Server::start_at(&path.join("server"), &format!("{SWITCH}:6443"), &["--no-agent"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let (token, _) = create_token(path, &server.data);
    for host in &mut hosts {
        // Hides the files of the client, the server and the other host.
        let mut hide = host.command("sh");
        hide.args(["-ec", r#"mount -t tmpfs tmpfs "$0"; printf %s "$1" > "$0/token""#]);
        assert!(
            hide.arg(path).arg(fs::read_to_string(&token).unwrap()).status().unwrap().success()
        );
        host.start_agent(&["--token-file", token.to_str().unwrap(), "--allow-host-processes"]);
        k.wait("condition=Ready", &format!("node/{}", host.name));
    }

    let import = build_import();
    let command = format!(
        "export KUBECONFIG=~/server/kubeconfig
        {import}; piecework run --attach --name sim {OPTIONS}"
    );
    let files = run_script(path, &build_script(&command));
    let attempts = list_attempts(&k, "default", "sim");
    let nodes: BTreeSet<_> = attempts.iter().filter_map(|run| run["node"].as_str()).collect();
    assert_eq!(nodes, BTreeSet::from(["one", "two"]));
    let on_host = format!(
        "export KUBECONFIG=~/server/kubeconfig; piecework run --attach {}",
        OPTIONS.replace("--image sim:1", "--host")
    );
    let script = format!("mkdir again; cd again{}", build_script(&on_host));
    assert_eq!(run_script(path, &script), files, "with --host");
    server.delete_workloads();
    hosts.iter_mut().for_each(TestHost::stop_agent);
    files
}

fn run_on_kubernetes() -> String {
    let cluster = Cluster::start();
    cluster.import_busybox("docker.io/library/sim:1");
    let bucket = Bucket::start_at(cluster.address());
    let settings = bucket_files::prepare(&cluster, &bucket);
    cluster.check(&build_script(&format!("{settings}\npiecework run --attach {OPTIONS}")))
}
