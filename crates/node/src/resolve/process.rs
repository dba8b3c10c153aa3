//! Program, arguments, working directory and user of a container.
//!
//! In: the container, the Pod's security context, the image's config, the environment. Out: what the runtime executes.
//! Never: a lookup in the image's files (the runtime resolves names of users).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use piecework_images::ImageConfig;

use super::ConfigError;
use super::expand::expand_words;

/// Program and arguments: `command` replaces the entrypoint and drops the image's arguments; `args` alone replaces only those.
pub fn arguments(container: &Container, image: &ImageConfig, variables: &BTreeMap<String, String>) -> Result<Vec<String>, ConfigError> {
    let expanded = |list: &Option<Vec<String>>| expand_words(list.as_deref().unwrap_or_default(), variables);
    let command = expanded(&container.command);
    let args = expanded(&container.args);
    // `ENTRYPOINT [""]` is how an image says that it has none; containerd reads it so.
    let entrypoint = if image.entrypoint == [""] { Vec::new() } else { image.entrypoint.clone() };
    let line = match (command.is_empty(), args.is_empty()) {
        (false, _) => [command, args].concat(),
        (true, false) => [entrypoint, args].concat(),
        (true, true) => [entrypoint, image.cmd.clone()].concat(),
    };
    if line.is_empty() {
        return Err(ConfigError("no command specified: neither the container nor its image names a program".into()));
    }
    Ok(line)
}

/// The container's, else the image's, else the root directory.
pub fn working_dir(container: &Container, image: &ImageConfig) -> String {
    let own = container.working_dir.clone().unwrap_or_default();
    [own, image.working_dir.clone()].into_iter().find(|dir| !dir.is_empty()).unwrap_or_else(|| "/".to_owned())
}

/// `user[:group]` for the runtime; the container's fields win over the Pod's, and both over the image. `pod`: its title, for messages.
pub fn user(pod: &str, spec: &PodSpec, container: &Container, image: &ImageConfig) -> Result<String, ConfigError> {
    let whose = format!("(pod: {pod:?}, container: {})", container.name);
    let pod = spec.security_context.as_ref();
    let own = container.security_context.as_ref();
    let uid = own.and_then(|own| own.run_as_user).or_else(|| pod.and_then(|pod| pod.run_as_user));
    let gid = own.and_then(|own| own.run_as_group).or_else(|| pod.and_then(|pod| pod.run_as_group));
    let non_root = own.and_then(|own| own.run_as_non_root).or_else(|| pod.and_then(|pod| pod.run_as_non_root)) == Some(true);
    let image_user = image.user.split(':').next().unwrap_or_default();
    // As the runtime reads it: `00` and `+0` are root too. So is 2^32 for an old containerd.
    let image_uid = if image_user.is_empty() { Some(0) } else { image_user.parse::<i32>().ok() };
    if non_root {
        match (uid, image_uid) {
            (Some(0), _) => return Err(ConfigError(format!("container's runAsUser breaks non-root policy {whose}"))),
            (Some(_), _) => {}
            (None, Some(0)) => return Err(ConfigError(format!("container has runAsNonRoot and image will run as root {whose}"))),
            (None, None) => {
                return Err(ConfigError(format!(
                    "container has runAsNonRoot and image has non-numeric user ({image_user}), cannot verify user is non-root {whose}"
                )));
            }
            (None, Some(_)) => {}
        }
    }
    Ok(match (uid, gid) {
        (Some(uid), Some(gid)) => format!("{uid}:{gid}"),
        (Some(uid), None) => uid.to_string(),
        (None, Some(gid)) if image_user.is_empty() => format!("0:{gid}"),
        (None, Some(gid)) => format!("{image_user}:{gid}"),
        (None, None) if image.user.is_empty() => "0".to_owned(),
        (None, None) => image.user.clone(),
    })
}

