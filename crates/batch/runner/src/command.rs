//! Builds each item's command from the runner's own arguments and environment.

use std::{
    ffi::{CStr, CString, OsStr, OsString},
    fs::File,
    io::Read,
    os::{fd::BorrowedFd, unix::ffi::OsStrExt},
    path::PathBuf,
};

use piecework_runtime::{
    HostProcess,
    shim::{DEFAULT_PATH, find_executable, format_errno},
};
use piecework_snapshot::{
    named_files::{self, FileWatcher},
    relocation,
};

use crate::{
    exit::ExitCause,
    plan::{LOADER_VARIABLES, PLAN_VARIABLE, Plan, PlannedItem, WITHHELD_PREFIX},
    relocate, sys,
};

const SHELL: &CStr = c"/bin/sh";
const OWN_VARIABLES: [&str; 5] = [
    PLAN_VARIABLE,
    HostProcess::FILES_VARIABLE,
    relocation::VARIABLE,
    named_files::VARIABLE,
    named_files::INDEX_OFFSET_VARIABLE,
];
const INDEX_VARIABLES: [&str; 2] = ["JOB_COMPLETION_INDEX", "PIECEWORK_INDEX"];

/// Why an item did not start.
pub struct StartError {
    pub cause: ExitCause,
    pub message: String,
}

impl From<String> for StartError {
    fn from(message: String) -> Self {
        Self { cause: ExitCause::StartError, message }
    }
}

/// A command whose arguments and variables may refer to an item's values.
pub struct CommandTemplate {
    arguments: Vec<Vec<u8>>,
    /// `NAME=value`.
    variables: Vec<Vec<u8>>,
}

impl CommandTemplate {
    /// Combines `arguments` with the environment of this process.
    pub fn capture(arguments: &[OsString]) -> Self {
        let read = |(key, value): (OsString, OsString)| {
            let name = key.to_string_lossy();
            let value = match name.strip_prefix(WITHHELD_PREFIX) {
                Some(original) if LOADER_VARIABLES.contains(&original) => return None,
                _ if OWN_VARIABLES.contains(&&*name) => return None,
                _ if LOADER_VARIABLES.contains(&&*name) => {
                    std::env::var_os(format!("{WITHHELD_PREFIX}{name}")).unwrap_or(value)
                }
                _ => value,
            };
            Some([key.as_bytes(), b"=", value.as_bytes()].concat())
        };
        CommandTemplate {
            arguments: arguments.iter().map(|text| text.as_bytes().to_vec()).collect(),
            variables: std::env::vars_os().filter_map(read).collect(),
        }
    }

    /// Returns the arguments that are text, with the values of `item`.
    pub fn list_arguments(&self, plan: &Plan, item: Option<&PlannedItem>) -> Vec<String> {
        let texts = self.arguments.iter().filter_map(|bytes| str::from_utf8(bytes).ok());
        texts.map(|text| item.map_or(text.into(), |item| plan.substitute(text, item))).collect()
    }

    /// Returns the relative paths in the item's copy that stand for absolute ones of the caller.
    pub fn list_relocated(&self, plan: &Plan, item: Option<&PlannedItem>) -> Vec<PathBuf> {
        let is_relocated = |entry: &&Vec<u8>| {
            relocate::is_listed(&plan.relocation, entry) && !entry.starts_with(b"OLDPWD=")
        };
        let mut paths = Vec::new();
        for bytes in self.arguments.iter().chain(self.variables.iter().filter(is_relocated)) {
            let text = String::from_utf8_lossy(bytes);
            let text = item.map_or(text.to_string(), |item| plan.substitute(&text, item));
            paths.extend(plan.relocation.list_paths(&text));
        }
        paths
    }

