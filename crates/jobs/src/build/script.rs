//! Writes the script of `--shell`.
//!
//! Values reach the shell only as variables, so it never parses them. The writer follows just
//! enough of the shell's grammar to quote each reference and to find the stages of pipelines.

use piecework_api::items::Placeholder;

use super::{sources::ValueClass, template::Token};

/// Runs its argument with `pipefail` where possible. It prefers bash, because dash may lack that.
pub(super) const LAUNCHER: &str = concat!(
    "set -- '(set -o pipefail) 2>/dev/null && set -o pipefail; ",
    "ignore_sigpipe() { exit $(($? == 141 ? 0 : $?)); }; '\"$1\"; ",
    "command -v bash >/dev/null && exec bash --norc -c \"$1\"; exec sh -c \"$1\"",
);
/// These surround a stage that writes to a pipe, so that a reader such as `head` may stop early.
/// Testing the status with `||` instead would turn off `set -e` in the stage.
pub(super) const STAGE_WRAPPER: [&str; 2] = ["{ trap ignore_sigpipe EXIT; ( ", " ) ; exit $? ; }"];

const SHELLS: [&str; 9] = ["sh", "bash", "dash", "ash", "ksh", "zsh", "fish", "csh", "tcsh"];
const AWKS: [&str; 4] = ["awk", "gawk", "mawk", "nawk"];
/// Commands that run their arguments as shell code.
const EVALUATORS: [&str; 2] = ["eval", "trap"];
/// Programs that pass the value of `-c` to a shell.
const SHELL_WRAPPERS: [&str; 4] = ["su", "runuser", "flock", "script"];
/// Programs that run the rest of their arguments as a command.
const PREFIXES: [&str; 8] = ["env", "sudo", "timeout", "nice", "nohup", "exec", "xargs", "busybox"];
/// Operators whose operands `[[` evaluates as expressions.
const COMPARISONS: [&str; 6] = [" -eq ", " -ne ", " -lt ", " -le ", " -gt ", " -ge "];

/// Returns whether the word after `words` is the script of a command such as `sh -c`.
pub(super) fn expects_script(words: &[String]) -> bool {
    find_options(words, &SHELLS, &['o', 'O']).is_some_and(|options| {
        options.iter().any(|option| !option.starts_with("--") && option.contains('c'))
    })
}

/// Returns whether a program such as `ssh` passes the word after `words` to a shell.
pub(super) fn forwards_to_shell(words: &[String]) -> bool {
    runs_any(words, &["ssh"])
        || (runs_any(words, &SHELL_WRAPPERS) && words.last().is_some_and(|word| word == "-c"))
}

/// Returns whether the command that starts with `words` runs one of `programs`.
fn runs_any(words: &[String], programs: &[&str]) -> bool {
    let mut names =
        words.iter().filter(|word| !word.contains('=')).filter_map(|word| word.rsplit('/').next());
    let Some(first) = names.next() else { return false };
    programs.contains(&first)
        || (PREFIXES.contains(&first) && names.any(|name| programs.contains(&name)))
}

/// Returns the options of one of `programs` if the word after `words` is its first operand.
fn find_options<'a>(
    words: &'a [String],
    programs: &[&str],
    with_value: &[char],
) -> Option<Vec<&'a str>> {
    let is_program = |word: &String| programs.contains(&word.rsplit('/').next().unwrap_or(""));
    let mut rest = words[words.iter().rposition(is_program)? + 1..].iter();
    let mut options = Vec::new();
    while let Some(word) = rest.next() {
        if word.strip_prefix(['-', '+'])?.ends_with(with_value) {
            rest.next()?;
        }
        options.push(word.as_str());
    }
    Some(options)
}

