//! Compares generated scripts with what bash does for a script that was quoted by hand.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

use piecework_batch_api::items::Placeholder;

use super::*;

const TEXT: &str = "a  'b\" $(exit) `c` \\n *;\n{d,e} #)";

/// Words with a placeholder, and the same with the variable `V`.
const WORDS: [(&str, &str); 7] = [
    ("{}", r#""$V""#),
    (r#""it's {} $x{}""#, r#""it's $V $x$V""#),
    (r#"'" {} $x'"#, r#"'" '"$V"' $x'"#),
    (r"$'\'{}\t'", r#"\'"$V"$'\t'"#),
    ("{a,{}}#{}", r#"{a,"$V"}#"$V""#),
    (r#""${x:-"it's"}"{}"#, r#""it's$V""#),
    (r"${x:-${y:-'}'} #}{}", r##"} "#$V""##),
];

/// Scripts in which `@@` stands for a command.
const CONTEXTS: &[&str] = &[
    "@@",
    "@@ 2>&1 |& cat",
    "( ( @@ ) )",
    r#"echo "$( @@ )""#,
    r#"echo "${x:-$( @@ )}""#,
    r#"a=(1 "$( @@ )"); echo "${a[1]}""#,
    "cat <( @@ )",
    r#"cat <<< "$( @@ )""#,
    "case a in a|b) @@;; (c) ;; esac",
    "case a\nin\na) ;& b) if :; then @@; fi esac",
    "case a in esac; @@",
    "for i in 1; do if :; then @@; fi done | cat",
    "for ((n = 0; n < 1; n++)) do @@; done",
    "set a; for i do @@; done",
    "if [[ a =~ ^(a|b)$ && 1 -lt 2 ]] then @@; fi",
    "if (( 1 << 1 | 2#1 )) then @@; fi",
    "f() { @@; }; f",
    "function g { @@; }; g",
    "# it's (\n@@",
    "(:)# it's\n@@",
    ": `# it's`; @@",
    r#": "`echo \"it's\" \`:\``"; @@"#,
    r#": $$'\' \# $# ${#x} case in \"; @@"#,
    ": \\\n  a && @@",
];

fn generate(template: &str, class: ValueClass) -> Result<String, Failure> {
    let parts = template.split("{}").map(|part| Vec::from_iter(part.chars().map(Token::Literal)));
    write(&Vec::from_iter(parts).join(&Token::Value(Placeholder::INPUT, class)))
}

fn run(shell: &[&str], script: &str, value: &str) -> Output {
    let mut command = Command::new(shell[0]);
    command.args(&shell[1..]).arg(script).env_remove("x").env_remove("y");
    command.env("V", value).env(Placeholder::INPUT.variable(), value).output().unwrap()
}

fn run_in_bash(script: &str) -> Output {
    run(&["bash", "--norc", "-o", "pipefail", "-c"], script, TEXT)
}

#[test]
fn values_stay_whole_in_every_context() {
    let with_placeholders = format!("printf '<%s>' {}", WORDS.map(|word| word.0).join(" "));
    let by_hand = format!("printf '<%s>' {}", WORDS.map(|word| word.1).join(" "));
    for outer in CONTEXTS {
        for inner in CONTEXTS {
            // In quotes, a misjudged end of the substitution changes how values are split.
            let context = format!(r#"echo "$( {} )"; @@"#, outer.replace("@@", inner));
            let expected = run_in_bash(&context.replace("@@", &by_hand));
            assert!(expected.stderr.is_empty(), "{context}: {expected:?}");
            let script = generate(&context.replace("@@", &with_placeholders), ValueClass::Text);
            let script = script.unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_eq!(run(BASH, &script, TEXT), expected, "{context}");
        }
    }
}

#[test]
fn only_placeholders_change() {
    for template in [
        "false; echo $? {} | cat",
        "(exit 3) | true; echo ${PIPESTATUS[0]} {} | cat",
        "coproc cat; jobs -p | wc -l",
        "set -e; { echo {}; false; echo x; } | cat",
        "(echo {}; exit 3) | cat | cat",
        "yes {} | head -1",
        "trap 'echo end' EXIT; trap -p | cat",
        "echo $0 $# $- $LINENO $BASH_SUBSHELL | cat; declare -F",
        r#"echo "`printf %s {}`""#,
        "cat <<'A B' - /dev/fd/3 3<<-C\n\tA B\n' )\nA B\n\t\"\n\tC\necho {}",
        "for ((;;)) do echo \"$(cat <<E\nit's\nE\necho {})\"; break; done",
        "echo 'unclosed",
    ] {
        let expected = run_in_bash(&template.replace("{}", r#""$V""#));
        let script = generate(template, ValueClass::Text).unwrap();
        for shell in [BASH, BASH_OR_SH] {
            assert_eq!(run(shell, &script, TEXT), expected, "{template}");
        }
    }
}

#[test]
fn integers_work_in_expressions() {
    let template = r#"a[{}]=abcd; let 'b={}'; [[ {} -eq 2 ]] && echo $((({}) * b)) "${a[{}]:{}}""#;
    let script = generate(template, ValueClass::Integer).unwrap();
    assert_eq!(run(BASH, &script, "2").stdout, b"4 cd\n");
}

#[test]
fn awk_strings_get_exact_values() {
    let script = generate(r#"awk 'BEGIN { printf "%s\\", "{}" }'"#, ValueClass::Text).unwrap();
    assert_eq!(run(BASH, &script, TEXT).stdout, format!("{TEXT}\\").as_bytes());
}

#[test]
fn refuses_placeholders_that_quoting_cannot_protect() {
    for (template, class, expected) in [
        ("echo {1..{}}", ValueClass::Index, "seq"),
        ("echo a{{}..9}", ValueClass::Index, "seq"),
        (r#"echo "${x:-'{}'}""#, ValueClass::Index, "remove the quotes"),
        ("echo ${x:-${y}{}}", ValueClass::Text, "integers"),
        ("[[ {} -eq 1 ]]", ValueClass::Word, "integers"),
        (r#"echo "`echo \"{}\"`""#, ValueClass::Text, "$(...)"),
        ("cat <<E\n\tE\n{}\nE", ValueClass::Text, "here-document"),
        ("cat <<E\na\\\nE\n{}\nE", ValueClass::Text, "here-document"),
        ("echo $(echo {}", ValueClass::Text, "unclosed"),
        ("X=1 command eval echo {}", ValueClass::Word, "as code"),
        ("declare -i n={}", ValueClass::Word, "integers"),
        ("[[ -v {} ]]", ValueClass::Word, "integers"),
        ("if eval echo {}; then :; fi", ValueClass::Word, "as code"),
        (r#"env -i awk 'BEGIN { print "{}" }'"#, ValueClass::Text, "ENVIRON"),
        (r#"awk 'BEGIN { print "{}" + 1 }'"#, ValueClass::Text, "ENVIRON"),
    ] {
        let error = generate(template, class).unwrap_err().to_string();
        assert!(error.contains(expected), "{template}: {error}");
    }
}
