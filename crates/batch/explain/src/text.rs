//! Formats numbers, lists and untrusted text.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use piecework_api::duration::format_human;
pub use piecework_api::quantity::format_size as format_bytes;
use piecework_batch_api::{attempts::is_command, sweep::Continuation};

/// Starts the commands that a message suggests.
pub const TRY_LABEL: &str = "try: ";
/// Entries of a list that are spelled out.
pub(crate) const MAX_LISTED: usize = 5;

/// Escapes the characters with which text could control a terminal or reorder a line.
pub fn neutralize(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        let reorders = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            '\t' => safe.push(' '),
            _ if character.is_control() || reorders => safe.extend(character.escape_default()),
            _ => safe.push(character),
        }
    }
    safe
}

/// Removes SGR sequences, which set colours and styles. Other escape sequences remain.
pub(crate) fn strip_styles(mut text: &str) -> String {
    const INTRODUCER: &str = "\x1b[";
    let mut plain = String::with_capacity(text.len());
    while let Some((before, sequence)) = text.split_once(INTRODUCER) {
        plain.push_str(before);
        let end = sequence.trim_start_matches(|next| matches!(next, '0'..='9' | ':' | ';'));
        if let Some(after) = end.strip_prefix('m') {
            text = after;
        } else {
            plain.push_str(INTRODUCER);
            text = sequence;
        }
    }
    plain + text
}

/// Cuts `text` after `max_bytes` and marks the cut.
pub fn shorten(text: &str, max_bytes: usize) -> String {
    let kept = piecework_api::text::truncate(text, max_bytes);
    if kept.len() < text.len() { format!("{kept}...") } else { text.to_owned() }
}

/// Quotes a word for a POSIX shell, if necessary.
pub fn quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=@,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Formats a `piecework` command line for a shell.
pub fn format_command(arguments: &[&str], common: &[String]) -> String {
    let words = arguments.iter().copied().chain(common.iter().map(String::as_str));
    format!("piecework {}", Vec::from_iter(words.map(quote)).join(" "))
}

/// Returns a line for each suggested command, below one label.
pub fn format_suggestions(commands: &[String]) -> Vec<String> {
    let labels = std::iter::once(TRY_LABEL).chain(std::iter::repeat(""));
    let width = TRY_LABEL.len();
    labels.zip(commands).map(|(label, command)| format!("{label:width$}{command}")).collect()
}

/// Names the sweep of `job`: `job/NAME` for a command, and as in kubectl for a manifest.
pub fn format_title(job: &Job) -> String {
    let kind = if is_command(&job.metadata) { "job" } else { "job.batch" };
    format!("{kind}/{}", Continuation::from_job(job).name)
}

/// Formats `1 item` or `2 items`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Joins the first few of `total` entries, and counts the rest.
pub fn format_list(entries: &[String], total: u64) -> String {
    let listed = &entries[..entries.len().min(MAX_LISTED)];
    match total.saturating_sub(listed.len() as u64) {
        0 => listed.join(", "),
        rest => format!("{} and {rest} more", listed.join(", ")),
    }
}

/// Formats the time from `start` to `end`, such as `2m30s`.
pub fn format_interval(start: Timestamp, end: Timestamp) -> String {
    format_human((end.as_second() - start.as_second()).max(0))
}

/// Formats `2m30s left` or `no time limit`.
pub fn format_time_left(deadline: Option<Timestamp>, now: Timestamp) -> String {
    deadline
        .map_or_else(|| "no time limit".into(), |end| format!("{} left", format_interval(now, end)))
}
