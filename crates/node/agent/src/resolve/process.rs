//! Resolves a container's command, working directory and user. User names are looked up later by
//! the runtime.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use piecework_images::ImageConfig;

use super::{ConfigError, expand::expand_args, volumes::fs_group};

/// Builds the command line. `command` replaces the image's ENTRYPOINT and CMD; `args` alone
/// replaces only CMD.
///
/// # Errors
///
/// Fails if the result is empty.
pub fn build_arguments(
    container: &Container,
    image: &ImageConfig,
    variables: &BTreeMap<String, String>,
) -> Result<Vec<String>, ConfigError> {
    let expanded =
        |list: &Option<Vec<String>>| expand_args(list.as_deref().unwrap_or_default(), variables);
    let command = expanded(&container.command);
    let args = expanded(&container.args);
    // As in containerd, `ENTRYPOINT [""]` means no entrypoint.
    let entrypoint = if image.entrypoint == [""] { Vec::new() } else { image.entrypoint.clone() };
    let line = match (command.is_empty(), args.is_empty()) {
        (false, _) => [command, args].concat(),
        (true, false) => [entrypoint, args].concat(),
        (true, true) => [entrypoint, image.cmd.clone()].concat(),
    };
    if line.is_empty() {
        return Err(ConfigError(
            "no command specified: neither the container nor its image names a program".into(),
        ));
    }
    Ok(line)
}

/// Returns the container's working directory, falling back to the image's and then `/`.
pub fn resolve_working_dir(container: &Container, image: &ImageConfig) -> String {
    let explicit = container.working_dir.clone().unwrap_or_default();
    [explicit, image.working_dir.clone()]
        .into_iter()
        .find(|dir| !dir.is_empty())
        .unwrap_or_else(|| "/".to_owned())
}

/// Returns `user[:group]` for the runtime. The container's settings override the Pod's, which
/// override the image's. `pod` is the display name for messages.
///
/// # Errors
///
/// Fails if `runAsNonRoot` is set and the user is root or not numeric.
pub fn resolve_user(
    pod: &str,
    spec: &PodSpec,
    container: &Container,
    image: &ImageConfig,
) -> Result<String, ConfigError> {
    let subject = format!("(pod: {pod:?}, container: {})", container.name);
    let pod = spec.security_context.as_ref();
    let context = container.security_context.as_ref();
    let uid = context
        .and_then(|context| context.run_as_user)
        .or_else(|| pod.and_then(|pod| pod.run_as_user));
    let gid = context
        .and_then(|context| context.run_as_group)
        .or_else(|| pod.and_then(|pod| pod.run_as_group));
    let non_root = context
        .and_then(|context| context.run_as_non_root)
        .or_else(|| pod.and_then(|pod| pod.run_as_non_root))
        == Some(true);
    let image_user = image.user.split(':').next().unwrap_or_default();
    // Parse like the runtime: `00` and `+0` are root too, as is 2^32 in old containerd versions.
    let image_uid = if image_user.is_empty() { Some(0) } else { image_user.parse::<i32>().ok() };
    if non_root {
        match (uid, image_uid) {
            (Some(0), _) => {
                return Err(ConfigError(format!(
                    "container's runAsUser breaks non-root policy {subject}"
                )));
            }
            (Some(_), _) => {}
            (None, Some(0)) => {
                return Err(ConfigError(format!(
                    "container has runAsNonRoot and image will run as root {subject}"
                )));
            }
            (None, None) => {
                return Err(ConfigError(format!(
                    "container has runAsNonRoot and image has non-numeric user ({image_user}), \
                     cannot verify user is non-root {subject}"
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

/// Returns the Pod's `supplementalGroups` and `fsGroup`, deduplicated.
pub fn collect_supplemental_groups(spec: &PodSpec) -> Vec<u32> {
    let Some(context) = &spec.security_context else { return Vec::new() };
    let listed = context.supplemental_groups.iter().flatten();
    let mut seen = std::collections::BTreeSet::new();
    listed
        .filter_map(|group| u32::try_from(*group).ok())
        .chain(fs_group(spec))
        .filter(|group| seen.insert(*group))
        .collect()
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
        // (container, ENTRYPOINT, CMD, expected)
        let cases = [
            (json!({}), vec!["/e"], vec!["c"], Some("/e c")),
            (json!({}), vec![], vec!["c", "d"], Some("c d")),
            (json!({"args": ["x"]}), vec!["/e"], vec!["c"], Some("/e x")),
            (json!({"command": ["p"]}), vec!["/e"], vec!["c"], Some("p")),
            (json!({"command": ["p"], "args": ["x"]}), vec!["/e"], vec!["c"], Some("p x")),
            (
                json!({"command": ["$(V)"], "args": ["$$(V)", "$(W)"]}),
                vec![],
                vec![],
                Some("1 $(V) $(W)"),
            ),
            (json!({"command": [], "args": []}), vec!["$(V)"], vec![], Some("$(V)")),
            (json!({}), vec![], vec![], None),
        ];
        for (spec, entrypoint, cmd, expected) in cases {
            let image = ImageConfig {
                entrypoint: entrypoint.into_iter().map(str::to_owned).collect(),
                cmd: cmd.into_iter().map(str::to_owned).collect(),
                ..ImageConfig::default()
            };
            let actual = build_arguments(
                &container(spec.clone()),
                &image,
                &[("V".into(), "1".into())].into(),
            )
            .ok();
            assert_eq!(actual.map(|line| line.join(" ")).as_deref(), expected, "{spec}");
        }
    }

    #[test]
    fn an_empty_entrypoint_is_none() {
        let image = ImageConfig {
            entrypoint: vec![String::new()],
            cmd: vec!["sh".into()],
            ..ImageConfig::default()
        };
        assert_eq!(
            build_arguments(&Container::default(), &image, &BTreeMap::new()).unwrap(),
            ["sh"]
        );
    }

    #[test]
    fn resolves_user() {
        // (Pod context, container context, image user, expected)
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
                Err("container's runAsUser breaks non-root policy (pod: \"p_n(u)\", container: \
                     main)"),
            ),
            (json!({"runAsNonRoot": true}), json!({"runAsNonRoot": false}), "", Ok("0")),
        ];
        for (pod, explicit, image, expected) in cases {
            let spec: PodSpec =
                piecework_codec::from_value(json!({"containers": [], "securityContext": pod}))
                    .unwrap();
            let image = ImageConfig { user: image.into(), ..ImageConfig::default() };
            let actual = resolve_user(
                "p_n(u)",
                &spec,
                &container(json!({"securityContext": explicit})),
                &image,
            );
            match expected {
                Ok(expected) => assert_eq!(actual.unwrap(), expected),
                Err(part) => assert!(actual.unwrap_err().0.contains(part), "{part}"),
            }
        }
    }
}
