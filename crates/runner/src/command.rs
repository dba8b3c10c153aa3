//! Builds each item's command from the runner's own arguments and environment.

use std::{
    ffi::{CString, OsString},
    os::{fd::BorrowedFd, unix::ffi::OsStrExt},
};

use piecework_runtime::shim::{find_executable, format_errno};

use crate::{
    plan::{LOADER_VARIABLES, Plan, PlannedItem, WITHHELD_PREFIX},
    sys,
};

/// A command whose arguments and variables may refer to an item's values.
pub struct CommandTemplate {
    arguments: Vec<String>,
    /// `NAME=value`.
    variables: Vec<String>,
}

impl CommandTemplate {
    /// Combines `arguments` with the environment of this process.
    pub fn capture(arguments: &[OsString]) -> Self {
        let read = |(name, value): (OsString, OsString)| {
            let name = name.to_string_lossy();
            let value = match name.strip_prefix(WITHHELD_PREFIX) {
                Some(original) if LOADER_VARIABLES.contains(&original) => return None,
                _ if LOADER_VARIABLES.contains(&&*name) => {
                    std::env::var_os(format!("{WITHHELD_PREFIX}{name}")).unwrap_or(value)
                }
                _ => value,
            };
            Some(format!("{name}={}", value.to_string_lossy()))
        };
        CommandTemplate {
            arguments: arguments.iter().map(|text| text.to_string_lossy().into_owned()).collect(),
            variables: std::env::vars_os().filter_map(read).collect(),
        }
    }

    /// Starts `item` with the given stdout and stderr, and returns its PID.
    ///
    /// # Errors
    ///
    /// Returns the message that the runtime gives for a container that cannot start.
    pub fn spawn(
        &self,
        plan: &Plan,
        item: &PlannedItem,
        outputs: [BorrowedFd<'_>; 2],
    ) -> Result<i32, String> {
        let substitute = |texts: &[String]| -> Result<Vec<CString>, String> {
            texts.iter().map(|text| to_c_string(plan.substitute(text, item))).collect()
        };
        let (arguments, variables) = (substitute(&self.arguments)?, substitute(&self.variables)?);
        let name = arguments.first().and_then(|name| name.to_str().ok());
        let path = variables.iter().find_map(|text| text.to_str().ok()?.strip_prefix("PATH="));
        let program = find_executable(name.unwrap_or_default(), path.unwrap_or_default())?;
        let program = to_c_string(program.as_os_str().as_bytes())?;
        sys::spawn(&program, &arguments, &variables, outputs)
            .map_err(|error| format!("exec {program:?}: {}", format_errno(&error)))
    }
}

fn to_c_string(text: impl Into<Vec<u8>>) -> Result<CString, String> {
    CString::new(text).map_err(|_| "exec: the item contains a NUL byte".to_owned())
}
