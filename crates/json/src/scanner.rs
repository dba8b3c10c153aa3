//! A place in JSON text, and the ways to go on from it.
//!
//! In: any text. Out: pieces of it, or None where it is no JSON as servers write it: without space. Never: a panic; an allocation; an
//! opinion on what it only passes over.

pub(crate) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Scanner { text, at: 0 }
    }

    #[inline]
    pub(crate) fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Passes that byte, if it is the next.
    #[inline]
    pub(crate) fn pass(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    /// Whether nothing is left but the end of a line.
    pub(crate) fn is_at_end(&self) -> bool {
        matches!(self.text.get(self.at..), Some("" | "\n"))
    }

    /// A string with its quotes, and whether what is between them stands for itself.
    #[inline]
    pub(crate) fn string(&mut self) -> Option<(&'a str, bool)> {
        let (start, mut is_plain) = (self.at, true);
        self.pass(b'"')?;
        loop {
            self.at += plain_length(self.text.as_bytes().get(self.at..)?);
            if self.pass(b'"').is_some() {
                return Some((self.text.get(start..self.at)?, is_plain));
            }
            self.pass(b'\\')?;
            self.at += 1;
            is_plain = false;
        }
    }

    /// Any value.
    pub(crate) fn value(&mut self) -> Option<&'a str> {
        let (start, mut depth) = (self.at, 0_usize);
        while let Some(byte) = self.peek() {
            match byte {
                b'"' => {
                    self.string()?;
                    continue;
                }
                b'}' | b']' | b',' | b'\n' if depth == 0 => break,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            self.at += 1;
        }
        self.text.get(start..self.at).filter(|value| depth == 0 && !value.is_empty())
    }

    /// A list or an object, by its brackets. `read` has to pass one element, or one name with its value.
    #[inline]
    pub(crate) fn each(&mut self, [open, close]: [u8; 2], mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.pass(open)?;
        let mut has_more = self.peek()? != close;
        while has_more {
            read(self)?;
            has_more = self.pass(b',').is_some();
        }
        self.pass(close)
    }

    /// A name that has no escapes, without its quotes; the colon is passed too.
    #[inline]
    pub(crate) fn plain_name(&mut self) -> Option<&'a str> {
        let (quoted, true) = self.string()? else { return None };
        self.pass(b':')?;
        quoted.get(1..quoted.len() - 1)
    }
}

/// How many bytes come before the first that a string cannot hold as it is: a quote, a backslash, a control character.
#[inline]
pub(crate) fn plain_length(bytes: &[u8]) -> usize {
    let every = |byte: u8| u64::from_le_bytes([byte; 8]);
    // Sets the high bit of the first byte that is less than the bound, and of none before it.
    let less = |word: u64, bound: u8| word.wrapping_sub(every(bound)) & !word & every(0x80);
    let (words, rest) = bytes.as_chunks::<8>();
    for (passed, word) in words.iter().copied().map(u64::from_le_bytes).enumerate() {
        let found = less(word, b' ') | less(word ^ every(b'"'), 1) | less(word ^ every(b'\\'), 1);
        if found != 0 {
            return 8 * passed + found.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|byte| !matches!(byte, ..b' ' | b'"' | b'\\')).count()
}
