//! One call of one CNI plugin: a program that reads its configuration from standard input and answers on standard output.
//!
//! In: configuration, Pod, what the plugin before said. Out: what this one says. Never: waits for ever; an error without the plugin's own
//! words.

use std::{
    io::Write,
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{self, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use serde_json::Value;

use super::{Pod, configuration::Configuration};
use crate::{Error, error::Context as _, linux::network::search_path};

/// The interface that a Pod sees.
const INTERFACE: &str = "eth0";
/// How long a plugin may take, with all that it starts; then they are killed.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Add,
    Delete,
}

/// What every call for one Pod has in common.
pub struct Invocation<'a> {
    pub configuration: &'a Configuration,
    pub plugins: &'a [PathBuf],
    pub pod: &'a Pod,
    /// Pins the network namespace; may be gone when it is given back.
    pub network: &'a Path,
}

impl Invocation<'_> {
    /// `before`: what the plugin before said, or all of them together when the Pod leaves.
    pub fn run(&self, command: Command, plugin: &Value, before: Option<&Value>) -> Result<Option<Value>, Error> {
        let name = plugin["type"].as_str().unwrap_or_default();
        let program = self.find(plugin)?;
        let step = || format!("run the CNI plugin {}", program.display());
        let pod = self.pod;
        let told = self.told(plugin, before).to_string();
        let mut child = process::Command::new(&program)
            .env("PATH", search_path())
            .env("CNI_COMMAND", if command == Command::Add { "ADD" } else { "DEL" })
            .env("CNI_CONTAINERID", &pod.id)
            .env("CNI_NETNS", if self.network.exists() { self.network.as_os_str() } else { "".as_ref() })
            .env("CNI_IFNAME", INTERFACE)
            .env("CNI_PATH", std::env::join_paths(self.plugins).unwrap_or_default())
            .env(
                "CNI_ARGS",
                format!(
                    "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={};K8S_POD_UID={}",
                    pod.namespace, pod.name, pod.id, pod.id
                ),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .context(step)?;
        let (group, input) = (Pid::from_raw(child.id() as i32), child.stdin.take());
        let (done, waited) = mpsc::channel::<()>();
        let output = std::thread::scope(|scope| {
            // One that does not read has ended, and says why.
            let tell = move || input.map(|mut input| input.write_all(told.as_bytes()));
            // With all that it has started, which may hold its output open.
            let end = move || killpg(group, Signal::SIGKILL);
            let watch = move || (waited.recv_timeout(PLUGIN_TIMEOUT) == Err(RecvTimeoutError::Timeout)).then(end);
            let thread = std::thread::Builder::new;
            let started = thread().spawn_scoped(scope, watch).and_then(|_| thread().spawn_scoped(scope, tell));
            if started.is_err() {
                let _ = end();
            }
            let output = child.wait_with_output();
            drop(done);
            started.and(output)
        });
        let output = output.context(step)?;
        if output.status.success() {
            return Ok(serde_json::from_slice(&output.stdout).ok());
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let said = serde_json::from_slice::<Value>(&output.stdout).ok().and_then(|error| error["msg"].as_str().map(str::to_owned));
        let why = said.or_else(|| Some(text(&output.stderr)).filter(|text| !text.is_empty())).unwrap_or_else(|| output.status.to_string());
        Err(Error::Failed(format!("plugin type=\"{name}\" name=\"{}\" failed: {why}", self.configuration.name)))
    }

    /// Its program.
    pub fn find(&self, plugin: &Value) -> Result<PathBuf, Error> {
        let name = plugin["type"].as_str().unwrap_or_default();
        let plain = !name.is_empty() && !name.contains('/');
        let mut places = self.plugins.iter().map(|directory| directory.join(name));
        places.find(|program| plain && program.is_file()).ok_or_else(|| {
            let places: Vec<String> = self.plugins.iter().map(|directory| directory.display().to_string()).collect();
            Error::Failed(format!("there is no CNI plugin {name:?} in {}", places.join(" or ")))
        })
    }

    fn told(&self, plugin: &Value, before: Option<&Value>) -> Value {
        let mut told = plugin.clone();
        told["name"] = self.configuration.name.clone().into();
        told["cniVersion"] = self.configuration.cni_version.clone().into();
        if let Some(before) = before {
            told["prevResult"] = before.clone();
        }
        told
    }
}

/// The first IPv4 address of a result: a list since version 0.3, before that a field of its own.
pub fn address(result: &Value) -> Option<Ipv4Addr> {
    let listed = result["ips"].as_array().map(Vec::as_slice).unwrap_or_default().iter().map(|ip| &ip["address"]);
    listed.chain([&result["ip4"]["ip"]]).find_map(|text| text.as_str()?.split('/').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses() {
        let rows = [
            (json!({"ips": [{"address": "fd00::7/64"}, {"address": "10.1.2.3/24"}]}), Some("10.1.2.3")),
            (json!({"ip4": {"ip": "10.1.2.4/24"}}), Some("10.1.2.4")),
            (json!({"ips": []}), None),
            (json!({}), None),
        ];
        for (result, expected) in rows {
            assert_eq!(address(&result), expected.map(|text| text.parse().unwrap()), "{result}");
        }
    }
}
