//! What `run -h` and `submit -h` print: the everyday options, on one screen.

use std::ffi::OsString;

use clap::Command;

const JOB_OPTIONS: &str = "\
Options:
  --host              Run on this machine, as your shell would
  --image IMAGE       Run in a container; --here adds the current directory
  --name NAME, --resume   Name the Job; skip the items that it has finished
  --upload DIR, --collect PATTERN   Work in a copy of DIR; bring files back
  --array RANGE       One item for each number, such as 1-100, as {}
  --each-line FILE    One item for each line (- is standard input), as {}
  --each NAME=A,B     One item for each value, as {NAME}; repeat for a grid
  --each-row FILE     One item for each row of a CSV or TSV file, as {COLUMN}
  --shell             Run COMMAND as a pipeline, with every value quoted
  -j N, --batch auto  Items to run at once; less overhead for short items
  --cpus N, --memory SIZE, --gpus N, --timeout DURATION   Limits of each item
  --retries N, --max-fails N   Retry each item; stop after N items have failed";

const RUN: &str = "\
-k, --keep-order    Print the items' output in input order
  --attach            Use a running server instead of a temporary one

  ls *.csv | piecework run --host --each-line - -j 8 -- gzip -k {}";

const SUBMIT: &str = "\
--after JOB, --schedule '0 3 * * *'   Start after a Job; repeat as cron does

  piecework submit --name sweep --image sim:1 --array 0-999 -- sim --seed {}";

/// Replaces the help of `run` and `submit` if `arguments` ask for it with `-h`.
///
/// clap can hide options from `-h`, but uses one layout for both kinds of help.
pub fn summarize(command: Command, arguments: &[OsString]) -> Command {
    if !arguments.iter().take_while(|word| *word != "--").any(|word| word == "-h") {
        return command;
    }
    [("run", RUN), ("submit", SUBMIT)].into_iter().fold(command, |command, (name, rest)| {
        command.mut_subcommand(name, |subcommand| {
            let about = subcommand.get_about().unwrap_or_default().to_string();
            subcommand.override_help(format!(
                "{about}\n\nUsage: piecework {name} [OPTIONS] (FILE... | -- COMMAND...)\n\n\
                 {JOB_OPTIONS}\n  {rest}\n\n\
                 `piecework {name} --help` shows all options, placeholders and examples.\n"
            ))
        })
    })
}