/// Further groups of every process: the Pod's supplemental groups and the group of its volumes.
pub fn supplemental_groups(spec: &PodSpec) -> Vec<u32> {
    let Some(context) = &spec.security_context else { return Vec::new() };
    let listed = context.supplemental_groups.iter().flatten().chain(context.fs_group.iter());
    let mut seen = std::collections::BTreeSet::new();
    listed.filter_map(|group| u32::try_from(*group).ok()).filter(|group| seen.insert(*group)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn container(value: Value) -> Container {
        let mut value = value;
        value["name"] = json!("main");
        piecework_codec::from_value(value).unwrap()
    }

    #[test]
    fn command_and_args() {
        // container, entrypoint, cmd, wanted
        let cases = [
            (json!({}), vec!["/e"], vec!["c"], Some("/e c")),
            (json!({}), vec![], vec!["c", "d"], Some("c d")),
            (json!({"args": ["x"]}), vec!["/e"], vec!["c"], Some("/e x")),
            (json!({"command": ["p"]}), vec!["/e"], vec!["c"], Some("p")),
            (json!({"command": ["p"], "args": ["x"]}), vec!["/e"], vec!["c"], Some("p x")),
            (json!({"command": ["$(V)"], "args": ["$$(V)", "$(W)"]}), vec![], vec![], Some("1 $(V) $(W)")),
            (json!({"command": [], "args": []}), vec!["$(V)"], vec![], Some("$(V)")),
            (json!({}), vec![], vec![], None),
        ];
        for (spec, entrypoint, cmd, wanted) in cases {
            let image = ImageConfig {
                entrypoint: entrypoint.into_iter().map(str::to_owned).collect(),
                cmd: cmd.into_iter().map(str::to_owned).collect(),
                ..ImageConfig::default()
            };
            let got = arguments(&container(spec.clone()), &image, &[("V".into(), "1".into())].into()).ok();
            assert_eq!(got.map(|line| line.join(" ")).as_deref(), wanted, "{spec}");
        }
    }

    #[test]
    fn an_empty_entrypoint_is_none() {
        let image = ImageConfig { entrypoint: vec![String::new()], cmd: vec!["sh".into()], ..ImageConfig::default() };
        assert_eq!(arguments(&Container::default(), &image, &BTreeMap::new()).unwrap(), ["sh"]);
    }

    #[test]
    fn users() {
        // Pod context, container context, image user, wanted
        let cases = [
            (json!({}), json!({}), "", Ok("0")),
            (json!({}), json!({}), "app:staff", Ok("app:staff")),
            (json!({"runAsUser": 1}), json!({}), "app", Ok("1")),
            (json!({"runAsUser": 1}), json!({"runAsUser": 2, "runAsGroup": 3}), "app", Ok("2:3")),
            (json!({"runAsGroup": 5}), json!({}), "app:staff", Ok("app:5")),
            (json!({"runAsGroup": 5}), json!({}), "", Ok("0:5")),
            (json!({"runAsNonRoot": true}), json!({}), "", Err("image will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), "0:0", Err("image will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), "00", Err("image will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), "+0:5", Err("image will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), "-0", Err("image will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), " 0", Err("non-numeric user ( 0)")),
            (json!({"runAsNonRoot": true}), json!({}), "app", Err("non-numeric user (app)")),
            (json!({"runAsNonRoot": true}), json!({}), "7", Ok("7")),
            (
                json!({"runAsNonRoot": true}),
                json!({"runAsUser": 0}),
                "7",
                Err("container's runAsUser breaks non-root policy (pod: \"p_n(u)\", container: main)"),
            ),
            (json!({"runAsNonRoot": true}), json!({"runAsNonRoot": false}), "", Ok("0")),
        ];
        for (pod, own, image, wanted) in cases {
            let spec: PodSpec = piecework_codec::from_value(json!({"containers": [], "securityContext": pod})).unwrap();
            let image = ImageConfig { user: image.into(), ..ImageConfig::default() };
            let got = user("p_n(u)", &spec, &container(json!({"securityContext": own})), &image);
            match wanted {
                Ok(wanted) => assert_eq!(got.unwrap(), wanted),
                Err(part) => assert!(got.unwrap_err().0.contains(part), "{part}"),
            }
        }
    }
}
