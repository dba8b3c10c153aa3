//! Regular expressions in Go's syntax.
//!
//! Rust's syntax differs: `\d`, `\s`, `\w` and `\b` cover Unicode, classes nest and have set
//! operators, a stray brace is an error, and `\Q` and octal escapes are missing. Patterns are
//! therefore translated.

pub(crate) mod automaton;

use self::automaton::{Automaton, Search};

/// Maximum length of one pattern.
const MAX_PATTERN_BYTES: usize = 16 * 1024;
/// Maximum memory for the distinct patterns of one definition, and again for those in its rules.
pub(crate) const MAX_COMPILED_PATTERN_BYTES: usize = 16 * 1024 * 1024;
/// The charge for any pattern, and for each large class in it, which is expanded before the
/// compiler applies its size limit.
const BASE_BYTES: usize = 4 * 1024;
/// The charge for a large class under `(?i)`, where each of its code points is visited.
const FOLDED_CLASS_BYTES: usize = 256 * 1024;
/// Go's limit on `n` in `{n}`.
const MAX_REPEAT_COUNT: u16 = 1000;

/// A compiled pattern.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub(crate) source: String,
    automaton: Automaton,
}

impl Pattern {
    /// Compiles a pattern and adds its size to `used_bytes`. Syntax errors have Go's wording.
    pub(crate) fn compile(source: &str, used_bytes: &mut usize) -> Result<Self, String> {
        if source.len() > MAX_PATTERN_BYTES {
            return Err(format!("expression is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        let too_large = || {
            let limit = MAX_COMPILED_PATTERN_BYTES >> 20;
            format!("the compiled patterns of this definition exceed {limit} MiB")
        };
        let mut translator = Translator { rest: source, ..Translator::default() };
        translator.translate()?;
        let class_bytes = if translator.ignores_case { FOLDED_CLASS_BYTES } else { BASE_BYTES };
        *used_bytes += BASE_BYTES + translator.large_classes * class_bytes;
        let available =
            MAX_COMPILED_PATTERN_BYTES.checked_sub(*used_bytes).ok_or_else(too_large)?;
        let tree = regex_syntax::parse(&translator.output)
            .map_err(|_| format!("invalid class, flags or nesting: `{source}`"))?;
        let Some((automaton, bytes)) = Automaton::compile(&tree, available) else {
            *used_bytes += available;
            return Err(too_large());
        };
        *used_bytes += bytes;
        Ok(Pattern { source: source.to_owned(), automaton })
    }

    /// Finds the first match that begins at or after byte `start`. Gives up soon after `max_steps`.
    pub(crate) fn search(&self, text: &str, start: usize, max_steps: usize) -> Search {
        self.automaton.search(text, start, max_steps)
    }
}

/// Rewrites Go's syntax as Rust's.
#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    output: String,
    ignores_case: bool,
    large_classes: usize,
}

impl<'a> Translator<'a> {
    fn translate(&mut self) -> Result<(), String> {
        let source = self.rest;
        let mut depth = 0_usize;
        let mut has_operand = false;
        let mut last_repetition = None;
        while !self.rest.is_empty() {
            let start = self.rest;
            if self.skip_repetition()? {
                if let Some(last) = last_repetition.replace(start) {
                    return Err(self.format_error("invalid nested repetition operator", last));
                } else if !has_operand {
                    return Err(self.format_error("missing argument to repetition operator", start));
                }
                self.copy_from(start);
                continue;
            }
            has_operand = !start.starts_with(['(', '|']);
            last_repetition = None;
            if self.skip(&["("]) {
                depth += usize::from(self.translate_group(start)?);
            } else if self.skip(&[")"]) {
                depth = depth.checked_sub(1).ok_or_else(|| format!("unexpected ): `{source}`"))?;
                self.copy_from(start);
            } else if self.skip(&["|", ".", "^", "$", r"\A", r"\z"]) {
                self.copy_from(start);
            } else if self.skip(&[r"\b", r"\B"]) {
                self.output.extend(["(?-u:", &start[..2], ")"]);
            } else if self.skip(&[r"\Q"]) {
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                self.output.push_str(&regex::escape(quoted));
                self.rest = rest;
            } else if self.skip(&["[^", "["]) {
                self.translate_class(start)?;
            } else if !self.translate_class_escape() {
                let literal = self.read_literal()?;
                self.push_literal(literal);
            }
        }
        if depth == 0 { Ok(()) } else { Err(format!("missing closing ): `{source}`")) }
    }

