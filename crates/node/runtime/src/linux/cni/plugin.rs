//! Invokes a CNI plugin, which reads its configuration from stdin and writes its result to stdout.
//!
//! Invocations have a timeout, and errors include the plugin's own message.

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

use super::{PodIdentity, configuration::NetworkConfigList};
use crate::{Error, error::Context as _, host::programs::search_path};

/// The interface name inside the Pod.
const INTERFACE: &str = "eth0";
/// The plugin's process group is killed after this time.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The operation passed to a plugin in `CNI_COMMAND`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CniCommand {
    Add,
    Delete,
}

/// Parameters shared by all plugin calls for one Pod.
pub struct Invocation<'a> {
    pub configuration: &'a NetworkConfigList,
    /// Plugin directories in search order.
    pub plugins: &'a [PathBuf],
    pub pod: &'a PodIdentity,
    /// The network namespace path. It may no longer exist at `DEL`.
    pub netns_path: &'a Path,
}

impl Invocation<'_> {
    /// Runs a plugin. `previous_result` is the preceding plugin's result for `ADD` and the final
    /// result for `DEL`.
    ///
    /// # Errors
    ///
    /// Fails if the plugin is missing, times out or exits unsuccessfully.
    pub fn run(
        &self,
        command: CniCommand,
        plugin: &Value,
        previous_result: Option<&Value>,
    ) -> Result<Option<Value>, Error> {
        let name = plugin["type"].as_str().unwrap_or_default();
        let program = self.find_binary(plugin)?;
        let step = || format!("run the CNI plugin {}", program.display());
        let pod = self.pod;
        let config = self.build_config(plugin, previous_result).to_string();
        let mut child = process::Command::new(&program)
            .env("PATH", search_path())
            .env("CNI_COMMAND", if command == CniCommand::Add { "ADD" } else { "DEL" })
            .env("CNI_CONTAINERID", &pod.id)
            .env(
                "CNI_NETNS",
                if self.netns_path.exists() { self.netns_path.as_os_str() } else { "".as_ref() }
            )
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
        let group = Pid::from_raw(child.id() as i32);
        let input = child.stdin.take();
        let (done, done_receiver) = mpsc::channel::<()>();
        let output = std::thread::scope(|scope| {
            // A write error means that the plugin has exited, and its output explains why.
            let write_stdin = move || input.map(|mut input| input.write_all(config.as_bytes()));
            // Kill the whole group, since children may hold the output pipes open.
            let kill = move || killpg(group, Signal::SIGKILL);
            let watchdog = move || {
                (done_receiver.recv_timeout(PLUGIN_TIMEOUT) == Err(RecvTimeoutError::Timeout))
                    .then(kill)
            };
            let thread = std::thread::Builder::new;
            let started = thread()
                .spawn_scoped(scope, watchdog)
                .and_then(|_| thread().spawn_scoped(scope, write_stdin));
            if started.is_err() {
                let _ = kill();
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
        let message = serde_json::from_slice::<Value>(&output.stdout)
            .ok()
            .and_then(|error| error["msg"].as_str().map(str::to_owned));
        let reason = message
            .or_else(|| Some(text(&output.stderr)).filter(|text| !text.is_empty()))
            .unwrap_or_else(|| output.status.to_string());
        Err(Error::Failed(format!(
            "plugin type=\"{name}\" name=\"{}\" failed: {reason}",
            self.configuration.name
        )))
    }

    /// Returns the path of the plugin's binary.
    ///
    /// # Errors
    ///
    /// Fails if it is in none of the plugin directories.
    pub fn find_binary(&self, plugin: &Value) -> Result<PathBuf, Error> {
        let name = plugin["type"].as_str().unwrap_or_default();
        let is_valid_name = !name.is_empty() && !name.contains('/');
        let mut paths = self.plugins.iter().map(|directory| directory.join(name));
        paths.find(|program| is_valid_name && program.is_file()).ok_or_else(|| {
            let paths: Vec<String> =
                self.plugins.iter().map(|directory| directory.display().to_string()).collect();
            Error::Failed(format!("there is no CNI plugin {name:?} in {}", paths.join(" or ")))
        })
    }

    fn build_config(&self, plugin: &Value, previous_result: Option<&Value>) -> Value {
        let mut config = plugin.clone();
        config["name"] = self.configuration.name.clone().into();
        config["cniVersion"] = self.configuration.cni_version.clone().into();
        if let Some(previous_result) = previous_result {
            config["prevResult"] = previous_result.clone();
        }
        config
    }
}

/// Returns a result's first IPv4 address, from `ips` (spec 0.3 and later) or `ip4`.
pub fn parse_address(result: &Value) -> Option<Ipv4Addr> {
    let listed = result["ips"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default()
        .iter()
        .map(|ip| &ip["address"]);
    listed
        .chain([&result["ip4"]["ip"]])
        .find_map(|text| text.as_str()?.split('/').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_result_addresses() {
        let rows = [
            (
                json!({"ips": [{"address": "fd00::7/64"}, {"address": "10.1.2.3/24"}]}),
                Some("10.1.2.3"),
            ),
            (json!({"ip4": {"ip": "10.1.2.4/24"}}), Some("10.1.2.4")),
            (json!({"ips": []}), None),
            (json!({}), None),
        ];
        for (result, expected) in rows {
            assert_eq!(
                parse_address(&result),
                expected.map(|text| text.parse().unwrap()),
                "{result}"
            );
        }
    }
}
