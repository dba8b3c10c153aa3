//! Matches a regular expression by simulating its NFA, and counts the steps.
//!
//! As in Go, a state reads a whole character. The `regex` crates read bytes, so each repetition of
//! a class such as `\p{L}` takes hundreds of states, and they cannot stop a search at a budget.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use regex_syntax::hir::{Class, ClassUnicodeRange, Hir, HirKind, Look, Repetition};

/// How many states one step initializes at the start of a search.
const STATES_PER_STEP: usize = 8;

type StateId = usize;

/// A condition, and the state that follows it.
#[derive(Debug)]
enum State {
    Literal(char, StateId),
    Class(Arc<[ClassUnicodeRange]>, StateId),
    Assertion(Look, StateId),
    /// Continues in both states, and prefers a match through the first.
    Fork(StateId, StateId),
    Match,
}

/// A Thompson NFA over characters.
#[derive(Debug)]
pub(crate) struct Automaton {
    states: Vec<State>,
    start: StateId,
}

/// The outcome of a search.
pub(crate) struct Search {
    /// The bytes of the leftmost match. Meaningless if `steps` exceeds the limit.
    pub(crate) found: Option<Range<usize>>,
    pub(crate) steps: usize,
}

impl Automaton {
    /// Returns the automaton and its size in bytes, or `None` if that exceeds `max_bytes`.
    pub(crate) fn compile(tree: &Hir, max_bytes: usize) -> Option<(Self, usize)> {
        let mut compiler = Compiler { available_bytes: max_bytes, ..Compiler::default() };
        let end = compiler.push(State::Match)?;
        let start = compiler.compile(tree, end)?;
        compiler.states.shrink_to_fit();
        Some((Self { states: compiler.states, start }, max_bytes - compiler.available_bytes))
    }

    pub(crate) fn search(&self, text: &str, start: usize, max_steps: usize) -> Search {
        let mut search = Search { found: None, steps: self.states.len() / STATES_PER_STEP };
        let mut visited_at = vec![usize::MAX; self.states.len()];
        // The active states, each with the start of its match, in order of preference.
        let mut threads = Vec::new();
        let mut pending = Vec::new();
        for position in (start..=text.len()).filter(|position| text.is_char_boundary(*position)) {
            if search.found.is_none() {
                threads.push((self.start, position));
            }
            if threads.is_empty() || search.steps > max_steps {
                break;
            }
            let character = text[position..].chars().next();
            pending.extend(threads.drain(..).rev());
            while let Some((id, origin)) = pending.pop() {
                search.steps += 1;
                if std::mem::replace(&mut visited_at[id], position) == position {
                    continue;
                }
                match &self.states[id] {
                    State::Literal(literal, next) if character == Some(*literal) => {
                        threads.push((*next, origin));
                    }
                    State::Class(ranges, next) if contains(ranges, character) => {
                        threads.push((*next, origin));
                    }
                    State::Assertion(look, next) if holds(*look, text.split_at(position)) => {
                        pending.push((*next, origin));
                    }
                    State::Fork(first, second) => {
                        pending.extend([(*second, origin), (*first, origin)]);
                    }
                    State::Match => {
                        search.found = Some(origin..position);
                        pending.clear();
                    }
                    _ => {}
                }
            }
        }
        search
    }
}

fn contains(ranges: &[ClassUnicodeRange], character: Option<char>) -> bool {
    let Some(character) = character else { return false };
    let index = ranges.partition_point(|range| range.end() < character);
    ranges.get(index).is_some_and(|range| range.start() <= character)
}

fn holds(look: Look, (before, after): (&str, &str)) -> bool {
    let is_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    match look {
        Look::Start => before.is_empty(),
        Look::End => after.is_empty(),
        Look::StartLF => before.is_empty() || before.ends_with('\n'),
        Look::EndLF => after.is_empty() || after.starts_with('\n'),
        Look::WordAscii => before.ends_with(is_word) != after.starts_with(is_word),
        Look::WordAsciiNegate => before.ends_with(is_word) == after.starts_with(is_word),
        // Go has no other assertions.
        _ => false,
    }
}

