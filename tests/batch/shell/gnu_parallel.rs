//! Runs sweeps with GNU parallel and with `run --host`, and compares their output and files.

use libtest_mimic::Trial;
use piecework_harness::{
    Requirement::{Program, Root},
    Tier, Variant, build_trial, build_variants,
};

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

/// The options that divide a sweep's items among Pods.
#[derive(Clone, Copy)]
struct Batching(&'static str);

impl Variant for Batching {
    const ALL: &[(&str, Self)] = &[
        ("default", Self("")),
        ("in_batches_of_two", Self("--batch 2")),
        ("without_batches", Self("--batch off")),
    ];
}

/// Returns a test for each sweep of `gnu_parallel.commands` in each variant.
pub fn list_trials() -> Vec<Trial> {
    let requirements = [Root, Program("parallel")];
    let mut trials = Vec::new();
    for sweep in include_str!("gnu_parallel.commands").split("\n\n").skip(1) {
        let [title, theirs, ours] = Vec::from_iter(sweep.lines())[..] else { panic!("{sweep}") };
        let words = title.split(|letter: char| !letter.is_ascii_alphanumeric());
        let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("_");
        let name = format!("batch::shell::gnu_parallel::{}", name.to_lowercase());
        let in_place = move |batching| compare_with_parallel(theirs, ours, batching);
        trials.extend(build_variants(&name, Tier::Smoke, &requirements, in_place));
        let in_copies = move || compare_copies_with_parallel(theirs, ours);
        trials.push(build_trial(format!("{name}::in_copies"), &requirements, in_copies));
    }
    trials
}

fn compare_with_parallel(theirs: &str, ours: &str, Batching(options): Batching) {
    let shell = Shell::new(Account::Root);
    let (expected, errors) = observe(&shell, theirs, "");
    assert!(expected.has_succeeded, "{theirs}\n{errors}");
    let (actual, messages) = observe(&shell, ours, options);
    assert!(actual == expected, "{ours}\n{messages}{}", actual.describe_changes(&expected));
}

fn compare_copies_with_parallel(theirs: &str, ours: &str) {
    let shell = Shell::new(Account::Root);
    let run = |line: &str, files: &str| observe(&shell, line, &format!("--timeout 15s {files}"));
    copies::compare(ours, run(theirs, "").0, &shell.path("home/work/case"), IN_A_COPY, run);
}
