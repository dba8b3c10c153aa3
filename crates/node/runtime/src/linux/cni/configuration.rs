//! Loads CNI network configurations: plugin lists (`.conflist`) or single plugins (`.conf`,
//! `.json`).
//!
//! The first file by name is used. If it is invalid, loading fails, because a fallback would hide
//! the mistake.

use std::{fs, path::Path};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Error, error::Context as _};

/// A CNI network configuration list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkConfigList {
    #[serde(default = "first_version")]
    pub cni_version: String,
    pub name: String,
    /// Plugin configurations in invocation order.
    pub plugins: Vec<Value>,
}

/// The default `cniVersion`.
fn first_version() -> String {
    "0.1.0".into()
}

/// Loads the first configuration in `directory`, by file name.
///
/// # Errors
///
/// Fails if there is none, or if it is unreadable or invalid.
pub fn load_first(directory: &Path) -> Result<NetworkConfigList, Error> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)
        .context(|| format!("read the CNI configurations in {}", directory.display()))?
    {
        files.push(entry.context(|| format!("read {}", directory.display()))?.path());
    }
    let is_configuration = |file: &Path| {
        file.extension()
            .is_some_and(|kind| ["conf", "conflist", "json"].iter().any(|known| kind == *known))
    };
    files.retain(|file| is_configuration(file));
    files.sort();
    let Some(file) = files.first() else {
        return Err(Error::Failed(format!("no CNI configuration in {}", directory.display())));
    };
    let text = fs::read(file).context(|| format!("read {}", file.display()))?;
    parse(&text).map_err(|reason| {
        Error::Failed(format!("invalid CNI configuration {}: {reason}", file.display()))
    })
}

fn parse(text: &[u8]) -> Result<NetworkConfigList, String> {
    let mut document: Value = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    if document.get("plugins").is_none() {
        let version = document.get("cniVersion").cloned();
        let name = document["name"].clone();
        document = json!({"name": name, "plugins": [document]});
        if let Some(version) = version {
            document["cniVersion"] = version;
        }
    }
    let configuration: NetworkConfigList =
        serde_json::from_value(document).map_err(|error| error.to_string())?;
    match configuration.plugins.iter().find(|plugin| !plugin["type"].is_string()) {
        Some(plugin) => Err(format!("a plugin without a type: {plugin}")),
        None if configuration.plugins.is_empty() => Err("no plugins are listed".into()),
        None => Ok(configuration),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lists_and_single_plugins() {
        let single = parse(br#"{"cniVersion": "0.4.0", "name": "n", "type": "bridge"}"#).unwrap();
        assert_eq!(
            (single.cni_version.as_str(), single.name.as_str(), single.plugins[0]["type"].as_str()),
            ("0.4.0", "n", Some("bridge"))
        );
        let list = parse(
            br#"{"name": "n", "disableCheck": true, "plugins": [{"type": "ptp"}, {"type": "portmap"}]}"#
        ).unwrap();
        assert_eq!((list.cni_version.as_str(), list.plugins.len()), ("0.1.0", 2));
        for (text, reason) in [
            ("{", "EOF"),
            ("{}", "expected a string"),
            (r#"{"name": "n"}"#, "without a type"),
            (r#"{"name": "n", "plugins": []}"#, "no plugins"),
            (r#"{"plugins": [{"type": "ptp"}]}"#, "missing field `name`"),
        ] {
            assert!(
                parse(text.as_bytes()).unwrap_err().contains(reason),
                "{text}: {:?}",
                parse(text.as_bytes())
            );
        }
    }

    #[test]
    fn loads_first_file_by_name() {
        let directory = tempfile::tempdir().unwrap();
        assert!(
            load_first(directory.path())
                .unwrap_err()
                .to_string()
                .contains("no CNI configuration in")
        );
        for (name, network) in [("20-b.conflist", "b"), ("10-a.conf", "a"), ("00-readme.txt", "no")]
        {
            fs::write(
                directory.path().join(name),
                json!({"name": network, "type": "ptp"}).to_string(),
            )
            .unwrap();
        }
        assert_eq!(load_first(directory.path()).unwrap().name, "a");
        fs::write(directory.path().join("05-broken.conf"), "{").unwrap();
        assert!(load_first(directory.path()).unwrap_err().to_string().contains("05-broken.conf"));
    }
}
