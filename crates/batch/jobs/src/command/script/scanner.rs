//! Follows enough of bash's grammar to know how each position in a script is quoted.

use std::{collections::VecDeque, mem};

/// Reserved words that another reserved word can follow.
const RESERVED_WORDS: [&str; 15] = [
    "if", "then", "elif", "else", "fi", "while", "until", "do", "done", "{", "}", "!", "time",
    "-p", "coproc",
];
/// Operators whose operands `[[` evaluates as expressions.
const COMPARISONS: [&str; 6] = [" -eq ", " -ne ", " -lt ", " -le ", " -gt ", " -ge "];

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) enum Quoting {
    #[default]
    Bare,
    Single,
    /// `$'...'`.
    DollarSingle,
    Double,
    Comment,
    HereDocument,
    /// The rest of a command in backquotes, after a `\` that bash removes before it parses that.
    EscapedTwice,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum ScopeKind {
    #[default]
    Commands,
    Backquotes,
    Arithmetic,
    /// `${...}`.
    Parameter,
}

/// The script itself, or a part of it in brackets or backquotes.
#[derive(Default)]
pub(super) struct Scope {
    kind: ScopeKind,
    pub quoting: Quoting,
    /// The finished words of the current command, with their quotes. `_` stands for an inner scope.
    pub words: Vec<String>,
    /// The unfinished word, or line of a here-document.
    pub word: String,
    /// Whether the next `)` ends a pattern of `case`.
    expects_pattern: bool,
    /// Whether `[[` is open.
    is_condition: bool,
}

impl Scope {
    pub fn is_parameter(&self) -> bool {
        self.kind == ScopeKind::Parameter
    }

    /// Returns whether the shell may evaluate a value as an expression, which can run commands.
    pub fn is_expression(&self, rest: &str) -> bool {
        let test = format!("{} {}", self.words.join(" "), rest.split("]]").next().unwrap_or(""));
        let may_be_assignment = self.quoting == Quoting::Bare && self.words.is_empty();
        matches!(self.kind, ScopeKind::Arithmetic | ScopeKind::Parameter)
            || self.has_arithmetic_arguments()
            || (self.is_condition && self.words.last().is_some_and(|word| word == "-v"))
            || (self.is_condition && COMPARISONS.iter().any(|operator| test.contains(*operator)))
            || (self.quoting != Quoting::Single && self.find_open("$[", ']').is_some())
            || (may_be_assignment && self.find_open("[", ']').is_some())
    }

    fn has_arithmetic_arguments(&self) -> bool {
        match self.words.first().map(String::as_str) {
            Some("declare" | "local" | "typeset") => {
                self.words.iter().any(|word| word.starts_with('-') && word.contains('i'))
            }
            first => first == Some("let"),
        }
    }

    /// Returns whether a value before `rest` is a bound or the step of `{1..9}`.
    pub fn is_sequence(&self, rest: &str) -> bool {
        let Some(before) = self.find_open("{", '}') else { return false };
        let Some((after, _)) = rest.split_once('}') else { return false };
        let body = format!("{before}_{after}");
        self.quoting == Quoting::Bare && body.contains("..") && !body.contains([',', ' '])
    }

    /// Returns the text after the word's last `opener`, unless that has been closed.
    fn find_open(&self, opener: &str, closer: char) -> Option<&str> {
        let (_, inner) = self.word.rsplit_once(opener)?;
        (!inner.contains(closer)).then_some(inner)
    }

    fn end_word(&mut self) {
        let word = mem::take(&mut self.word);
        match (self.words.first().map(String::as_str), word.as_str()) {
            (_, "") => return,
            (None, "esac") => self.expects_pattern = false,
            (_, "]]") if self.is_condition => self.is_condition = false,
            _ if self.expects_pattern
                || self.is_condition
                || self.kind == ScopeKind::Arithmetic =>
            {
                return self.words.push(word);
            }
            (None | Some("case"), "in") => self.expects_pattern = true,
            (None, "[[") => self.is_condition = true,
            (None, word) if RESERVED_WORDS.contains(&word) => {}
            (Some("function" | "for" | "select"), "do" | "{") if self.words.len() <= 2 => {}
            _ => return self.words.push(word),
        }
        self.words.clear();
    }
}

/// The line that ends a here-document.
struct Delimiter {
    text: String,
    may_be_indented: bool,
}

impl Delimiter {
    /// Parses the text after `<<`.
    fn parse(rest: &str) -> Self {
        let word = rest.strip_prefix('-').unwrap_or(rest).trim_start();
        let text = match word.chars().next() {
            Some(quote @ ('\'' | '"')) => word[1..].split(quote).next(),
            _ => word.split([' ', '\t', '\n', ';', '|', '&', '<', '>', ')']).next(),
        };
        Self {
            text: text.unwrap_or_default().replace(['\'', '"', '\\'], ""),
            may_be_indented: rest.starts_with('-'),
        }
    }

    fn matches(&self, line: &str) -> bool {
        self.text == if self.may_be_indented { line.trim_start_matches('\t') } else { line }
    }
}

/// The state after the part of a script that has been read.
#[derive(Default)]
pub(super) struct Scanner {
    pub scope: Scope,
    outer_scopes: Vec<Scope>,
    /// The last character, unless it was escaped or completed `$$`.
    pub previous: Option<char>,
    /// For the here-documents that have not ended.
    delimiters: VecDeque<Delimiter>,
}

impl Scanner {
    /// Returns whether the script can end here.
    pub fn is_balanced(&self) -> bool {
        self.outer_scopes.is_empty()
            && matches!(
                self.scope.quoting,
                Quoting::Bare | Quoting::Comment | Quoting::HereDocument
            )
    }

    /// Advances by `character`. `rest` is the script after it.
    pub fn read(&mut self, character: char, rest: &str) {
        use Quoting::*;
        let previous = self.previous.replace(character);
        let is_escaped = previous == Some('\\');
        let follows_dollar = previous == Some('$');
        match (self.scope.quoting, character) {
            // Bash finds the closing backquote before it looks at quotes and comments.
            (_, '`') if !is_escaped && self.is_in_backquotes() => {
                while self.close_scope() != ScopeKind::Backquotes {}
            }
            (_, '\\')
                if !is_escaped
                    && rest.starts_with(['\\', '`', '$', '"'])
                    && self.is_in_backquotes() =>
            {
                self.scope.quoting = EscapedTwice;
            }
            (HereDocument, '\n') if !is_escaped => {
                let line = mem::take(&mut self.scope.word);
                self.delimiters.pop_front_if(|delimiter| delimiter.matches(&line));
                if self.delimiters.is_empty() {
                    self.scope.quoting = Bare;
                }
            }
            (Comment, '\n') => {
                self.scope.quoting = Bare;
                self.read_unquoted(character, None, rest);
            }
            (Comment, _) => {}
            (Single, '\'') => self.change_quoting(Bare, character),
            (Single | HereDocument, _) => self.scope.word.push(character),
            (_, '\n') if is_escaped => {
                self.scope.word.pop();
            }
            _ if is_escaped || (follows_dollar && character == '$') => {
                self.previous = None;
                self.scope.word.push(character);
            }
            (DollarSingle, '\'') | (Double, '"') => self.change_quoting(Bare, character),
            (Bare | Double, '`') => self.open_expansion(ScopeKind::Backquotes),
            (Bare | Double, '(') if follows_dollar => self.open_expansion(ScopeKind::Commands),
            (Bare | Double, '{') if follows_dollar => self.open_expansion(ScopeKind::Parameter),
            (Bare, '\'') if follows_dollar => self.change_quoting(DollarSingle, character),
            (Bare, '\'') => self.change_quoting(Single, character),
            (Bare, '"') => self.change_quoting(Double, character),
            (Bare, _) if !self.scope.is_parameter() => {
                self.read_unquoted(character, previous, rest)
            }
            (Bare, '}') => {
                self.close_scope();
            }
            _ => self.scope.word.push(character),
        }
    }

    fn read_unquoted(&mut self, character: char, previous: Option<char>, rest: &str) {
        let scope = &mut self.scope;
        let is_arithmetic = scope.kind == ScopeKind::Arithmetic;
        match character {
            '#' if scope.word.is_empty() => scope.quoting = Quoting::Comment,
            ' ' | '\t' => scope.end_word(),
            '(' if scope.expects_pattern && scope.word.is_empty() => {}
            '(' if is_arithmetic || previous == Some('(') => self.open_scope(ScopeKind::Arithmetic),
            '(' => self.open_scope(ScopeKind::Commands),
            ')' => {
                scope.end_word();
                let ends_pattern = mem::take(&mut scope.expects_pattern);
                if !ends_pattern {
                    self.close_scope();
                }
                // The body of a case or of a function follows.
                if ends_pattern || previous == Some('(') {
                    self.scope.word.clear();
                    self.scope.words.clear();
                } else if !self.scope.word.is_empty() {
                    self.scope.word.push('_');
                }
            }
            '<' if previous == Some('<') && !is_arithmetic => {
                if !rest.starts_with('<') && !scope.word.ends_with("<<") {
                    self.delimiters.push_back(Delimiter::parse(rest));
                }
                scope.word.push(character);
            }
            '&' | '|' if matches!(previous, Some('<' | '>')) => scope.word.push(character),
            '&' if rest.starts_with('>') => scope.word.push(character),
            ';' | '&' | '|' | '\n' if !is_arithmetic => {
                scope.end_word();
                if !scope.is_condition {
                    scope.words.clear();
                }
                scope.expects_pattern |= previous == Some(';') && character != '\n';
                if character == '\n' && !self.delimiters.is_empty() {
                    scope.quoting = Quoting::HereDocument;
                }
            }
            _ => scope.word.push(character),
        }
    }

    fn is_in_backquotes(&self) -> bool {
        let mut scopes = self.outer_scopes.iter().chain([&self.scope]);
        scopes.any(|scope| scope.kind == ScopeKind::Backquotes)
    }

    fn change_quoting(&mut self, quoting: Quoting, character: char) {
        self.scope.word.push(character);
        self.scope.quoting = quoting;
    }

    fn open_expansion(&mut self, kind: ScopeKind) {
        self.scope.word.push('_');
        self.open_scope(kind);
    }

    fn open_scope(&mut self, kind: ScopeKind) {
        let inner = Scope { kind, ..Scope::default() };
        self.outer_scopes.push(mem::replace(&mut self.scope, inner));
    }

    /// Returns the kind of the scope that has ended.
    fn close_scope(&mut self) -> ScopeKind {
        mem::replace(&mut self.scope, self.outer_scopes.pop().unwrap_or_default()).kind
    }
}
