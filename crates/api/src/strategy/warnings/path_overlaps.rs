//! Files of one volume that hide each other: two at one path, or one where another needs a directory. And sources that give no file.
//!
//! In: a Pod's spec. Out: texts for `Warning` headers, in upstream's words. Never: an error.

use piecework_json::Value;

use crate::status::shortened;

/// Files of a volume that are compared with each other, and sentences: more would not be sent anyway.
const COMPARED_FILES: usize = 100;

/// A kind of volume or source, and its name if it has one. Texts are made of it only for what overlaps: every new Pod comes here.
type Origin<'a> = (&'static str, Option<&'a str>);

struct File<'a> {
    path: &'a str,
    /// None where that goes without saying.
    from: Option<Origin<'a>>,
}

impl<'a> File<'a> {
    fn new(item: &'a Value, from: Option<Origin<'a>>) -> Self {
        File { path: item["path"].as_str().unwrap_or_default().trim_end_matches('/'), from }
    }

    fn shown(&self) -> String {
        let path = shortened(self.path);
        self.from.map_or_else(|| format!("{path:?}"), |from| format!("{path:?} ({})", described(from)))
    }
}

fn described((kind, name): Origin) -> String {
    name.map_or_else(|| kind.to_owned(), |name| format!("{kind} {:?}", shortened(name)))
}

fn items<'a>(source: &'a Value, from: Option<Origin<'a>>) -> Vec<File<'a>> {
    source["items"].as_array().into_iter().flatten().map(|item| File::new(item, from)).collect()
}

fn named<'a>(kind: &'static str, source: &'a Value, field: &str) -> Origin<'a> {
    (kind, Some(source[field].as_str().unwrap_or_default()))
}

fn projected(source: &Value) -> Vec<File<'_>> {
    let (config, secret, token) = (&source["configMap"], &source["secret"], &source["serviceAccountToken"]);
    let mut files = items(config, Some(named("ConfigMap", config, "name")));
    files.extend(items(secret, Some(named("Secret", secret, "name"))));
    files.extend(items(&source["downwardAPI"], Some(("DownwardAPI", None))));
    files.extend(token["path"].is_string().then(|| File::new(token, Some(("ServiceAccountToken", None)))));
    files
}

/// Pairs of files of which one is at, above or below the other.
fn overlaps(files: &[File]) -> Vec<String> {
    let below = |inner: &str, outer: &str| inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let mut found = vec![];
    for (at, file) in files.iter().enumerate().take(COMPARED_FILES).filter(|(_, file)| !file.path.is_empty()) {
        let overlap = |other: &&File| !other.path.is_empty() && (below(other.path, file.path) || below(file.path, other.path));
        for other in files[..at].iter().filter(overlap) {
            found.push(format!("{} with {}", file.shown(), other.shown()));
        }
    }
    found
}

/// All volumes of the Pod.
pub fn volumes(spec: &Value) -> Vec<String> {
    let mut found = vec![];
    for volume in spec["volumes"].as_array().into_iter().flatten() {
        if found.len() >= COMPARED_FILES {
            break;
        }
        let name = shortened(volume["name"].as_str().unwrap_or_default());
        let (config, secret) = (&volume["configMap"], &volume["secret"]);
        let sources = volume["projected"]["sources"].as_array();
        if sources.into_iter().flatten().any(|source| source.as_object().is_some_and(|kinds| kinds.is_empty())) {
            found.push(format!("volume {name:?} (Projected) has no sources provided"));
        }
        for (origin, files) in [
            (named("ConfigMap", config, "name"), items(config, None)),
            (named("Secret", secret, "secretName"), items(secret, None)),
            (("DownwardAPI", None), items(&volume["downwardAPI"], None)),
            (("Projected", None), sources.into_iter().flatten().flat_map(projected).collect()),
        ] {
            let told = |pair| format!("volume {name:?} ({}): overlapping paths: {pair}", described(origin));
            found.extend(overlaps(&files).into_iter().map(told));
        }
    }
    found
}
