//! Runs sweeps with GNU parallel and with `run --host`, and compares their output and files.

use piecework_harness::host_test;

use super::{
    Account, Shell,
    copies::{
        self,
        Difference::{self, Equals, Fails},
    },
    effects::Effects,
};

/// Recreates the same files under the same paths for every run.
const SETUP: &str = r#"rm -rf case; mkdir -p case/in; cd case; set -o pipefail
for n in 1 2 3 4; do seq $n 30000 > part$n; done
printf 'in/%s\n' "it's a.txt" 'b; echo "$PWD" *.txt' > names
while read -r name; do echo "$name" > "$name"; done < names
printf 'file,name\npart1,first one\npart2,second\n' | tee rows.csv | tr , '\t' > rows.tsv
"#;

const IN_A_COPY: &[(&str, Difference)] = &[
    // The original is never changed.
    ("names -- gzip -n", Equals("parallel gzip -nk :::: names")),
    // No attempt sees the files of another.
    ("-o -e 3", Fails("DeadlineExceeded")),
    ("! mkdir", Fails("exit code 1")),
    ("'echo a > b'", Fails("wrote no file")),
];

fn observe(shell: &Shell, line: &str, options: &str) -> (Effects, String) {
    let mut command = shell.enter(Account::Root);
    command.env("RUN", format!("piecework run --host {options}"));
    command.args(["bash", "-c", &format!("{SETUP}{line}\nexit")]);
    Effects::observe(command, &[shell.path("home/work")])
}

/// Returns the lines for GNU parallel and for piecework.
fn list_sweeps() -> impl Iterator<Item = [&'static str; 2]> {
    include_str!("gnu_parallel.commands").split("\n\n").skip(1).map(|sweep| {
        let [_title, theirs, ours] = Vec::from_iter(sweep.lines())[..] else { panic!("{sweep}") };
        [theirs, ours]
    })
}

fn compare_with_parallel(options: &str) {
    let shell = Shell::new(Account::Root);
    let mut differences = String::new();
    for [theirs, ours] in list_sweeps() {
        let (expected, errors) = observe(&shell, theirs, "");
        let (actual, messages) = observe(&shell, ours, options);
        assert!(expected.has_succeeded, "{theirs}\n{errors}");
        if actual != expected {
            differences += &format!("{ours}\n{messages}{}\n", actual.describe_changes(&expected));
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

#[host_test(Root, Program("parallel"))]
fn same_bytes_and_files_in_copies() {
    let shell = Shell::new(Account::Root);
    let run = |line: &str, files: &str| observe(&shell, line, &format!("--timeout 15s {files}"));
    let differences = String::from_iter(list_sweeps().map(|[theirs, ours]| {
        copies::compare(ours, run(theirs, "").0, &shell.path("home/work/case"), IN_A_COPY, run)
    }));
    assert!(differences.is_empty(), "{differences}");
}