    /// Skips a repetition operator. A brace that starts none is a literal.
    fn skip_repetition(&mut self) -> Result<bool, String> {
        let start = self.rest;
        if !self.skip(&["*", "+", "?"]) {
            let Some(inner) = start.strip_prefix('{') else { return Ok(false) };
            let end = inner.trim_start_matches(|next: char| next.is_ascii_digit() || next == ',');
            let counts = &inner[..inner.len() - end.len()];
            let (low, high) = counts.split_once(',').unwrap_or((counts, ""));
            let is_padded =
                [low, high].iter().any(|count| count.len() > 1 && count.starts_with('0'));
            if !end.starts_with('}') || low.is_empty() || high.contains(',') || is_padded {
                return Ok(false);
            }
            self.rest = &end[1..];
            let counts = [low, if high.is_empty() { low } else { high }].map(str::parse::<u16>);
            if !matches!(counts, [Ok(low), Ok(high)] if low <= high && high <= MAX_REPEAT_COUNT) {
                return Err(self.format_error("invalid repeat count", start));
            }
        }
        self.skip(&["?"]);
        Ok(true)
    }

    /// Translates what follows `(`. Returns false if it only sets flags. No group captures.
    fn translate_group(&mut self, start: &'a str) -> Result<bool, String> {
        if self.skip(&["?P<", "?<"]) {
            let name = self.read_while(|next| next.is_ascii_alphanumeric() || next == '_');
            if name.is_empty() || !self.skip(&[">"]) {
                return Err(format!("invalid named capture: `{start}`"));
            }
        } else if self.skip(&["?"]) {
            let flags = self.read_while(|next| "imsU-".contains(next));
            self.ignores_case |= flags.contains('i');
            let Some(end @ (':' | ')')) = self.read_char() else {
                return Err(self.format_error("invalid or unsupported Perl syntax", start));
            };
            self.copy_from(start);
            return Ok(end == ':');
        }
        self.output.push_str("(?:");
        Ok(true)
    }

    /// Translates what follows `[` or `[^`.
    fn translate_class(&mut self, start: &'a str) -> Result<(), String> {
        self.copy_from(start);
        loop {
            let item = self.rest;
            if item.is_empty() {
                return Err(self.format_error("missing closing ]", start));
            }
            if !self.translate_posix_class()? && !self.translate_class_escape() {
                let low = self.read_literal()?;
                self.push_literal(low);
                if self.rest != "-" && !self.rest.starts_with("-]") && self.skip(&["-"]) {
                    let high = self.read_literal()?;
                    if high < low {
                        return Err(self.format_error("invalid character class range", item));
                    }
                    self.large_classes += usize::from(high - low > 0xff);
                    self.output.push('-');
                    self.push_literal(high);
                }
            }
            if self.skip(&["]"]) {
                self.output.push(']');
                return Ok(());
            }
        }
    }

    /// Translates a class such as `[:alpha:]`, if one is next.
    fn translate_posix_class(&mut self) -> Result<bool, String> {
        const NAMES: &str =
            "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        let start = self.rest;
        if self.skip(&["[:^", "[:"]) {
            let name = self.read_while(|next| next.is_ascii_alphabetic());
            if self.skip(&[":]"]) {
                if !NAMES.split(' ').any(|known| known == name) {
                    return Err(self.format_error("invalid character class range", start));
                }
                self.large_classes += usize::from(start.starts_with("[:^"));
                self.copy_from(start);
                return Ok(true);
            }
        }
        self.rest = start;
        Ok(false)
    }

    /// Translates an escape such as `\d` or `\p{Greek}`, if one is next.
    fn translate_class_escape(&mut self) -> bool {
        let start = self.rest;
        let mut is_negated = start.as_bytes().get(1).is_some_and(u8::is_ascii_uppercase);
        let members = if self.skip(&[r"\d", r"\D"]) {
            "0-9".to_owned()
        } else if self.skip(&[r"\s", r"\S"]) {
            r"\t\n\f\r ".to_owned()
        } else if self.skip(&[r"\w", r"\W"]) {
            "0-9A-Za-z_".to_owned()
        } else if self.skip(&[r"\p{", r"\P{"]) {
            is_negated ^= self.skip(&["^"]);
            let name = self.read_while(|next| next.is_ascii_alphabetic() || next == '_');
            if !self.skip(&["}"]) {
                self.rest = start;
                return false;
            }
            format!(r"\p{{{name}}}")
        } else if self.skip(&[r"\p", r"\P"]) {
            format!(r"\p{}", self.read_char().unwrap_or_default())
        } else {
            return false;
        };
        self.large_classes += usize::from(is_negated || members.starts_with(r"\p"));
        self.output.extend([if is_negated { "[^" } else { "[" }, members.as_str(), "]"]);
        true
    }

    /// Reads a character or its escape sequence, and returns the code point.
    fn read_literal(&mut self) -> Result<u32, String> {
        let start = self.rest;
        let literal =
            if self.skip(&["\\"]) { self.read_escape() } else { self.read_char().map(u32::from) };
        literal.ok_or_else(|| self.format_error("invalid escape sequence", start))
    }

