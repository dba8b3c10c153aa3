//! `piecework generate`: writes the man pages and the reference pages of the user guide.

mod annotations;
mod fields;
mod man;
mod markdown;
mod targets;

use std::fs;

use anyhow::Context;

use crate::cli::{
    generate::{DocumentKind, GenerateOptions},
    help,
};

pub fn execute(options: &GenerateOptions) -> anyhow::Result<()> {
    let directory = &options.directory;
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    let write = |name: &str, contents: &[u8]| {
        let path = directory.join(name);
        fs::write(&path, contents).with_context(|| format!("cannot write {}", path.display()))
    };
    let root = help::build_documented_command();
    match options.kind {
        DocumentKind::Man => help::list_commands(&root).into_iter().try_for_each(|command| {
            let name = command.get_display_name().unwrap_or(command.get_name());
            write(&format!("{name}.1"), &man::render(command)?)
        }),
        DocumentKind::Reference => {
            write("cli.md", markdown::render(&root).as_bytes())?;
            write("fields.md", fields::render().as_bytes())?;
            write("targets.md", targets::render().as_bytes())?;
            write("annotations.md", annotations::render().as_bytes())
        }
    }
}
