use std::collections::BTreeMap;

use super::*;
use crate::run::options::TemporaryServerOptions;

const MAX_OPTIONS_PER_HEADING: usize = 12;

/// Returns the arguments of each call of piecework in a line of shell.
fn find_invocations(line: &str) -> Vec<Vec<String>> {
    if let Some((before, rest)) = line.split_once("$(").or(line.split_once("<(")) {
        let (inner, after) = rest.split_once(')').unwrap();
        return [find_invocations(inner), find_invocations(&format!("{before}x{after}"))].concat();
    }
    let words = shlex::split(line).unwrap();
    if let [outer @ .., shell, flag, script] = &words[..]
        && shell == "sh"
        && flag == "-c"
    {
        let outer = format!("{} sh", outer.join(" "));
        return [find_invocations(&outer), find_invocations(script)].concat();
    }
    let commands = words.split(|word| ["|", "||", "&&", "&", ">", "<"].contains(&word.as_str()));
    commands
        .flat_map(|words| (0..words.len()).map(move |start| words[start..].to_vec()))
        .filter(|words| words[0] == "piecework")
        .collect()
}

#[test]
fn finds_invocations_in_pipelines_and_substitutions() {
    assert_eq!(
        find_invocations("ls | sudo piecework $(piecework 'a b') || piecework c > file"),
        [["piecework", "a b"], ["piecework", "x"], ["piecework", "c"]]
    );
}

#[test]
fn lists_every_visible_subcommand_once() {
    let help = build_command().render_help().to_string();
    for subcommand in Arguments::command().get_subcommands() {
        let name = subcommand.get_name();
        let expected = usize::from(!subcommand.is_hide_set());
        assert_eq!(help.matches(&format!("\n  {name} ")).count(), expected, "{name}: {help}");
    }
}

#[test]
fn every_command_shows_an_example_of_itself() {
    for command in list_commands(&build_documented_command()) {
        let name = command.get_bin_name().unwrap();
        let examples = HelpText::extract(command).examples;
        let example = examples.iter().find(|line| line.contains(name));
        let example = example.unwrap_or_else(|| panic!("`{name}` has no example"));
        for flag in ["-h", "--help"] {
            let help = build_command().try_get_matches_from(name.split(' ').chain([flag]));
            assert!(help.unwrap_err().to_string().contains(example), "{name} {flag}");
        }
    }
}

#[test]
fn every_example_parses() {
    for command in list_commands(&build_documented_command()) {
        for example in HelpText::extract(command).examples {
            let invocations = find_invocations(&example);
            assert!(!invocations.is_empty(), "`{example}` does not call piecework");
            for arguments in invocations {
                if let Err(error) = build_command().try_get_matches_from(arguments) {
                    panic!("{example}\n{error}");
                }
            }
        }
    }
}

#[test]
fn long_option_lists_have_headings() {
    for command in list_commands(&build_command()) {
        let headings: Vec<_> = (command.get_arguments().filter(|flag| !flag.is_hide_set()))
            .map(clap::Arg::get_help_heading)
            .collect();
        for heading in &headings {
            let count = headings.iter().filter(|other| *other == heading).count();
            assert!(count <= MAX_OPTIONS_PER_HEADING, "{command}: {count} under {heading:?}");
        }
    }
}

#[test]
fn settings_of_the_temporary_server_are_on_the_configuration_page_instead_of_in_the_help() {
    let page = include_str!("../../../docs/reference/configuration.md");
    let root = build_documented_command();
    for setting in TemporaryServerOptions::build_command().get_arguments() {
        let long = setting.get_long();
        assert!(page.contains(&format!("`--{}`", long.unwrap())), "{long:?}");
        let is_rare = long != Some("images-from");
        for (name, is_hidden) in [("run", is_rare), ("rerun", is_rare), ("server", false)] {
            let mut flags = root.find_subcommand(name).unwrap().get_arguments();
            let flag = flags.find(|flag| flag.get_long() == long).unwrap();
            assert_eq!(flag.is_hide_set(), is_hidden, "{name} {flag}");
        }
    }
}

#[test]
fn an_option_is_written_the_same_way_in_every_command() {
    // These also have the form of kubectl or docker: `apply --dry-run=server`, `logs --since` beside
    // `--since-time`, `logs -f` and `image import -t`.
    const BORROWED: [(&str, &str); 4] =
        [("apply", "dry-run"), ("logs", "since"), ("logs", "follow"), ("import", "name")];
    let root = build_documented_command();
    let mut forms = BTreeMap::new();
    let mut letters = BTreeMap::new();
    for command in list_commands(&root) {
        for flag in command.get_arguments() {
            let name = command.get_name();
            let Some(long) = flag.get_long().filter(|long| !BORROWED.contains(&(name, long)))
            else {
                continue;
            };
            let form = (flag.get_short(), flag.to_string());
            assert_eq!(*forms.entry(long).or_insert(form.clone()), form, "{name}");
            if let Some(letter) = flag.get_short() {
                assert_eq!(*letters.entry(letter).or_insert(long), long, "{name} -{letter}");
            }
        }
    }
}

#[test]
fn short_help_fits_one_screen_and_names_real_options() {
    let mut problems = Vec::new();
    for command in list_commands(&build_documented_command()) {
        let name = command.get_bin_name().unwrap();
        let [short, long] = ["-h", "--help"].map(|flag| {
            let arguments = Vec::from_iter(name.split(' ').chain([flag]).map(Into::into));
            let command = summarize(build_command().term_width(80), &arguments);
            command.try_get_matches_from(arguments).unwrap_err().to_string()
        });
        if short.lines().map(|line| line.len().div_ceil(80).max(1)).sum::<usize>() > 23 {
            problems.push(short.clone());
        }
        let words = Vec::from_iter(long.split([' ', ',', '\n', '`']));
        let options = short.lines().filter(|line| line.starts_with("  -"));
        for flag in options.flat_map(|line| line.split([' ', ',', ';'])) {
            assert!(!flag.starts_with('-') || words.contains(&flag), "`{name}` has no {flag}");
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
