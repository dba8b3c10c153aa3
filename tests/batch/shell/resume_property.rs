//! After any interruptions, failures, and edits of the list, the script, the inputs and a
//! dependency, `--resume` gives what one clean run gives. `PROPTEST_CASES` sets the number of
//! sequences.

use std::{collections::BTreeSet, fs};

use piecework_harness::{host_test, smoke_test};
use proptest::{
    collection::{btree_set, vec},
    option::weighted,
    prelude::*,
    sample::select,
    test_runner::TestRunner,
};
use serde_json::Value;

use super::{Account, Shell};

const VALUES: std::ops::Range<u8> = 0..12;
const DEFAULT_CASES: u32 = 3;
/// One of the items sends the signal, so it arrives while others are starting and finishing. Items
/// with the same value share a file, which an interrupted one must not leave half written. The glob
/// keeps the results from depending on the file of the PID.
const ITEM: &str = r#"
    echo "$1" >> ~/ran
    if [ "$(wc -l < ~/ran)" -ge "$SIGNAL_AT" ] && mkdir ~/signalled 2> /dev/null; then
        kill -"$SIGNAL" "$(cat ~/pi?)"
    fi
    case " $FAILING " in *" $1 "*) echo "partial $1"; exit 3;; esac
    mkdir -p made
    echo "file $1 of $script, $2, $(cat "$3" ~/part)" | tee "new.$$" && mv "new.$$" "made/$1"
    seq "$(($1 * $1 * 200))"
    printf 'end of %s\0' "$1"
"#;

/// What the user does before a step.
#[derive(Debug, Clone, Copy)]
enum Edit {
    Script,
    Variable,
    /// That of the items with this value.
    Input(u8),
    /// Runs the Job again that writes `~/part`. Only a server can wait for it.
    Dependency,
    /// Changes no contents.
    Touch,
}

#[derive(Debug, Clone, Default)]
struct Step {
    edit: Option<Edit>,
    /// Can repeat values.
    list: Vec<u8>,
    failing: BTreeSet<u8>,
    /// The signal, and how many items start before it.
    signal: Option<(&'static str, usize)>,
}

fn draw_step() -> impl Strategy<Value = Step> {
    let signal = (select(&["INT", "TERM", "KILL"][..]), 1..6_usize);
    let general = select(&[Edit::Script, Edit::Variable, Edit::Dependency, Edit::Touch][..]);
    let edit = weighted(0.7, prop_oneof![general, VALUES.prop_map(Edit::Input)]);
    (edit, vec(VALUES, 1..14), btree_set(VALUES, 0..4), weighted(0.7, signal))
        .prop_map(|(edit, list, failing, signal)| Step { edit, list, failing, signal })
}

fn join<'a>(values: impl IntoIterator<Item = &'a u8>) -> String {
    Vec::from_iter(values.into_iter().map(u8::to_string)).join(" ")
}

/// An item, as its value and occurrence.
type Item = (u8, usize);

/// The items that have a recorded success.
#[derive(Default)]
struct Results {
    /// The items of the last step, if it may have been killed.
    killed: Vec<Item>,
    current: BTreeSet<Item>,
    stale: BTreeSet<Item>,
}

/// Makes an edit, and moves the results that it affects.
fn apply_edit(shell: &Shell, options: &str, edit: Edit, results: &mut Results) {
    let script = match edit {
        Edit::Script => "sed -i '1s/$/x/' ~/item".to_owned(),
        Edit::Variable => "printf x >> ~/variable".to_owned(),
        Edit::Input(value) => format!("echo x >> ~/inputs/{value}"),
        Edit::Dependency if options.contains("--after") => "piecework rerun part".to_owned(),
        Edit::Dependency | Edit::Touch => return shell.check("touch ~/item ~/inputs/*"),
    };
    shell.check(&script);
    let is_affected = |item: &Item| !matches!(edit, Edit::Input(value) if value != item.0);
    results.stale.extend(results.current.extract_if(.., is_affected));
}

