//! Tries each limit on input from both sides, under a cap on memory and CPU time.
//!
//! The sizes come from docs/reference/limits.md, so that page cannot differ from the product.

use piecework_fixture::repository;
use piecework_harness::{Variant, host_test};

use super::{Account, Shell};

/// 2 GiB of data and two minutes for each process. A debug build needs a fraction of both.
const CAPS: &str = "ulimit -d 2097152 -t 120";
const FUNCTIONS: &str = r#"
    # repeat COUNT CHARACTER
    repeat() { head -c "$1" /dev/zero | tr '\0' "$2"; }
    # pad COUNT: prints that many bytes of blank lines.
    pad() { head -c "$1" <(yes "$(repeat 30000 ' ')"); }
    plan() { piecework run --host --dry-run "$@"; }
    first() { plan -o commands "$@" | head -1; }
    # exports ARGUMENTS...: the Job would run on Kubernetes.
    exports() {
        piecework run --image busybox --batch off --dry-run "$@" 2>warnings
        if grep 'fails on Kubernetes' warnings >&2; then exit 2; fi
    }
    # stops ARGUMENTS...: the Job starts, and ends at its first failure.
    stops() { piecework run --host -j1 --max-fails 1 "$@" || { [ $? = 1 ] || exit 2; }; }
"#;

#[derive(Clone, Copy)]
struct Limit {
    /// How its row in limits.md starts.
    row: &'static str,
    /// As it is written in that row.
    figure: &'static str,
    /// Brings an input of size `$N`.
    script: &'static str,
    /// How much the product can add to that size.
    overhead: u64,
    /// A part of the message for a larger input.
    refusal: &'static str,
}

impl Limit {
    const fn new(row: &'static str, figure: &'static str, refusal: &'static str) -> Self {
        Self { row, figure, script: "", overhead: 0, refusal }
    }

    const fn by(self, script: &'static str) -> Self {
        Self { script, ..self }
    }

    const fn within(self, overhead: u64) -> Self {
        Self { overhead, ..self }
    }

    fn read_size(&self) -> u64 {
        let page = std::fs::read_to_string(repository().join("docs/reference/limits.md")).unwrap();
        let row = page.lines().find_map(|line| line.strip_prefix("| ")?.strip_prefix(self.row));
        let value = row.expect("limits.md has the row").split('|').nth(1).unwrap();
        let is_stated =
            [" ", "; ", ", "].iter().any(|end| value.contains(&format!(" {}{end}", self.figure)));
        assert!(is_stated, "limits.md says{value}instead of {}", self.figure);
        let (number, unit) = self.figure.split_once(' ').unwrap_or((self.figure, ""));
        let power = ["KiB", "MiB", "GiB"].iter().position(|it| *it == unit).map_or(0, |n| n + 1);
        number.replace(',', "").parse::<u64>().unwrap() << (10 * power)
    }
}

const ITEMS: Limit = Limit::new("Items of a command", "10,000,000", "more than 10000000 items");
const INPUT: Limit = Limit::new("Input of `--each-line`", "256 MiB", "exceeds 256 MiB");
const VARIABLES: Limit =
    Limit::new("Variables that", "1 MiB", "from your shell exceed 1 MiB").within(4096);
const FILE: Limit = Limit::new("Configuration, token", "16 MiB", "exceeds 16 MiB");

