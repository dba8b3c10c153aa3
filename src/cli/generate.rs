//! The options of `completion` and of the hidden `generate` command.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

const COMPLETION_EXAMPLES: &str = "\
Add the line for your shell to ~/.bashrc, ~/.zshrc (after compinit) or ~/.config/fish/config.fish.

Examples:
  source <(piecework completion bash)
  source <(piecework completion zsh)
  piecework completion fish | source";

const GENERATE_EXAMPLES: &str = "\
Examples:
  piecework generate man ~/.local/share/man/man1
  piecework generate reference docs/reference";

#[derive(Debug, Clone, Args)]
#[command(after_help = COMPLETION_EXAMPLES)]
pub struct CompletionOptions {
    /// The shell that will run the script.
    pub shell: clap_complete::Shell,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = GENERATE_EXAMPLES)]
pub struct GenerateOptions {
    /// The documentation to write.
    pub kind: DocumentKind,
    /// Output directory, which is created if necessary.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum DocumentKind {
    /// One man page for each command.
    Man,
    /// The generated pages of the user guide.
    Reference,
}