    /// Starts the command, for `item` if it is part of a batch, and returns its PID. Without
    /// `outputs`, it inherits stdout and stderr. `watcher` examines its files first.
    ///
    /// # Errors
    ///
    /// Returns the message that the runtime gives for a container that cannot start.
    pub fn spawn(
        &self,
        plan: &Plan,
        item: Option<&PlannedItem>,
        outputs: Option<[BorrowedFd<'_>; 2]>,
        watcher: Option<&mut FileWatcher>,
    ) -> Result<i32, StartError> {
        let substitute = |bytes: &Vec<u8>| match (str::from_utf8(bytes), item) {
            (Ok(text), Some(item)) => plan.restore_bytes(plan.substitute(text, item)),
            (Ok(text), None) => plan.restore_bytes(text.to_owned()),
            _ => bytes.clone(),
        };
        let mut arguments = Vec::from_iter(self.arguments.iter().map(substitute));
        let mut variables = Vec::from_iter(self.variables.iter().map(substitute));
        if let Some(files) = &plan.files {
            relocate::apply(&plan.relocation, &files.directory, &mut arguments, &mut variables)
                .map_err(|error| format!("cannot use {:?}: {error}", files.directory))?;
        }
        if plan.index_offset > 0 {
            variables.iter_mut().for_each(|variable| _ = shift_index(variable, plan.index_offset));
        }
        if let Some(watcher) = watcher {
            let find = |name: &str| variables.iter().find_map(|entry| find_value(entry, name));
            let directory = std::env::current_dir().unwrap_or_default();
            watcher.start(
                named_files::list_paths(&arguments, &find),
                &directory,
                plan.files.is_some(),
                &find,
            );
        }
        let mut arguments: Vec<_> =
            arguments.into_iter().map(to_c_string).collect::<Result<_, _>>()?;
        let variables: Vec<_> = variables.into_iter().map(to_c_string).collect::<Result<_, _>>()?;
        let name = arguments.first().map(|name| OsStr::from_bytes(name.as_bytes()));
        let path = variables.iter().find_map(|text| text.as_bytes().strip_prefix(b"PATH="));
        let path = path.map_or(OsStr::new(DEFAULT_PATH), OsStr::from_bytes);
        let cause =
            if plan.is_command { ExitCause::ProgramNotFound } else { ExitCause::StartError };
        let program = find_executable(name.unwrap_or_default(), path)
            .map_err(|message| StartError { cause, message })?;
        let program = to_c_string(program.as_os_str().as_bytes())?;
        let spawn = |program, arguments: &[CString]| {
            sys::spawn(program, arguments, &variables, outputs, plan.has_terminal)
        };
        match spawn(&program, &arguments) {
            Err(error)
                if plan.is_command
                    && error.raw_os_error() == Some(libc::ENOEXEC)
                    && is_text(&program) =>
            {
                // A shell runs a script without `#!` itself.
                arguments.splice(..1, [SHELL.to_owned(), program.clone()]);
                spawn(SHELL, &arguments).map_err(|_| error)
            }
            result => result,
        }
        .map_err(|error| {
            let is_missing = error.raw_os_error() == Some(libc::ENOENT);
            let cause = match read_interpreter(&program).filter(|_| is_missing) {
                Some(path) => {
                    format!("its interpreter {path:?} does not exist; fix its first line")
                }
                None => format_errno(&error),
            };
            format!("exec {program:?}: {cause}").into()
        })
    }
}

/// Returns the value of the variable `NAME=value` if it has this name.
fn find_value<'a>(variable: &'a [u8], name: &str) -> Option<&'a [u8]> {
    variable.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}

/// Adds `offset` to a variable that holds the item's index. Returns `None` for any other.
fn shift_index(variable: &mut Vec<u8>, offset: u64) -> Option<()> {
    let name = INDEX_VARIABLES.into_iter().find(|name| find_value(variable, name).is_some())?;
    let index: u64 = str::from_utf8(find_value(variable, name)?).ok()?.parse().ok()?;
    *variable = format!("{name}={}", index.saturating_add(offset)).into_bytes();
    Some(())
}

/// Tells a script from a program for another architecture.
fn is_text(path: &CStr) -> bool {
    read_start(path).is_some_and(|start| !start.contains(&0))
}

/// Returns the program of a script's `#!` line. As for the kernel, a carriage return is part of it.
fn read_interpreter(path: &CStr) -> Option<String> {
    let start = String::from_utf8_lossy(&read_start(path)?).into_owned();
    start.strip_prefix("#!")?.split([' ', '\t', '\n']).find(|word| !word.is_empty()).map(Into::into)
}

fn read_start(path: &CStr) -> Option<Vec<u8>> {
    let mut start = [0; 80];
    let count = File::open(OsStr::from_bytes(path.to_bytes())).ok()?.read(&mut start).ok()?;
    Some(start[..count].to_vec())
}

fn to_c_string(text: impl Into<Vec<u8>>) -> Result<CString, StartError> {
    CString::new(text)
        .map_err(|_| StartError::from("exec: the item contains a NUL byte".to_owned()))
}
