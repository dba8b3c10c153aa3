//! Parts of a JSON text, found without decoding it: to pass over a field costs a small part of what it costs to build and drop it.
//!
//! In: text as servers write it, and what is wanted of it. Out: a shorter text. Never: a check of what is left out; a guess: of a text
//! with space or escapes on the way to a field that is named there is no excerpt, and the caller reads the whole.

use crate::scanner::Scanner;

/// What is wanted of a value. What is said of a list holds for each of its elements.
#[derive(Debug, Clone, Copy)]
pub enum Excerpt {
    All,
    /// Of a field: it is left out.
    Nothing,
    /// So much of these fields, and no others.
    Only(&'static [(&'static str, Excerpt)]),
    /// So much of these fields, and all of the others.
    AllBut(&'static [(&'static str, Excerpt)]),
}

impl Excerpt {
    /// None: see the module's head.
    pub fn of(self, text: &str) -> Option<String> {
        let (mut scanner, mut out) = (Scanner::new(text), String::with_capacity(text.len()));
        self.copy(&mut scanner, &mut out)?;
        scanner.is_at_end().then_some(out)
    }

    fn copy(self, scanner: &mut Scanner<'_>, out: &mut String) -> Option<()> {
        if matches!(self, Excerpt::All) || scanner.peek()? != b'[' {
            return self.copy_element(scanner, out);
        }
        out.push('[');
        scanner.each(*b"[]", |scanner| self.copy_element(scanner, out).map(|()| out.push(',')))?;
        close(out, ']');
        Some(())
    }

    /// Lists in lists stay whole, so no text leads deeper than the excerpt itself is.
    fn copy_element(self, scanner: &mut Scanner<'_>, out: &mut String) -> Option<()> {
        let (named, others) = match (self, scanner.peek()?) {
            (_, ..=b' ') => return None,
            (Excerpt::Only(named), b'{') => (named, Excerpt::Nothing),
            (Excerpt::AllBut(named), b'{') => (named, Excerpt::All),
            _ => return scanner.value().map(|whole| out.push_str(whole)),
        };
        out.push('{');
        scanner.each(*b"{}", |scanner| {
            let name = scanner.plain_name()?;
            match named.iter().find(|(known, _)| *known == name).map_or(others, |(_, wanted)| *wanted) {
                Excerpt::Nothing => scanner.value().map(drop),
                wanted => {
                    out.extend(["\"", name, "\":"]);
                    wanted.copy(scanner, out).map(|()| out.push(','))
                }
            }
        })?;
        close(out, '}');
        Some(())
    }
}

fn close(out: &mut String, bracket: char) {
    if out.ends_with(',') {
        out.pop();
    }
    out.push(bracket);
}

/// Names and texts of an object's fields. Reads no further than it is asked to, and ends early where there would be no excerpt.
pub fn fields_of(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let (mut scanner, mut before) = (Scanner::new(object), b'{');
    std::iter::from_fn(move || {
        scanner.pass(std::mem::replace(&mut before, b','))?;
        Some((scanner.plain_name()?, scanner.value()?))
    })
}
