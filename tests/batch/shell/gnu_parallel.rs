//! Runs sweeps with GNU parallel and with `run --host`, and compares their output and files.

use libtest_mimic::Trial;
use piecework_harness::{
    Requirement::{Program, Root},
    Variant, build_variants,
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

/// How piecework runs a sweep.
#[derive(Clone, Copy)]
enum Setting {
    Options(&'static str),
    /// Each item works in an uploaded copy of the directory.
    Copies,
}

impl Variant for Setting {
    const ALL: &[(&str, Self)] = &[
        ("default", Self::Options("")),
        ("without_batches", Self::Options("--batch off")),
        ("in_copies", Self::Copies),
    ];
}

/// Returns a test for each sweep of `gnu_parallel.commands` in each [`Setting`].
pub fn list_trials() -> Vec<Trial> {
    let sweeps = include_str!("gnu_parallel.commands").split("\n\n").skip(1);
    sweeps
        .flat_map(|sweep| {
            let [title, theirs, ours] = Vec::from_iter(sweep.lines())[..] else {
                panic!("{sweep}")
            };
            let words = title.split(|letter: char| !letter.is_ascii_alphanumeric());
            let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("_");
            let name = format!("batch::shell::gnu_parallel::{}", name.to_lowercase());
            let check = move |setting| compare_with_parallel(theirs, ours, setting);
            build_variants(&name, &[Root, Program("parallel")], check)
        })
        .collect()
}

fn compare_with_parallel(theirs: &str, ours: &str, setting: Setting) {
    let shell = Shell::new(Account::Root);
    let (expected, errors) = observe(&shell, theirs, "");
    assert!(expected.has_succeeded, "{theirs}\n{errors}");
    match setting {
        Setting::Options(options) => {
            let (actual, messages) = observe(&shell, ours, options);
            assert!(actual == expected, "{ours}\n{messages}{}", actual.describe_changes(&expected));
        }
        Setting::Copies => {
            let run =
                |line: &str, files: &str| observe(&shell, line, &format!("--timeout 15s {files}"));
            copies::compare(ours, expected, &shell.path("home/work/case"), IN_A_COPY, run);
        }
    }
}
