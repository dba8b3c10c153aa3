//! Gives a host process the environment of the user who submitted it.

use std::ffi::CString;

use k8s_openapi::api::core::v1::Container;
use piecework_batch_api::host_process::{
    CALLER_VARIABLE, LIMITS_KEY, VARIABLES_KEY, is_host_process,
};
use piecework_images::ImageConfig;
use piecework_runtime::{HostProcess, account::PodAccount};

use super::sources::Sources;

/// Returns the settings of a host process, or `None` for a container.
///
/// The caller's variables replace those of `image`, so the container's own override them. If their
/// Secret is missing, the reference stays in `container` and fails like any other. Without them,
/// a member gets the variables that name their `account`.
pub fn inherit_environment(
    container: &mut Container,
    image: &mut ImageConfig,
    sources: &Sources,
    account: Option<&PodAccount>,
) -> Option<HostProcess> {
    let mut host = is_host_process(container).then(HostProcess::default)?;
    if let Some(PodAccount { name, home, .. }) = account {
        image.env.extend([
            format!("HOME={home}"),
            format!("USER={name}"),
            format!("LOGNAME={name}"),
        ]);
    }
    let own = container.env.get_or_insert_default();
    let reference = own.iter().find(|variable| variable.name == CALLER_VARIABLE);
    let secret = reference.and_then(|variable| {
        sources.secrets.get(&variable.value_from.as_ref()?.secret_key_ref.as_ref()?.name)
    });
    let read = |key| secret.and_then(|data| data.get(key));
    let Some(variables) = read(VARIABLES_KEY) else { return Some(host) };
    own.retain(|variable| variable.name != CALLER_VARIABLE);
    image.env.clear();
    for entry in variables.split(|byte| *byte == 0).filter(|entry| !entry.is_empty()) {
        let name = entry.split(|byte| *byte == b'=').next();
        match str::from_utf8(entry) {
            Ok(text) => image.env.push(text.to_owned()),
            Err(_) if own.iter().any(|variable| Some(variable.name.as_bytes()) == name) => {}
            Err(_) => host.binary_env.extend(CString::new(entry)),
        }
    }
    let limits = read(LIMITS_KEY).and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default();
    host.soft_limits = (limits.lines().filter_map(|line| line.split_once('=')))
        .filter_map(|(kind, limit)| Some((kind.to_owned(), limit.parse().ok()?)))
        .collect();
    Some(host)
}
