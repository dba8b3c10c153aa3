//! Translates the options of other tools, which `run` and `submit` reject, into advice.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use piecework_client::untyped::format_help;

/// Options of Docker, GNU parallel, kubectl, Slurm and xargs, and what to do instead.
const HABITS: &[(&[&str], &str)] = &[
    (&["-w"], "use --workdir DIR"),
    (&["--rm"], "remove it; containers are always deleted"),
    (&["-d", "--detach"], "remove it, and use `piecework submit`, which returns at once"),
    (&["--entrypoint"], "put the program after --, where it replaces the entrypoint"),
    (&["-m", "--mem"], "use --memory SIZE, such as --memory 4Gi"),
    (&["-P", "--max-procs"], "use -j N"),
    (&["-a", "--arg-file"], "use --each-line FILE"),
    (&["--colsep", "--csv"], "use --each-row FILE --no-header, or --header if it has one"),
    (&["--link"], "use --each-row FILE --no-header, with one column for each list"),
    (&["--halt"], "use --max-fails N"),
    (&["--bar", "--eta", "--progress"], "remove it; a terminal always shows the progress"),
    (&["--joblog"], "use `piecework results JOB -o csv` afterwards"),
    (&["--results"], "use `piecework results JOB --dir DIR` afterwards"),
    (&["--pipe"], "use split(1), and --each-line for the names of the parts"),
    (&["-f", "--filename"], "remove it, and keep the name of the file"),
    (&["--cpus-per-task"], "use --cpus N"),
    (&["--gres"], "use --gpus N"),
    (&["--time"], "use --timeout DURATION, such as --timeout 2h"),
];

/// Replaces clap's guesses about an unknown option if it is a known one of another tool.
pub fn explain(error: Error) -> Error {
    let Some(ContextValue::String(option)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    match HABITS.iter().find(|(options, _)| options.contains(&option.as_str())) {
        Some((_, advice)) if error.kind() == ErrorKind::UnknownArgument => {
            let message = format!("{option} is not supported\n{}\n", format_help(advice));
            Error::raw(ErrorKind::UnknownArgument, message)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::cli::help::build_command;

    #[test]
    fn every_habit_is_rejected_with_advice_that_names_real_options() {
        let root = build_command();
        let run = root.find_subcommand("run").unwrap();
        for (options, advice) in HABITS {
            for option in *options {
                let error = root.clone().try_get_matches_from(["piecework", "run", option, "1"]);
                assert!(explain(error.unwrap_err()).to_string().contains(advice), "{option}");
            }
            if let Some(flag) = advice.strip_prefix("use --").and_then(|s| s.split(' ').next()) {
                assert!(run.get_arguments().any(|each| each.get_long() == Some(flag)), "{flag}");
            }
        }
    }
}
