#!/usr/bin/env bash
# brush-parser 0.4.0 (Rust) reads some parentheses differently from bash 5.2. It ends a command
# substitution at the first pattern of a `case`, and takes two nested subshells for arithmetic, both
# without an error. It also rejects `for ((;;))` and a `case` that ends a subshell. piecework
# therefore finds the quoting of placeholders itself
# (crates/batch/jobs/src/command/script/scanner.rs).
#
# Output seen, for scripts that all print "ok" in bash:
#   substitution: case a in a
#   ( ( echo ok ) ) -> ((echo ok))
#   for ((;;)); do echo ok; break; done -> syntax error at line 1 col 9
#   (case a in a) echo ok;; esac) -> syntax error at end of input
#
# Requires cargo.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
# shellcheck disable=SC2016
word='$(case a in a) echo ok;; esac)'
scripts=('( ( echo ok ) )' 'for ((;;)); do echo ok; break; done' '(case a in a) echo ok;; esac)')
for script in "echo $word" "${scripts[@]}"; do bash -c "$script" | grep -qx ok; done
cargo init -q --name finding --vcs none
cargo add -q brush-parser@=0.4.0
cat > src/main.rs <<'RUST'
use brush_parser::{ParserOptions, parse_tokens, tokenize_str, word};

fn main() {
    let options = ParserOptions::default();
    let mut arguments = std::env::args().skip(1);
    for part in word::parse(&arguments.next().unwrap(), &options).unwrap() {
        if let word::WordPiece::CommandSubstitution(command) = part.piece {
            println!("substitution: {command}");
        }
    }
    for script in arguments {
        match parse_tokens(&tokenize_str(&script).unwrap(), &options) {
            Ok(program) => println!("{script} -> {program}"),
            Err(error) => println!("{script} -> {error}"),
        }
    }
}
RUST
cargo run -q -- "$word" "${scripts[@]}" | tee output
diff - output <<'EXPECTED'
substitution: case a in a
( ( echo ok ) ) -> ((echo ok))
for ((;;)); do echo ok; break; done -> syntax error at line 1 col 9
(case a in a) echo ok;; esac) -> syntax error at end of input
EXPECTED
