//! Runs sweeps with GNU parallel and with `run --host`, and compares their output and files.

use piecework_harness::host_test;

use super::{Account, Shell, effects::Effects};

/// Recreates the same files under the same paths for every run.
const SETUP: &str = r#"rm -rf case; mkdir -p case/in; cd case; set -o pipefail
for n in 1 2 3 4; do seq $n 30000 > part$n; done
printf 'in/%s\n' "it's a.txt" 'b; echo "$PWD" *.txt' > names
while read -r name; do echo "$name" > "$name"; done < names
printf 'file,name\npart1,first one\npart2,second\n' | tee rows.csv | tr , '\t' > rows.tsv
"#;

fn compare_with_parallel(options: &str) {
    let shell = Shell::new(Account::Root);
    let observe = |line: &str| {
        let mut command = shell.enter(Account::Root);
        command.env("RUN", format!("piecework run --host {options}"));
        command.args(["bash", "-c", &format!("{SETUP}{line}\nexit")]);
        Effects::observe(command, &[shell.path("home/work")])
    };
    let mut differences = String::new();
    for sweep in include_str!("gnu_parallel.commands").split("\n\n").skip(1) {
        let [_title, theirs, ours] = Vec::from_iter(sweep.lines())[..] else { panic!("{sweep}") };
        let [(expected, errors), (actual, messages)] = [theirs, ours].map(observe);
        assert!(expected.has_succeeded, "{theirs}\n{errors}");
        if actual != expected {
            differences +=
                &format!("{sweep}\n{}\n{}\n{messages}\n", expected.stdout, actual.stdout);
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[host_test(Root, Program("parallel"))]
fn same_bytes_and_files() {
    compare_with_parallel("");
}

#[host_test(Root, Program("parallel"))]
fn same_bytes_and_files_in_batches() {
    compare_with_parallel("--batch 2");
}
