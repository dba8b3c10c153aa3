//! Recognizes commands that differ from a searched one only in numbers that lead nowhere.
//!
//! A number that is in no name in the directories that a command reaches cannot be part of an
//! existing path. So `f7.txt` and `f8.txt` need one search, unless a file has a 7 or an 8.

use std::{collections::HashSet, path::PathBuf};

/// The shapes of the commands that have been searched.
#[derive(Default)]
pub(super) struct Repeats {
    listed: HashSet<PathBuf>,
    /// The runs of digits in the names in those directories, and in other known names.
    numbers: HashSet<String>,
    shapes: HashSet<String>,
}

impl Repeats {
    /// Keeps the commands apart that differ in one of the numbers in `name`.
    pub fn add_name(&mut self, name: &str) {
        let runs = name.split(|c: char| !c.is_ascii_digit()).filter(|run| !run.is_empty());
        self.numbers.extend(runs.map(String::from));
    }

    /// Adds a `command` whose search has looked for names in `directories`.
    pub fn add(&mut self, command: &str, directories: Vec<PathBuf>) {
        for directory in directories {
            if !self.listed.contains(&directory)
                && let Ok(entries) = directory.read_dir()
            {
                entries.flatten().for_each(|it| self.add_name(&it.file_name().to_string_lossy()));
                self.listed.insert(directory);
            }
        }
        self.shapes.insert(self.mask(command));
    }

    /// Returns whether a search of `command` would find nothing new.
    pub fn contains(&self, command: &str) -> bool {
        self.shapes.contains(&self.mask(command))
    }

    /// Replaces each unknown number with NUL, which no command has.
    fn mask(&self, mut text: &str) -> String {
        let mut shape = String::with_capacity(text.len());
        while let Some(start) = text.bytes().position(|byte| byte.is_ascii_digit()) {
            let end = start + text[start..].bytes().take_while(u8::is_ascii_digit).count();
            let number = &text[start..end];
            shape.extend([
                &text[..start],
                if self.numbers.contains(number) { number } else { "\0" },
            ]);
            text = &text[end..];
        }
        shape + text
    }
}