/// Returns the script for `tokens`, or explains why a placeholder is unsafe where it stands.
pub(super) fn write(tokens: &[Token]) -> Result<String, String> {
    let source = String::from_iter(tokens.iter().map(|token| match token {
        Token::Literal(character) => *character,
        Token::Value(..) => '_',
        Token::Separator => ' ',
    }));
    let mut writer = ScriptWriter::default();
    for (token, (offset, character)) in tokens.iter().zip(source.char_indices()) {
        let rest = &source[offset + character.len_utf8()..];
        match *token {
            Token::Value(placeholder, class) => writer.write_value(placeholder, class, rest)?,
            _ => writer.write_character(character, rest),
        }
    }
    Ok(writer.script)
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Quoting {
    #[default]
    Bare,
    Single,
    /// `$'...'`.
    DollarSingle,
    Double,
    Comment,
}

/// The script itself, or a part of it in parentheses or backquotes.
#[derive(Default)]
struct Scope {
    /// The character that ends it.
    closer: Option<char>,
    quoting: Quoting,
    is_arithmetic: bool,
    /// Whether `|` separates alternatives here.
    is_pattern: bool,
    /// The finished words of the current command, with their quotes.
    words: Vec<String>,
    word: String,
    /// The offset in the script of the current command.
    start: Option<usize>,
    /// The offsets of the unfinished compound commands.
    compounds: Vec<Option<usize>>,
    /// Whether the next `)` ends a pattern of `case`.
    expects_pattern: bool,
    /// Whether `[[` is open.
    is_condition: bool,
}

impl Scope {
    fn has_commands(&self) -> bool {
        !(self.is_arithmetic || self.is_pattern || self.expects_pattern || self.is_condition)
    }

    fn end_word(&mut self) {
        let word = std::mem::take(&mut self.word);
        let first = self.words.first().cloned();
        match (first.as_deref(), word.as_str()) {
            (_, "") => return,
            (None, "esac") => {
                self.expects_pattern = false;
                self.start = self.compounds.pop().flatten();
            }
            _ if self.expects_pattern => {}
            (None, "if" | "while" | "until") | (None | Some("function"), "{") => {
                self.compounds.push(self.start);
                return self.end_command();
            }
            (None, "then" | "else" | "elif" | "do" | "!" | "time" | "-p") => {
                return self.end_command();
            }
            (None, "for" | "select" | "case") => self.compounds.push(self.start),
            (None, "fi" | "done" | "}") => self.start = self.compounds.pop().flatten(),
            (Some("case"), "in") => self.expects_pattern = true,
            (None, "[[") => self.is_condition = true,
            (_, "]]") => self.is_condition = false,
            _ => {}
        }
        self.words.push(word);
    }

    fn end_command(&mut self) {
        self.words.clear();
        self.start = None;
    }

    /// Returns whether a value in the current word would be parsed by a shell.
    fn is_shell_code(&self, class: ValueClass) -> bool {
        let is_file = self.word.starts_with(['<', '>'])
            || self.words.last().is_some_and(|word| word.ends_with(['<', '>']));
        let is_forwarded = class == ValueClass::Text && forwards_to_shell(&self.words);
        let evaluates = self.words.first().is_some_and(|word| EVALUATORS.contains(&word.as_str()));
        ((evaluates || is_forwarded) && !is_file) || expects_script(&self.words)
    }

    fn is_awk_program(&self) -> bool {
        let options = find_options(&self.words, &AWKS, &['v', 'F', 'f']);
        options.is_some_and(|options| !options.contains(&"-f"))
            && !self.word.starts_with('-')
            && runs_any(&self.words, &AWKS)
    }

    /// Returns whether the shell may evaluate a value as an expression, which can run commands.
    fn is_expression(&self, rest: &str) -> bool {
        let is_open = |opener: &str, closer: char| {
            self.word.rsplit_once(opener).is_some_and(|(_, inner)| !inner.contains(closer))
        };
        let test = format!("{} {}", self.words.join(" "), rest.split("]]").next().unwrap_or(""));
        self.is_arithmetic
            || self.words.first().is_some_and(|word| word == "let")
            || (self.is_condition && COMPARISONS.iter().any(|operator| test.contains(*operator)))
            || (self.quoting != Quoting::Single && (is_open("${", '}') || is_open("$[", ']')))
            || (self.quoting == Quoting::Bare && self.words.is_empty() && is_open("[", ']'))
    }
}

#[derive(Default)]
struct ScriptWriter {
    script: String,
    scope: Scope,
    outer_scopes: Vec<Scope>,
    /// The last character, unless it was escaped.
    previous: Option<char>,
    /// The delimiters of the here-documents that have not ended.
    delimiters: Vec<String>,
    is_here_document: bool,
}

impl ScriptWriter {
    fn write_value(
        &mut self,
        placeholder: Placeholder,
        class: ValueClass,
        rest: &str,
    ) -> Result<(), String> {
        let (scope, variable) = (&self.scope, placeholder.variable());
        let refuse = |place: &str, fix: &str| -> Result<(), String> {
            Err(format!("--shell cannot quote a placeholder {place}; {fix}"))
        };
        let is_expression = scope.is_expression(rest);
        let is_awk_text = class > ValueClass::Word && scope.is_awk_program();
        let is_in_string = scope.word.replace("\\\"", "").matches('"').count() % 2 == 1;
        let reference = match scope.quoting {
            _ if self.is_here_document => {
                return refuse("in a here-document", &format!("write ${variable} there"));
            }
            Quoting::Comment if rest.is_empty() => {
                return refuse("in a final comment", "remove the comment");
            }
            Quoting::Comment => String::new(),
            quoting if quoting != Quoting::Single && matches!(self.previous, Some('\\' | '$')) => {
                return refuse("after \\ or $", "escape that character, or write {{}} for braces");
            }
            _ if class > ValueClass::Index && scope.is_shell_code(class) => {
                return refuse(
                    "that another shell would run as code",
                    "pass it as an argument, as in sh -c 'echo \"$1\"' sh {}",
                );
            }
            _ if is_expression && class > ValueClass::Integer => {
                return refuse(
                    "in arithmetic or ${...} unless all its values are integers",
                    "assign it first, as in x={}; echo \"${y:-$x}\"",
                );
            }
            Quoting::Single if is_awk_text && is_in_string && class == ValueClass::Path => {
                format!("'\"${{{variable}}}\"'")
            }
            // The `<` of `getline` binds more tightly than concatenation.
            Quoting::Single if is_awk_text && is_in_string && !scope.word.contains("getline") => {
                format!("\" ENVIRON[\"{variable}\"] \"")
            }
            _ if is_awk_text => {
                let fix = format!("write ENVIRON[\"{variable}\"] there");
                return refuse("that awk would run as code", &fix);
            }
            Quoting::Bare | Quoting::Double if is_expression => format!("${{{variable}}}"),
            Quoting::Bare => format!("\"${{{variable}}}\""),
            // Leaving the quotes lets a preview replace every reference in the same way.
            Quoting::Double => format!("\"\"${{{variable}}}\"\""),
            Quoting::Single => format!("'\"${{{variable}}}\"'"),
            Quoting::DollarSingle => format!("'\"${{{variable}}}\"$'"),
        };
        if self.scope.quoting != Quoting::Comment {
            self.extend_word('_');
        }
        self.script.push_str(&reference);
        self.previous = None;
        Ok(())
    }

    fn write_character(&mut self, character: char, rest: &str) {
        let previous = self.previous.replace(character);
        match (self.scope.quoting, character) {
            (_, '\n') if self.is_here_document => {
                let line =
                    self.script.rsplit('\n').next().map(|line| line.trim_start_matches('\t'));
                if line == self.delimiters.first().map(String::as_str) {
                    self.delimiters.remove(0);
                    self.is_here_document = !self.delimiters.is_empty();
                }
            }
            _ if self.is_here_document => {}
            (Quoting::Comment, '\n') => {
                self.scope.quoting = Quoting::Bare;
                self.read_unquoted(character, None, rest);
            }
            (Quoting::Comment, _) => {}
            (Quoting::Single, '\'') => self.change_quoting(Quoting::Bare, character),
            (Quoting::Single, _) => self.extend_word(character),
            (_, '\n') if previous == Some('\\') => {
                self.scope.word.pop();
            }
            _ if previous == Some('\\') => {
                self.previous = None;
                self.extend_word(character);
            }
            (Quoting::DollarSingle, '\'') | (Quoting::Double, '"') => {
                self.change_quoting(Quoting::Bare, character);
            }
            (Quoting::Bare, '`') if self.scope.closer == Some('`') => self.close_scope(),
            (Quoting::Bare | Quoting::Double, '`') => self.open_scope('`'),
            (Quoting::Bare | Quoting::Double, '(') if previous == Some('$') => self.open_scope(')'),
            (Quoting::Bare, _) => self.read_unquoted(character, previous, rest),
            _ => self.extend_word(character),
        }
        self.script.push(character);
    }

    fn read_unquoted(&mut self, character: char, previous: Option<char>, rest: &str) {
        let is_redirection = matches!(previous, Some('<' | '>'));
        let is_expansion = self
            .scope
            .word
            .rsplit_once("${")
            .is_some_and(|(_, inner)| !inner.contains(['}', '\'']));
        match character {
            '\'' if previous == Some('$') => self.change_quoting(Quoting::DollarSingle, character),
            '\'' => self.change_quoting(Quoting::Single, character),
            '"' => self.change_quoting(Quoting::Double, character),
            _ if is_expansion => self.extend_word(character),
            '#' if self.scope.word.is_empty() => self.scope.quoting = Quoting::Comment,
            ' ' | '\t' => self.scope.end_word(),
            '(' if self.scope.expects_pattern && self.scope.word.is_empty() => {}
            '(' => {
                let is_arithmetic = self.scope.is_arithmetic || previous == Some('(');
                let is_pattern =
                    !self.scope.has_commands() || !(self.scope.word.is_empty() || is_redirection);
                self.open_scope(')');
                (self.scope.is_arithmetic, self.scope.is_pattern) = (is_arithmetic, is_pattern);
            }
            ')' => {
                self.scope.end_word();
                let ends_pattern = std::mem::take(&mut self.scope.expects_pattern);
                if !ends_pattern {
                    self.close_scope();
                }
                // The body of a case or of a function follows.
                if ends_pattern || previous == Some('(') {
                    self.scope.word.clear();
                    self.scope.end_command();
                }
            }
            '<' if previous == Some('<') && !self.scope.is_arithmetic => {
                if !rest.starts_with('<') && !self.script.ends_with("<<") {
                    let rest = rest.trim_start_matches(['-', ' ']);
                    let word = rest.split([' ', '\n', ';', '|', '&', '>', ')']).next();
                    self.delimiters.extend(word.map(|word| word.replace(['\'', '"', '\\'], "")));
                }
                self.extend_word(character);
            }
            '&' | '|' if is_redirection => self.extend_word(character),
            '&' if rest.starts_with('>') => self.extend_word(character),
            ';' | '&' | '|' | '\n' => {
                self.scope.end_word();
                let is_pipe = character == '|' && !rest.starts_with('|');
                if let Some(start) =
                    self.scope.start.filter(|_| is_pipe && self.scope.has_commands())
                {
                    self.script.insert_str(start, STAGE_WRAPPER[0]);
                    self.script.push_str(STAGE_WRAPPER[1]);
                }
                if !self.scope.is_condition {
                    self.scope.end_command();
                }
                self.scope.expects_pattern |=
                    previous == Some(';') && character != '\n' && !self.scope.is_arithmetic;
                self.is_here_document = character == '\n' && !self.delimiters.is_empty();
            }
            _ => self.extend_word(character),
        }
    }

    fn extend_word(&mut self, character: char) {
        self.scope.start.get_or_insert(self.script.len());
        self.scope.word.push(character);
    }

    fn change_quoting(&mut self, quoting: Quoting, character: char) {
        self.extend_word(character);
        self.scope.quoting = quoting;
    }

    fn open_scope(&mut self, closer: char) {
        self.extend_word('_');
        let inner = Scope { closer: Some(closer), ..Scope::default() };
        self.outer_scopes.push(std::mem::replace(&mut self.scope, inner));
    }

    fn close_scope(&mut self) {
        self.scope = self.outer_scopes.pop().unwrap_or_default();
    }
}
