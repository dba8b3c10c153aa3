//! Warnings for overlapping file paths and empty sources in volumes, in upstream's wording.

use piecework_json::Value;

use crate::status::abbreviate;

/// Limits both the files compared per volume and the number of warnings. More would not be sent
/// anyway.
const MAX_COMPARED_FILES: usize = 100;

/// A source's type and optional name. It is only formatted on an overlap, because this runs for
/// every new Pod.
type Origin<'a> = (&'static str, Option<&'a str>);

struct VolumeFile<'a> {
    path: &'a str,
    /// The file's source in a projected volume, or `None` in other volumes.
    origin: Option<Origin<'a>>,
}

impl<'a> VolumeFile<'a> {
    fn new(item: &'a Value, origin: Option<Origin<'a>>) -> Self {
        VolumeFile { path: item["path"].as_str().unwrap_or_default().trim_end_matches('/'), origin }
    }

    fn describe(&self) -> String {
        let path = abbreviate(self.path);
        self.origin.map_or_else(
            || format!("{path:?}"),
            |origin| format!("{path:?} ({})", format_origin(origin)),
        )
    }
}

fn format_origin((kind, name): Origin) -> String {
    name.map_or_else(|| kind.to_owned(), |name| format!("{kind} {:?}", abbreviate(name)))
}

fn collect_files<'a>(source: &'a Value, origin: Option<Origin<'a>>) -> Vec<VolumeFile<'a>> {
    source["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| VolumeFile::new(item, origin))
        .collect()
}

fn named_origin<'a>(kind: &'static str, source: &'a Value, field: &str) -> Origin<'a> {
    (kind, Some(source[field].as_str().unwrap_or_default()))
}

fn collect_projected_files(source: &Value) -> Vec<VolumeFile<'_>> {
    let config = &source["configMap"];
    let secret = &source["secret"];
    let token = &source["serviceAccountToken"];
    let mut files = collect_files(config, Some(named_origin("ConfigMap", config, "name")));
    files.extend(collect_files(secret, Some(named_origin("Secret", secret, "name"))));
    files.extend(collect_files(&source["downwardAPI"], Some(("DownwardAPI", None))));
    files.extend(
        token["path"]
            .is_string()
            .then(|| VolumeFile::new(token, Some(("ServiceAccountToken", None)))),
    );
    files
}

/// Describes each pair of files whose paths are equal or nested.
fn find_overlaps(files: &[VolumeFile]) -> Vec<String> {
    let is_within = |inner: &str, outer: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mut warnings = vec![];
    for (index, file) in
        files.iter().enumerate().take(MAX_COMPARED_FILES).filter(|(_, file)| !file.path.is_empty())
    {
        let overlaps = |other: &&VolumeFile| {
            !other.path.is_empty()
                && (is_within(other.path, file.path) || is_within(file.path, other.path))
        };
        for other in files[..index].iter().filter(overlaps) {
            warnings.push(format!("{} with {}", file.describe(), other.describe()));
        }
    }
    warnings
}

/// Returns the warnings for all of a Pod's volumes.
pub fn check_volumes(spec: &Value) -> Vec<String> {
    let mut warnings = vec![];
    for volume in spec["volumes"].as_array().into_iter().flatten() {
        if warnings.len() >= MAX_COMPARED_FILES {
            break;
        }
        let name = abbreviate(volume["name"].as_str().unwrap_or_default());
        let config = &volume["configMap"];
        let secret = &volume["secret"];
        let sources = volume["projected"]["sources"].as_array();
        if sources
            .into_iter()
            .flatten()
            .any(|source| source.as_object().is_some_and(|kinds| kinds.is_empty()))
        {
            warnings.push(format!("volume {name:?} (Projected) has no sources provided"));
        }
        for (origin, files) in [
            (named_origin("ConfigMap", config, "name"), collect_files(config, None)),
            (named_origin("Secret", secret, "secretName"), collect_files(secret, None)),
            (("DownwardAPI", None), collect_files(&volume["downwardAPI"], None)),
            (
                ("Projected", None),
                sources.into_iter().flatten().flat_map(collect_projected_files).collect(),
            ),
        ] {
            let to_warning = |pair| {
                format!("volume {name:?} ({}): overlapping paths: {pair}", format_origin(origin))
            };
            warnings.extend(find_overlaps(&files).into_iter().map(to_warning));
        }
    }
    warnings
}
