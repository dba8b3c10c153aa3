//! Checks documented commands against the argument parser and the Makefile, without running them.

use std::fs;

use clap::error::ErrorKind;
use piecework::cli::help::build_command;
use piecework_fixture::repository;
use piecework_harness::host_test;

use super::page::{CodeBlock, Page};

/// Words that can precede a program's name, in a shell or in the steps of a CI workflow.
const COMMAND_PREFIXES: [&str; 6] = ["sudo", "exec", "do", "if", "-", "run:"];

fn list_shell_lines(block: &CodeBlock) -> Vec<String> {
    match block.language.as_str() {
        "console" => block.split_prompts().into_iter().map(|(command, _)| command).collect(),
        "" | "sh" | "bash" | "yaml" => {
            block.text.replace("\\\n", "").lines().map(str::to_owned).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the words of each invocation of `program` in a line of shell code.
fn find_invocations(line: &str, program: &str) -> Vec<Vec<String>> {
    let mut quote = None;
    let is_operator = |c: char| {
        match quote {
            None if c == '\'' || c == '"' => quote = Some(c),
            Some(open) if open == c => quote = None,
            _ => {}
        }
        quote.is_none() && "|&;<>()".contains(c)
    };
    let is_prefix = |word: &String| word.contains('=') || COMMAND_PREFIXES.contains(&word.as_str());
    let code = line.split("# ").next().unwrap().replace(" 2>", " >");
    code.split(is_operator)
        // A quoted script can continue on the next line.
        .filter_map(|part| shlex::split(part).or_else(|| shlex::split(&format!("{part}'"))))
        .map(|words| words.into_iter().skip_while(is_prefix).collect::<Vec<_>>())
        .filter(|words| words.first().is_some_and(|first| first == program))
        .collect()
}

#[host_test]
fn finds_commands_in_shell_code() {
    let line = "ls | A=1 piecework run 'a|b' 2> log && x=$(sudo piecework why) # ; piecework no";
    let expected = [vec!["piecework", "run", "a|b"], vec!["piecework", "why"]];
    assert_eq!(find_invocations(line, "piecework"), expected);
}

#[host_test]
fn documented_commands_parse() {
    let mut parser = build_command();
    let mut count = 0;
    let mut errors = Vec::new();
    // The changelog also names commands that were removed.
    for page in Page::read_all().into_iter().filter(|page| page.path != "CHANGELOG.md") {
        let in_blocks = page.blocks.iter().flat_map(list_shell_lines).map(|line| (line, true));
        // Commands within a sentence may omit arguments or use placeholders.
        let in_text = page.inline_code.into_iter().map(|code| (code, false));
        for (line, is_complete) in in_blocks.chain(in_text) {
            for words in find_invocations(&line, "piecework") {
                count += 1;
                let Err(error) = parser.try_get_matches_from_mut(words) else { continue };
                let is_wrong = match error.kind() {
                    ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => false,
                    ErrorKind::UnknownArgument => true,
                    ErrorKind::InvalidSubcommand => !line.starts_with("piecework COMMAND"),
                    // Some flags read their file during parsing.
                    _ if error.to_string().contains("No such file") => false,
                    _ => is_complete,
                };
                if is_wrong {
                    errors.push(format!("{}: {line}\n{error}", page.path));
                }
            }
        }
    }
    assert!(count > 200, "only {count} commands were found");
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[host_test]
fn documented_make_targets_exist() {
    let makefile = fs::read_to_string(repository().join("Makefile")).unwrap();
    let mut unknown = Vec::new();
    for page in Page::read_all() {
        for line in page.blocks.iter().flat_map(list_shell_lines).chain(page.inline_code) {
            for target in find_invocations(&line, "make").iter().filter_map(|words| words.get(1)) {
                if !makefile.contains(&format!("\n{target}:")) {
                    unknown.push(format!("{}: {line}", page.path));
                }
            }
        }
    }
    assert!(unknown.is_empty(), "unknown targets: {unknown:#?}");
}
