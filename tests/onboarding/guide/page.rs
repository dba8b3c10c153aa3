//! Reads the links, headings and code of the repository's Markdown files.

use std::{collections::BTreeSet, fs, mem, process::Command};

use piecework_fixture::repository;
use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, Options, Parser, Tag, TagEnd};

/// Starts a comment that says why the next code block is not executed.
const SKIP_MARKER: &str = "<!-- not run: ";

/// A fenced or indented code block.
pub struct CodeBlock {
    /// Empty if the block names no language.
    pub language: String,
    pub text: String,
    /// The last second-level heading above the block, or empty if there is none.
    pub section: String,
    pub is_skipped: bool,
}

impl CodeBlock {
    /// Splits a `console` block into its commands and the output shown for each.
    pub fn split_prompts(&self) -> Vec<(String, String)> {
        let text = format!("\n{}", self.text.replace("\\\n", ""));
        let entries = text.split("\n$ ").skip(1);
        entries
            .map(|entry| entry.split_once('\n').unwrap_or((entry, "")))
            .map(|(command, output)| (command.to_owned(), output.to_owned()))
            .collect()
    }
}

/// A parsed Markdown file.
#[derive(Default)]
pub struct Page {
    /// Relative to the repository.
    pub path: String,
    /// The targets of links and images.
    pub links: Vec<String>,
    pub anchors: BTreeSet<String>,
    pub blocks: Vec<CodeBlock>,
    pub inline_code: Vec<String>,
}

impl Page {
    /// Reads the file at `path`, which is relative to the repository.
    pub fn read(path: &str) -> Self {
        let markdown = fs::read_to_string(repository().join(path)).unwrap();
        let mut page = Page { path: path.to_owned(), ..Page::default() };
        let mut text = String::new();
        let mut language = String::new();
        let mut section = String::new();
        let mut is_skipped = false;
        for event in Parser::new_ext(&markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::End(TagEnd::Heading(level)) => {
                    page.add_anchor(&text);
                    if level == HeadingLevel::H2 {
                        section.clone_from(&text);
                    }
                }
                Event::Start(Tag::CodeBlock(kind)) => {
                    text.clear();
                    if let CodeBlockKind::Fenced(name) = kind {
                        language = name.into_string();
                    }
                }
                Event::End(TagEnd::CodeBlock) => page.blocks.push(CodeBlock {
                    language: mem::take(&mut language),
                    text: mem::take(&mut text),
                    section: section.clone(),
                    is_skipped: mem::take(&mut is_skipped),
                }),
                Event::Text(part) => text.push_str(&part),
                Event::Code(code) => {
                    text.push_str(&code);
                    page.inline_code.push(code.into_string());
                }
                Event::Html(html) => is_skipped |= html.starts_with(SKIP_MARKER),
                _ => {}
            }
        }
        page
    }

    /// Reads every Markdown file that git does not ignore. Works without a repository.
    pub fn read_all() -> Vec<Self> {
        let output = Command::new("git")
            .args(["grep", "--no-index", "--exclude-standard", "-l", "", "--", "*.md"])
            .current_dir(repository())
            .output()
            .unwrap();
        let paths = String::from_utf8(output.stdout).unwrap();
        let pages: Vec<_> = paths.lines().map(Page::read).collect();
        assert!(pages.len() > 50, "only {} pages were found", pages.len());
        pages
    }

    /// Returns the blocks under the second-level `heading`, of which there must be some.
    pub fn into_section(mut self, heading: &str) -> Vec<CodeBlock> {
        self.blocks.retain(|block| block.section == heading);
        assert!(!self.blocks.is_empty(), "{} has no code under `{heading}`", self.path);
        self.blocks
    }

    /// Returns the blocks that are not under the second-level `heading`.
    pub fn without_section(mut self, heading: &str) -> Vec<CodeBlock> {
        self.blocks.retain(|block| block.section != heading);
        self.blocks
    }

    /// Adds the anchor that GitHub derives from a heading.
    fn add_anchor(&mut self, heading: &str) {
        let mut base = heading.to_lowercase().replace(' ', "-");
        base.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let mut anchor = base.clone();
        let mut duplicates = 0;
        while !self.anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{base}-{duplicates}");
        }
    }
}
