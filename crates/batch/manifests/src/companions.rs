//! Remembers where the objects of a run came from, so that a rerun can read them again.

use std::fs;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::items::INPUTS_LABEL;
use piecework_jobs::{object::fields::is_job, verdict::ManifestSource};
use serde_json::Value;

/// Returns whether a rerun needs `object` from a manifest. The history has Jobs and their inputs.
pub(crate) fn is_companion(object: &Value) -> bool {
    object["apiVersion"] != "batch/v1" && object["metadata"]["labels"][INPUTS_LABEL].is_null()
}

/// The objects of a run, as they were read from files.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompanionFiles {
    paths: Vec<String>,
    objects: Vec<Value>,
}

impl CompanionFiles {
    /// Keeps no paths if one of the `sources` is not a file or directory, such as a pipe or a URL.
    pub fn new<'a>(sources: &[String], objects: impl Iterator<Item = &'a Value>) -> Self {
        let resolve = |source: &String| {
            let path = fs::canonicalize(source).ok().filter(|path| path.is_file() || path.is_dir());
            path.filter(|_| source != "-")?.into_os_string().into_string().ok()
        };
        let paths = sources.iter().map(resolve).collect::<Option<_>>().unwrap_or_default();
        Self { paths, objects: objects.cloned().collect() }
    }

    /// Returns the Job that has or generates this name.
    pub fn find_job(&self, name: &str, namespace: &str) -> Option<&Value> {
        self.objects.iter().filter(|object| is_job(object)).find(|job| {
            let read = |field: &str| job["metadata"][field].as_str();
            let generates = || read("generateName").is_some_and(|start| name.starts_with(start));
            read("name").map_or_else(generates, |own| own == name)
                && read("namespace").is_none_or(|own| own == namespace)
        })
    }

    /// Like [`Self::find_job`]. A Job that was made from a CronJob, or whose name has a variable, can
    /// come from any Job or CronJob.
    pub fn find_definition(&self, name: &str, namespace: &str) -> Value {
        let all = || self.objects.iter().filter(|object| !is_companion(object)).cloned().collect();
        self.find_job(name, namespace).cloned().unwrap_or_else(all)
    }

    /// Makes `job`, which is the final `object`, record its definition, and its files if `is_local`.
    pub fn record(&self, job: &mut Job, object: &Value, namespace: &str, is_local: bool) {
        let name = job.metadata.name.as_ref().or(job.metadata.generate_name.as_ref());
        let definition = self.find_definition(name.map_or("", String::as_str), namespace);
        let paths = if is_local { self.paths.clone() } else { Vec::new() };
        ManifestSource { paths, is_verbatim: definition == *object, digest: 0 }
            .record(job, &definition);
    }

    /// Returns the paths that reproduce the companions among a run's final `objects`, or `None` if
    /// there are no companions. The list is empty if an option has changed, added or removed one.
    pub fn find_paths<'a>(&self, objects: impl Iterator<Item = &'a Value>) -> Option<Vec<String>> {
        let companions = Vec::from_iter(objects.filter(|object| is_companion(object)));
        let is_unchanged =
            companions.iter().copied().eq(self.objects.iter().filter(|it| is_companion(it)));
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
