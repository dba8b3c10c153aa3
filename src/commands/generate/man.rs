//! Renders the man page of a command.

use std::io;

use clap::Command;
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};

use crate::cli::help::{HelpText, Paragraph};

/// Assembles the page by section, because [`Man::render`] puts the notes and examples under "EXTRA"
/// and every flag in the synopsis.
pub fn render(command: &Command) -> io::Result<Vec<u8>> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    let man = Man::new(command.clone());
    let help = HelpText::extract(command);
    let mut page = Vec::new();

    // An empty date keeps the page reproducible. Without quotes, it would shift the other fields.
    let source = concat!("piecework ", env!("CARGO_PKG_VERSION"));
    Roff::new()
        .control("TH", [name.to_uppercase().as_str(), "1", "\"\"", source])
        // Lines with long default values cannot be justified.
        .control("ad", ["l"])
        .to_writer(&mut page)?;
    man.render_name_section(&mut page)?;

    let mut roff = Roff::new();
    roff.control("SH", ["SYNOPSIS"]).text([roman(&help.usage)]).control("SH", ["DESCRIPTION"]);
    for paragraph in &help.paragraphs {
        roff.control("PP", []);
        match paragraph {
            Paragraph::Prose(text) => roff.text([roman(text)]),
            Paragraph::Preformatted(text) => add_preformatted(&mut roff, text),
        };
    }
    roff.to_writer(&mut page)?;

    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    man.render_options_section(&mut page)?;

    let mut roff = Roff::new();
    add_preformatted(roff.control("SH", ["EXAMPLES"]), &help.examples.join("\n"));
    if let Some((parent, _)) = command.get_bin_name().and_then(|name| name.rsplit_once(' ')) {
        roff.control("SH", ["SEE ALSO"]).text([bold(parent.replace(' ', "-")), roman("(1)")]);
    }
    roff.to_writer(&mut page)?;
    Ok(page)
}

fn add_preformatted<'a>(roff: &'a mut Roff, text: &str) -> &'a mut Roff {
    roff.control("nf", []).text([roman(text)]).control("fi", [])
}
