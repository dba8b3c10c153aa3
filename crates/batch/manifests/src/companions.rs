//! Remembers where the objects beside a run's Jobs came from, so that a rerun can read them again.

use std::fs;

use piecework_batch_api::items::INPUTS_LABEL;
use serde_json::Value;

/// Returns whether a rerun needs `object` from a manifest. The history has Jobs and their inputs.
pub(crate) fn is_companion(object: &Value) -> bool {
    object["apiVersion"] != "batch/v1" && object["metadata"]["labels"][INPUTS_LABEL].is_null()
}

/// The objects beside the Jobs, as they were read from files.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompanionFiles {
    paths: Vec<String>,
    objects: Vec<Value>,
}

impl CompanionFiles {
    /// Keeps nothing if one of the `sources` is not a file or directory, such as a pipe or a URL.
    pub fn new<'a>(sources: &[String], objects: impl Iterator<Item = &'a Value>) -> Self {
        let resolve = |source: &String| {
            let path = fs::canonicalize(source).ok().filter(|path| path.is_file() || path.is_dir());
            path.filter(|_| source != "-")?.into_os_string().into_string().ok()
        };
        let Some(paths) = sources.iter().map(resolve).collect() else { return Self::default() };
        Self { paths, objects: objects.filter(|object| is_companion(object)).cloned().collect() }
    }

    /// Returns the paths that reproduce the companions among a run's final `objects`, or `None` if
    /// there are no companions. The list is empty if an option has changed, added or removed one.
    pub fn find_paths<'a>(&self, objects: impl Iterator<Item = &'a Value>) -> Option<Vec<String>> {
        let companions = Vec::from_iter(objects.filter(|object| is_companion(object)));
        let is_unchanged = companions.iter().copied().eq(&self.objects);
        let paths = if is_unchanged { self.paths.clone() } else { Vec::new() };
        (!companions.is_empty()).then_some(paths)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unchanged_files_are_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().display().to_string();
        let job = |limit: u32| json!({"apiVersion": "batch/v1", "spec": {"backoffLimit": limit}});
        let secret = |key: &str| json!({"apiVersion": "v1", "stringData": {"key": key}});
        let read = [job(6), secret("$KEY")];
        let files = CompanionFiles::new(&[format!("{path}/.")], read.iter());
        assert_eq!(files.find_paths([job(0), secret("$KEY")].iter()), Some(vec![path.clone()]));
        assert_eq!(files.find_paths([job(6), secret("filled")].iter()), Some(vec![]));
        assert_eq!(files.find_paths([job(6)].iter()), None);
        for source in ["-", "/dev/null", "https://example.com/job.yaml"] {
            let files = CompanionFiles::new(&[path.clone(), source.into()], read.iter());
            assert_eq!(files.find_paths(read.iter()), Some(vec![]), "{source}");
        }
    }
}