/// Runs a step, and adds each recorded success to `results`.
fn run_step(shell: &Shell, options: &str, step: &Step, results: &mut Results) {
    let items = Vec::from_iter(step.list.iter().enumerate().map(|(index, &value)| {
        (value, step.list[..index].iter().filter(|other| **other == value).count())
    }));
    // The next run records what had finished when a run was killed. The model has to learn of
    // those results now if an edit makes them stale, or if this step's rows will not show them.
    let killed = std::mem::take(&mut results.killed);
    if killed.iter().any(|item| step.edit.is_some() || !items.contains(item)) {
        shell.check("piecework run --host -- true; piecework results a -o json > ~/late || true");
        let rows = fs::read_to_string(shell.path("home/late")).unwrap();
        let rows: Value = serde_json::from_str(&rows).unwrap();
        let late =
            killed.into_iter().enumerate().filter(|(at, _)| rows[at]["state"] == "Succeeded");
        results.current.extend(late.map(|(_, item)| item));
    }
    step.edit.inspect(|edit| apply_edit(shell, options, *edit, results));
    let stale = results.stale.extract_if(.., |item| items.contains(item)).count();
    let done = &mut results.current;
    let (signal, count) = step.signal.unwrap_or(("0", 0));
    let list = join(&step.list);
    let failing = join(&step.failing);
    shell.check(&format!(
        r#"printf '%s\n' {list} > ~/list
        rm -rf ~/signalled
        : > ~/ran
        export SIGNAL={signal} SIGNAL_AT={count} FAILING='{failing}' VARIABLE=$(cat ~/variable)
        resume() {{
            sh -c 'echo $$ > ~/pid; exec "$@"' sh piecework run --name a --resume -k -j3 --host \
                {options} "$@" --each-line ~/list --shell -- 'sh ~/item {{}} $VARIABLE ~/inputs/{{}}'
        }}
        policy=
        if [ {stale} != 0 ]; then
            resume 2> ~/refusal && false
            grep ': {stale} of .* may be stale' ~/refusal || {{ cat ~/refusal; false; }}
            [ ! -s ~/ran ]
            policy='--stale rerun'
        fi
        code=0
        resume $policy > ~/stdout || code=$?
        echo $code > ~/code
        [ $code != 2 ]
        # A Job on a server goes on after its reader is killed, so `wait` comes first.
        for reader in wait results why history; do
            piecework $reader a -o json > ~/$reader.json || test $? = 1
        done
        if [ $code = 0 ]; then
            clean=$(mktemp -d -p ~)
            cp ~/part $clean
            (cd $clean; HOME=. FAILING= SIGNAL_AT=99 xargs -I@ sh ../item @ $VARIABLE ../inputs/@ < ../list) |
                cmp - ~/stdout
            piecework results a | cmp - ~/stdout
            for value in {list}; do cmp made/$value $clean/made/$value; done
        fi"#
    ));
    let read = |name: &str| fs::read_to_string(shell.path("home").join(name)).unwrap();
    let parse = |name: &str| serde_json::from_str::<Value>(&read(&format!("{name}.json"))).unwrap();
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
    if signal == "KILL" {
        results.killed.clone_from(&items);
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
    fs::write(shell.path("home/item"), format!("script=x{ITEM}")).unwrap();
    shell.check("mkdir ~/inputs; touch ~/inputs/{0..11} ~/part; printf x > ~/variable");
    if options.contains("--after") {
        shell.check("piecework run --attach --name part --host --shell -- 'echo x >> ~/part'");
    }
    let mut done = Results::default();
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
        Step { list: vec![1, 2, 3, 2], failing: [3].into(), ..Step::default() },
        Step {
            list: vec![4, 3, 1, 5, 6, 7, 8],
            signal: Some(("KILL", 4)),
            edit: Some(Edit::Input(2)),
            ..Step::default()
        },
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
    check_sequences("--attach --after part");
}
