//! Shell completion, man pages and the generated reference.

use std::{collections::BTreeSet, fs, io, process::Command};

use piecework_fixture::{binary_path, repository, text};
use piecework_harness::host_test;
use tempfile::TempDir;

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn generate(kind: &str) -> TempDir {
    let directory = TempDir::new().unwrap();
    run(Command::new(binary_path()).args(["generate", kind]).arg(directory.path()));
    directory
}

fn read_reference(name: &str) -> String {
    fs::read_to_string(repository().join("docs/reference").join(name)).unwrap()
}

#[host_test(Program("bash"))]
fn bash_completes_commands_flags_and_values() {
    const SCRIPT: &str = r#"
        source <("$0" completion bash)
        [[ $(complete -p piecework) =~ -F\ ([^ ]+) ]]
        COMP_WORDS=(piecework "$@") COMP_CWORD=$#
        "${BASH_REMATCH[1]}" piecework "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}""#;
    for (typed, expected) in [
        ("doc", "doctor"),
        ("ge", "get"),
        ("with --in", "--insecure-registry"),
        ("image im", "import"),
        ("store copy --fr", "--from"),
        ("top --sort-by m", "memory"),
    ] {
        let offered =
            run(Command::new("bash").args(["-c", SCRIPT, binary_path()]).args(typed.split(' ')));
        assert_eq!(offered.trim(), expected, "{typed}");
    }
}

#[host_test]
fn completion_ignores_a_closed_pipe_but_reports_a_full_disk() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        run(Command::new(binary_path()).args(["completion", shell]).stdout(writer));
    }
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let output =
        Command::new(binary_path()).args(["completion", "bash"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
}

#[host_test]
fn visible_commands_have_man_pages() {
    let directory = generate("man");
    let read = |name| fs::read_to_string(directory.path().join(name));
    assert!(read("piecework.1").unwrap().contains(r"piecework\-store(1)"));
    let page = read("piecework-store-copy.1").unwrap();
    assert!(page.contains(r"\-\-etcd\-prefix"), "{page}");
    assert!(page.contains(".SH EXAMPLES\n.nf\npiecework store copy"), "{page}");
    assert!(read("piecework-generate.1").is_err() && read("piecework-help.1").is_err());
}

#[host_test]
fn reference_is_up_to_date() {
    let directory = generate("reference");
    for name in ["cli.md", "annotations.md", "fields.md", "targets.md"] {
        let generated = fs::read_to_string(directory.path().join(name)).unwrap();
        assert!(generated == read_reference(name), "{name} is stale; run `make reference`");
    }
}

/// Returns the `NAME` of each `piecework.dev/NAME` that stands alone between two `quote`s.
fn find_names(text: &str, quote: char) -> BTreeSet<String> {
    let is_name = |name: &&str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let names = text.split(quote).filter_map(|part| part.strip_prefix("piecework.dev/"));
    // `piecework.dev/v1` is an API version.
    names.filter(is_name).filter(|name| *name != "v1").map(str::to_owned).collect()
}

#[host_test(Program("git"))]
fn reference_lists_exactly_the_annotations_and_labels_in_the_sources() {
    let paths = run(Command::new("git")
        .args(["grep", "--no-index", "-lF", "piecework.dev/", "--", "src/*.rs", "crates/*.rs"])
        .args([":!*tests*", ":!src/commands/generate"])
        .current_dir(repository()));
    let mut used = BTreeSet::new();
    for path in paths.lines() {
        let source = fs::read_to_string(repository().join(path)).unwrap();
        used.extend(find_names(source.split("#[cfg(test)]\nmod tests {").next().unwrap(), '"'));
    }
    let documented = find_names(&read_reference("annotations.md"), '`');
    assert!(
        used == documented,
        "src/commands/generate/annotations.rs: add {:?}, remove {:?}, then run `make reference`",
        &used - &documented,
        &documented - &used,
    );
}