/// Adds states from last to first. Its methods return `None` at the size limit.
#[derive(Default)]
struct Compiler {
    states: Vec<State>,
    /// By syntax node, so that the repetitions of a class share its ranges.
    classes: BTreeMap<*const Hir, Arc<[ClassUnicodeRange]>>,
    available_bytes: usize,
}

impl Compiler {
    fn push(&mut self, state: State) -> Option<StateId> {
        self.available_bytes = self.available_bytes.checked_sub(size_of::<State>())?;
        self.states.push(state);
        Some(self.states.len() - 1)
    }

    /// Returns a state that matches `node` and continues at `next`.
    fn compile(&mut self, node: &Hir, next: StateId) -> Option<StateId> {
        match node.kind() {
            // The parser represents a class without members as one of bytes.
            HirKind::Class(Class::Bytes(_)) => self.push(State::Class(Arc::default(), next)),
            HirKind::Class(Class::Unicode(class)) => {
                let ranges = self.classes.entry(node).or_insert_with(|| {
                    let bytes = size_of_val(class.ranges());
                    self.available_bytes = self.available_bytes.saturating_sub(bytes);
                    class.ranges().into()
                });
                let state = State::Class(Arc::clone(ranges), next);
                self.push(state)
            }
            HirKind::Empty => Some(next),
            HirKind::Literal(literal) => String::from_utf8_lossy(&literal.0)
                .chars()
                .try_rfold(next, |next, character| self.push(State::Literal(character, next))),
            HirKind::Look(look) => self.push(State::Assertion(*look, next)),
            HirKind::Capture(group) => self.compile(&group.sub, next),
            HirKind::Concat(parts) => {
                parts.iter().try_rfold(next, |next, part| self.compile(part, next))
            }
            HirKind::Alternation(branches) => {
                let (last, others) = branches.split_last()?;
                others.iter().try_rfold(self.compile(last, next)?, |rest, branch| {
                    let first = self.compile(branch, next)?;
                    self.push(State::Fork(first, rest))
                })
            }
            HirKind::Repetition(repetition) => self.compile_repetition(repetition, next),
        }
    }

    fn compile_repetition(&mut self, repetition: &Repetition, next: StateId) -> Option<StateId> {
        let Repetition { min, max, greedy, ref sub } = *repetition;
        let fork = |body| if greedy { State::Fork(body, next) } else { State::Fork(next, body) };
        let mut start = next;
        if max.is_none() {
            start = self.push(fork(next))?;
        }
        for copy in (0..max.unwrap_or(min.max(1))).rev() {
            let body = self.compile(sub, start)?;
            // Without a maximum, the last copy loops.
            if max.is_none() && copy + 1 >= min {
                self.states[start] = fork(body);
            }
            start = if copy < min { body } else { self.push(fork(body))? };
        }
        Some(start)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};
    use regex::Regex;

    use super::*;

    fn generate_pattern() -> impl Strategy<Value = String> {
        let atoms = r"a b é aé . [^a] (?i:É) [^\s\S] () ^ $ (?m:^) (?m:$) (?-u:\b) a(?-u:\B)";
        let atom = select(Vec::from_iter(atoms.split(' ').map(String::from)));
        atom.prop_recursive(4, 16, 2, |inner| {
            let repetitions =
                select(Vec::from_iter("* + ? *? +? {2} {2,} {1,3} {0,2}?".split(' ')));
            prop_oneof![
                (inner.clone(), select(vec!["", "|"]), inner.clone())
                    .prop_map(|(left, operator, right)| format!("({left}{operator}{right})")),
                (inner, repetitions).prop_map(|(body, operator)| format!("({body}){operator}")),
            ]
        })
    }

    proptest! {
        #[test]
        fn finds_what_the_regex_crate_finds(source in generate_pattern(), text in "[abé \n]{0,8}") {
            let tree = regex_syntax::parse(&source).unwrap();
            let (automaton, _) = Automaton::compile(&tree, usize::MAX).unwrap();
            let regex = Regex::new(&source).unwrap();
            for start in (0..=text.len()).filter(|start| text.is_char_boundary(*start)) {
                let expected = regex.find_at(&text, start).map(|found| found.range());
                prop_assert_eq!(automaton.search(&text, start, usize::MAX).found, expected);
            }
        }
    }
}
