//! Keeps a shell's startup files from pointing `KUBECONFIG` to another cluster.
//!
//! Each shell is made to run them as usual, and to set the variable again afterwards.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// The variable from which the shell takes the path back.
const SAVED_VARIABLE: &str = "_PIECEWORK_KUBECONFIG";
const FISH_COMMAND: &str = "--init-command=set -gx KUBECONFIG $_PIECEWORK_KUBECONFIG";

/// Builds the user's command. Startup files are written beside the server's kubeconfig.
pub fn build_command(program: &OsStr, arguments: &[OsString]) -> io::Result<Command> {
    let kubeconfig = PathBuf::from(env::var_os("KUBECONFIG").unwrap_or_default());
    let mut command = Command::new(program);
    let mut arguments = arguments.to_vec();
    let mut replace = |variable: &str, value: &Path| {
        command.env("_PIECEWORK_REPLACED", env::var_os(variable).unwrap_or_default());
        command.env(variable, value).env(SAVED_VARIABLE, &kubeconfig);
    };
    match Path::new(program).file_name().and_then(OsStr::to_str) {
        Some("bash") => {
            let file = kubeconfig.with_file_name("bashrc");
            let startup = take_startup_options(&mut arguments);
            fs::write(&file, include_str!("startup.bash"))?;
            replace("BASH_ENV", &file);
            command.env("_PIECEWORK_STARTUP", startup).arg("--rcfile").arg(file);
        }
        Some("zsh") => {
            fs::write(kubeconfig.with_file_name(".zshenv"), include_str!("startup.zsh"))?;
            replace("ZDOTDIR", &kubeconfig.with_file_name(""));
        }
        Some("fish") => {
            command.env(SAVED_VARIABLE, &kubeconfig).arg(FISH_COMMAND);
        }
        _ => {}
    }
    command.args(arguments);
    Ok(command)
}

/// Removes the options with which bash would ignore our `--rcfile`. Returns what `startup.bash`
/// has to run in their place: `--login`, a file, or nothing for the default.
fn take_startup_options(arguments: &mut Vec<OsString>) -> OsString {
    let mut startup = OsString::new();
    let mut is_login = false;
    let mut has_profile = true;
    let mut index = 0;
    while let Some(option) = arguments.get(index).and_then(|argument| argument.to_str()) {
        match option {
            "--rcfile" | "--init-file" if index + 1 < arguments.len() => {
                startup = arguments.drain(index..index + 2).next_back().unwrap_or_default();
            }
            "--norc" => {
                arguments.remove(index);
                startup = "/dev/null".into();
            }
            "--login" | "-l" => {
                arguments.remove(index);
                is_login = true;
            }
            _ if option == "--" || !option.starts_with('-') => break,
            _ if !option.starts_with("--") && option.contains('l') => {
                arguments[index] = option.replace('l', "").into();
                is_login = true;
            }
            _ => {
                has_profile &= option != "--noprofile";
                index += 1;
            }
        }
    }
    match (is_login, has_profile) {
        (true, true) => "--login".into(),
        (true, false) => "/dev/null".into(),
        (false, _) => startup,
    }
}
