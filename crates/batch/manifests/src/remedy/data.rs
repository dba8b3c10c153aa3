//! Suggests the form of `--secret` or `--configmap` that fits how the object is used.

use piecework_explain::{Argument, Blocker, Cause, Remedy, text::quote};
use piecework_images::ImageProblem;

use crate::{
    adapt::objects::find_pod_spec,
    data_usage::{DataKind, DataUsage},
    document::Document,
    fields::items,
};

/// Suggests a source for the whole object, and lists the keys that it needs.
pub fn suggest_source(documents: &[Document], kind: DataKind, name: &str) -> Remedy {
    let usage = DataUsage::find(documents, kind, name, "");
    let (placeholder, form) = match usage {
        DataUsage { is_pull_secret: true, .. } => ("FILE", "a Docker config.json"),
        DataUsage { is_mounted: false, .. } => ("ENVFILE", "KEY=VALUE lines"),
        _ if usage.keys.len() == 1 && usage.directories.is_empty() && !usage.is_environment => {
            ("FILE", "the content of its key")
        }
        _ => ("DIR", "one file per key"),
    };
    let mut help =
        format!("supply it with {} {}={placeholder} ({form})", kind.option(), quote(name));
    for (label, values) in [
        ("needed keys:", &usage.required_keys),
        ("optional keys:", &(&usage.keys - &usage.required_keys)),
        ("mounted at", &usage.directories),
    ] {
        if !values.is_empty() {
            let quoted = Vec::from_iter(values.iter().map(|value| format!("{value:?}")));
            help += &format!("; {label} {}", quoted.join(", "));
        }
    }
    Remedy { help, arguments: vec![Argument::input(kind.option(), name, placeholder)] }
}

/// Suggests a file for each key that `referrer` needs and an object lacks. An empty `name` stands
/// for all objects of the kind, since the errors of volumes name none.
pub fn suggest_keys(
    documents: &[Document],
    referrer: &Document,
    kind: DataKind,
    name: &str,
) -> Option<Remedy> {
    let mut targets = Vec::new();
    for holder in documents {
        if holder.kind() == kind.as_str() && (name.is_empty() || holder.name() == name) {
            let usage = DataUsage::find(std::slice::from_ref(referrer), kind, holder.name(), "");
            let maps = ["data", "stringData", "binaryData"].map(|field| &holder.object[field]);
            let keys = usage.required_keys.iter();
            let missing = keys.filter(|key| maps.iter().all(|map| map.get(key.as_str()).is_none()));
            targets.extend(missing.map(|key| format!("{}/{key}", holder.name())));
        }
    }
    let option = kind.option();
    let options =
        Vec::from_iter(targets.iter().map(|target| format!("{option} {}=FILE", quote(target))));
    let arguments =
        Vec::from_iter(targets.iter().map(|each| Argument::input(option, each, "FILE")));
    let help = format!("add what is missing with {}", options.join(" "));
    (!targets.is_empty()).then_some(Remedy { help, arguments })
}

/// Names the pull Secret of `document` if a registry has refused its image.
pub fn suggest_pull_secret(document: &Document, blocker: Blocker) -> Blocker {
    let is_refused =
        blocker.cause == Cause::Image && ImageProblem::parse(&blocker.message).needs_credentials();
    let pod = find_pod_spec(&document.object).filter(|_| is_refused);
    let Some(name) = pod.and_then(|pod| pod["imagePullSecrets"][0]["name"].as_str()) else {
        return blocker;
    };
    let usual = blocker.suggest_remedy();
    let help = format!("pass a Docker config.json with --secret {}=FILE, or {usual}", quote(name));
    blocker.with_remedy(help, [])
}

/// Returns whether `document` is a custom resource from which an operator makes the Secret `name`.
pub fn generates_secret(document: &Document, name: &str) -> bool {
    let kind = document.kind();
    let spec = &document.object["spec"];
    let fields = [
        "/target/name",
        "/destination/name",
        "/secretName",
        "/managedSecret/name",
        "/managedSecretReference/secretName",
        "/writeConnectionSecretToRef/name",
    ];
    let targets = (fields.iter().filter_map(|field| spec.pointer(field)))
        .chain(items(&spec["secretObjects"]).map(|each| &each["secretName"]))
        .chain(items(&spec["secretTemplates"]).map(|each| &each["name"]));
    match &Vec::from_iter(targets)[..] {
        [] if kind == "Secret" => false,
        [] => (kind.ends_with("Secret") || kind == "OnePasswordItem") && document.name() == name,
        targets => targets.iter().any(|target| target.as_str() == Some(name)),
    }
}
