//! After any interruptions, failures and changes of the inputs, `--resume` gives what one clean run
//! gives. `PROPTEST_CASES` sets the number of sequences.

use std::{collections::BTreeSet, fs};

use piecework_harness::{host_test, smoke_test};
use proptest::{
    collection::{btree_set, vec},
    prelude::*,
    sample::select,
    test_runner::TestRunner,
};
use serde_json::Value;

use super::{Account, Shell};

const VALUES: std::ops::Range<u8> = 0..12;
const DEFAULT_CASES: u32 = 3;
/// One of the items sends the signal, so it arrives while others are starting and finishing.
const ITEM: &str = r#"
    echo "$1" >> ~/ran
    if [ "$(wc -l < ~/ran)" -ge "$SIGNAL_AT" ] && mkdir ~/signalled 2> /dev/null; then
        kill -"$SIGNAL" "$(cat ~/pid)"
    fi
    case " $FAILING " in *" $1 "*) echo "partial $1"; exit 3;; esac
    mkdir -p made
    echo "file $1" > "made/$1"
    seq "$(($1 * $1 * 200))"
    printf 'end of %s\0' "$1"
"#;

#[derive(Debug, Clone, Default)]
struct Step {
    /// Can repeat values.
    list: Vec<u8>,
    failing: BTreeSet<u8>,
    /// The signal, and how many items start before it.
    signal: Option<(&'static str, usize)>,
}

fn draw_step() -> impl Strategy<Value = Step> {
    let signal = (select(&["INT", "TERM", "KILL"][..]), 1..6_usize);
    (vec(VALUES, 1..14), btree_set(VALUES, 0..4), proptest::option::weighted(0.7, signal))
        .prop_map(|(list, failing, signal)| Step { list, failing, signal })
}

fn join<'a>(values: impl IntoIterator<Item = &'a u8>) -> String {
    Vec::from_iter(values.into_iter().map(u8::to_string)).join(" ")
}

/// Runs a step, and adds each recorded success to `done`, as its value and occurrence.
fn run_step(shell: &Shell, options: &str, step: &Step, done: &mut BTreeSet<(u8, usize)>) {
    let (signal, count) = step.signal.unwrap_or(("0", 0));
    let list = join(&step.list);
    let failing = join(&step.failing);
    shell.check(&format!(
        r#"printf '%s\n' {list} > ~/list
        rm -rf ~/signalled
        : > ~/ran
        export SIGNAL={signal} SIGNAL_AT={count} FAILING='{failing}'
        code=0
        sh -c 'echo $$ > ~/pid; exec "$@"' sh piecework run --name a --resume -k -j3 --host \
            {options} --each-line ~/list -- sh ~/item > ~/stdout || code=$?
        echo $code > ~/code
        # A Job on a server goes on after its reader is killed, so `wait` comes first.
        for reader in wait results why history; do
            piecework $reader a -o json > ~/$reader.json || test $? = 1
        done
        if [ $code = 0 ]; then
            clean=$(mktemp -d -p ~)
            (cd $clean; HOME=. FAILING= SIGNAL_AT=99 xargs -n1 sh ../item < ../list) | cmp - ~/stdout
            piecework results a | cmp - ~/stdout
            for value in {list}; do cmp made/$value $clean/made/$value; done
        fi"#
    ));
    let read = |name: &str| fs::read_to_string(shell.path("home").join(name)).unwrap();
    let parse = |name: &str| serde_json::from_str::<Value>(&read(&format!("{name}.json"))).unwrap();
    let items = Vec::from_iter(step.list.iter().enumerate().map(|(index, &value)| {
        (value, step.list[..index].iter().filter(|other| **other == value).count())
    }));
    for value in VALUES {
        let due = items.iter().filter(|item| item.0 == value && !done.contains(item)).count();
        let runs = read("ran").lines().filter(|line| line.parse() == Ok(value)).count();
        assert!(runs <= due, "{value} ran {runs} times instead of at most {due}");
    }
    let rows = parse("results");
    assert_eq!(rows.as_array().unwrap().len(), items.len());
    for (index, item) in items.iter().enumerate() {
        if rows[index]["state"] == "Succeeded" {
            done.insert(*item);
        } else {
            assert!(!done.contains(item), "the success of {item:?} was lost");
        }
    }
    let succeeded = items.iter().filter(|item| done.contains(item)).count();
    for reader in ["wait", "why", "history"] {
        let job = parse(reader);
        assert!(job["items"] == items.len() && job["succeeded"] == succeeded, "{reader}: {job}");
        assert_eq!(job["state"], parse("wait")["state"], "{reader}");
    }
    if step.signal.is_none() {
        let is_whole = items.iter().all(|item| done.contains(item));
        assert!(is_whole || !step.failing.is_empty());
        assert_eq!(read("code").trim(), if is_whole { "0" } else { "1" });
    }
}

/// Runs `steps`, and then a step with `list` and no faults.
fn check_sequence(options: &str, steps: &[Step], list: Vec<u8>) {
    let shell = Shell::new(Account::Root);
    let start = || shell.start_server(Account::Root, &["--allow-host-processes"]);
    let _server = options.contains("--attach").then(start);
    fs::write(shell.path("home/item"), ITEM).unwrap();
    let mut done = BTreeSet::new();
    steps.iter().for_each(|step| run_step(&shell, options, step, &mut done));
    if options.contains("--collect") {
        shell.check("rm -rf made");
    }
    run_step(&shell, options, &Step { list, ..Step::default() }, &mut done);
}

fn check_sequences(options: &str) {
    let mut config =
        ProptestConfig { max_shrink_iters: 0, failure_persistence: None, ..Default::default() };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = DEFAULT_CASES;
    }
    let sequences = (vec(draw_step(), 2..5), vec(VALUES, 8..16));
    let result = TestRunner::new(config).run(&sequences, |(steps, list)| {
        check_sequence(options, &steps, list);
        Ok(())
    });
    result.unwrap();
}

#[smoke_test(Root)]
fn a_resume_after_a_failure_and_a_kill_equals_a_clean_run() {
    let steps = [
        Step { list: vec![1, 2, 3, 2], failing: [3].into(), signal: None },
        Step { list: vec![4, 3, 1, 5, 6, 7, 8], signal: Some(("KILL", 4)), ..Step::default() },
    ];
    check_sequence("", &steps, vec![9, 2, 8, 7, 6, 5, 4, 3, 2, 1]);
}

#[host_test(Root)]
fn a_resume_in_batches_equals_a_clean_run() {
    check_sequences("--batch 3");
}

#[host_test(Root)]
fn a_resume_with_collected_files_equals_a_clean_run() {
    check_sequences("--upload . --collect 'made/*'");
}

#[host_test(Root)]
fn a_resume_on_a_server_equals_a_clean_run() {
    check_sequences("--attach");
}