impl Variant for Limit {
    #[rustfmt::skip]
    const ALL: &[(&str, Self)] = &[
        ("items_of_an_array", ITEMS.by("first --array 1-$N -- echo {}")),
        ("items_of_a_list", ITEMS.by("first --each-line <(yes | head -$N) -- echo")),
        ("items_of_a_resumed_run", ITEMS.by("
            for _ in first resumed; do
                stops --name a --resume --array 1-$N -- test f{}.txt = f1.txt
            done")),
        ("selected_items", Limit::new("Items that `--resume`", "240 KiB", "too scattered")
            .within(24 << 10).by(r#"
            job=$(piecework run --dry-run --image busybox --name a$N --array 5,9 --batch 2 -j1 \
                --max-fails 1 -- false)
            # Each byte has four items.
            bitmap=0:1=$(repeat $((N / 4 * 3)) - | base64 -w0)
            job=${job/completions: 2/completions: $((N / 4 * 12 + 1))}
            echo "${job/5,9/$bitmap}" > job.yaml
            piecework run job.yaml || [ $? = 1 ]
            piecework rerun a$N --failed --max-fails 1 || { [ $? = 1 ] || exit 2; }"#)),
        ("columns", Limit::new("Columns of", "2,000", "more than 2000 columns").by("
            piecework run --host --each-row <(seq -s, $N) --no-header -- test {$N} = $N")),
        ("variables_of_the_host", VARIABLES.by(r#"
            for name in V{A..P}; do export "$name=$(repeat $(((N + 15) / 16)) x)"; done
            piecework run --host -- true"#)),
        ("configuration_file", FILE.by("pad $N > config; PIECEWORK_CONFIG=config plan -- true")),
        ("kubeconfig", FILE.by("
            piecework get jobs --kubeconfig <(pad $N) 2>message || true
            if grep exceeds message >&2; then exit 2; fi")),
        ("ignore_file", FILE.by("
            mkdir -p up; repeat $N '#' > up/.gitignore; plan --upload up -- true")),
        ("bytes_of_a_list", INPUT.by("first --each-line <(echo a; pad $((N - 2))) -- echo")),
        ("line", Limit::new("Input line", "32 KiB", "longer than 32768 bytes").by("
            piecework run --host --each-line <(repeat $N x) -- true")),
        ("list_on_kubernetes", Limit::new("Input of `--each-line`", "12 MiB", "than 12 MiB")
            .within(64 << 10).by(r#"
            exports --each-line <(yes $(repeat 1022 x) | head -c $N) -- echo"#)),
        ("indexes_on_kubernetes", Limit::new("List of item", "120 KiB", "than 120 KiB").by(r#"
            # Each index takes eight bytes, and the uneven gaps allow no ranges.
            list=$(seq $(((N + 7) / 8)) | awk '{ print 1000000 + $1 * 3 + $1 % 2 }' | paste -sd,)
            exports --array $list -- echo {}"#)),
        ("cancelled_items", Limit::new("Items cancelled", "100,000", "100000").by("
            trap 'piecework server --shutdown' EXIT
            piecework submit --name a$N --host --array 0-200000 -j1 -- sleep 600
            piecework cancel a$N --index 1-$N")),
        ("parallelism_of_a_large_job", Limit::new("`parallelism`", "10,000", "10000").by("
            plan --array 0-100000 -j $N -- true")),
        ("parallelism", Limit::new("`parallelism`", "100,000", "100000").by("
            plan --array 1-$N -j $N -- true")),
        ("gang", Limit::new("Members of", "1,000", "1000").by("plan --gang $N -- true")),
        ("batch", Limit::new("Items in a batch", "10,000", "10000").by("
            plan --array 1-20000 --batch $N -- true")),
        ("dependencies", Limit::new("Jobs in one", "256", "256").by("
            plan $(seq -f --after=job%g $N) -- true")),
        ("name_of_a_schedule", Limit::new("CronJob name", "52 bytes", "52").by("
            piecework submit --dry-run --host --schedule @daily --name $(repeat $N a) -- true")),
        ("bytes_of_a_manifest", Limit::new("Manifest", "32 MiB", "33554432").by("
            piecework run --dry-run <(head -c $N <(plan -- true; pad $N))")),
        ("depth_of_a_manifest", Limit::new("Manifest", "128 levels", "128").by("
            piecework run --dry-run <(
                plan -- true; echo a: $(repeat $((N - 1)) '[') 1 $(repeat $((N - 1)) ']'))")),
        ("aliases", Limit::new("Copies made by", "32 MiB", "33554432").within(4096).by(r#"
            piecework run --dry-run -o commands <(plan -- true
                echo "a: [&a $(repeat $(((N + 31) / 32)) x)$(printf ', *a%.0s' {1..31})]")"#)),
        ("entries_of_an_upload", Limit::new("Contents", "200,000 entries", "200000").by("
            mkdir -p up; (cd up; seq $N | xargs touch); plan --upload up -- true")),
        ("bytes_of_an_upload", Limit::new("Contents", "256 GiB", "256 GiB").by("
            mkdir -p up; truncate -s $N up/sparse; plan --upload up -- true")),
        ("bytes_of_a_path", Limit::new("Contents", "3,072 bytes", "too long").by("
            mkdir -p up/$(repeat $N x | sed -E 's,(.{199}).,\\1/,g'); plan --upload up -- true")),
        ("depth_of_a_path", Limit::new("Contents", "128 components", "too deep").by("
            mkdir -p up/$(repeat $N x | sed 's,.,&/,g'); plan --upload up -- true")),
        ("collect_pattern", Limit::new("One `--collect`", "256 bytes", "256").by("
            mkdir -p up; plan --upload up --collect $(repeat $N x) -- true")),
    ];
}

#[host_test(Root)]
fn input_is_accepted_up_to_its_limit(limit: Limit) {
    let size = limit.read_size();
    let Limit { script, overhead, refusal, .. } = limit;
    Shell::with_busybox(Account::Root).check(&format!(
        r#"
        set +x; {CAPS}; {FUNCTIONS}
        bring() ({script})
        # A condition would turn off `set -e` in the script, and a background job does not.
        try() {{
            N=$2 bring >out 2>err &
            wait $! && code=0 || code=$?
            tail -c 2000 err
            [ $code = $1 ]
        }}
        try 0 {}
        try 2 {}
        grep -qF -- '{refusal}' err
        "#,
        size - overhead,
        size + 1
    ));
}