    fn read_escape(&mut self) -> Option<u32> {
        let octal = self.rest.chars().take(3).take_while(|next| next.is_digit(8)).count();
        // A single digit other than zero would be a backreference.
        if octal > 1 || self.rest.starts_with('0') {
            let (digits, rest) = self.rest.split_at(octal);
            self.rest = rest;
            return u32::from_str_radix(digits, 8).ok();
        }
        if self.skip(&["x{"]) {
            let digits = self.read_while(|next| next.is_ascii_hexdigit());
            return u32::from_str_radix(digits, 16).ok().filter(|_| self.skip(&["}"]));
        }
        Some(match self.read_char()? {
            'x' => self.read_char()?.to_digit(16)? * 16 + self.read_char()?.to_digit(16)?,
            'a' => 0x07,
            't' => 0x09,
            'n' => 0x0a,
            'v' => 0x0b,
            'f' => 0x0c,
            'r' => 0x0d,
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => u32::from(other),
            _ => return None,
        })
    }

    /// Skips the first of `prefixes` that is next, and returns whether there was one.
    fn skip(&mut self, prefixes: &[&str]) -> bool {
        let start = self.rest;
        let rest = prefixes.iter().find_map(|prefix| start.strip_prefix(*prefix));
        self.rest = rest.unwrap_or(start);
        rest.is_some()
    }

    fn read_char(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn read_while(&mut self, accepts: fn(char) -> bool) -> &'a str {
        let start = self.rest;
        self.rest = start.trim_start_matches(accepts);
        self.text_since(start)
    }

    /// Returns what was read since `rest` was `start`.
    fn text_since(&self, start: &'a str) -> &'a str {
        &start[..start.len() - self.rest.len()]
    }

    fn copy_from(&mut self, start: &'a str) {
        let text = self.text_since(start);
        self.output.push_str(text);
    }

    fn push_literal(&mut self, code_point: u32) {
        self.output.push_str(&format!(r"\x{{{code_point:x}}}"));
    }

    fn format_error(&self, problem: &str, start: &'a str) -> String {
        format!("{problem}: `{}`", self.text_since(start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_go_does() {
        for (source, matching, other) in [
            (r"^\d\w\s$", "1_ ", "١é\u{a0}"),
            (r"a\b", "aé", "ab"),
            (r"\Qa.\E+", "a..", "ab"),
            ("^{a}b{,3}$", "{a}b{,3}", "{a}b"),
            ("^[[a&&b~~]+$", "[&~", "c"),
            (r"^[\w-.]{2,}?$", "a-.", "a"),
            (r"^[]a-][^\S]$", "] ", "]a"),
            (r"\<\_\101\x42\x{43}", "<_ABC", "_ABC"),
            (r"^\p{^L}\pL[[:upper:]]", "1éA", "1éa"),
            ("(?i)^(?P<x>a|b)(?-i:c)$", "Bc", "BC"),
        ] {
            let pattern = Pattern::compile(source, &mut 0).unwrap();
            let is_match = |text| pattern.search(text, 0, usize::MAX).found.is_some();
            assert!(is_match(matching) && !is_match(other), "{source}");
        }
    }

    #[test]
    fn rejects_what_go_rejects() {
        for (source, message) in [
            ("(", "missing closing ): `(`"),
            ("a)", "unexpected ): `a)`"),
            ("[a", "missing closing ]: `[a`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
            (r"\u0041", r"invalid escape sequence: `\u`"),
            (r"\1", r"invalid escape sequence: `\1`"),
            ("[z-a]", "invalid character class range: `z-a`"),
        ] {
            assert_eq!(Pattern::compile(source, &mut 0).unwrap_err(), message);
        }
    }

    #[test]
    fn patterns_share_a_size_limit() {
        let mut used_bytes = MAX_COMPILED_PATTERN_BYTES - 3 * BASE_BYTES;
        assert!(Pattern::compile("a", &mut used_bytes).is_ok());
        for source in ["a{1000}", "a"] {
            assert!(Pattern::compile(source, &mut used_bytes).unwrap_err().ends_with("16 MiB"));
        }
    }

    #[test]
    fn repeated_unicode_classes_are_cheap() {
        let mut used_bytes = 0;
        let pattern = Pattern::compile(r"^[\p{L}\p{N} ]{1,1000}$", &mut used_bytes).unwrap();
        assert!(used_bytes < 100_000, "{used_bytes}");
        let text = "aé語 7".repeat(200);
        assert_eq!(pattern.search(&text, 0, 5000).found, Some(0..text.len()));
        assert_eq!(pattern.search(&(text + "a"), 0, usize::MAX).found, None);
    }

    #[test]
    fn a_search_stops_at_its_limit() {
        let pattern = Pattern::compile("a{100}b", &mut 0).unwrap();
        let steps = pattern.search(&"a".repeat(1000), 0, 10_000).steps;
        assert!((10_001..10_200).contains(&steps), "{steps}");
    }
}
