//! Collects documents from each kind of source, continuing after errors to report all of them.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use super::{
    download, kustomize,
    parse::{parse, parse_template},
    values,
};
use crate::{
    document::Document,
    limits::MAX_MANIFEST_BYTES,
    variables::{has_template_logic, syntax::has_helm_action},
};

/// File extensions that are read from a directory.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

const UNRENDERED: &str =
    "is an unrendered Helm template; run its chart with `helm template CHART | piecework run -`";
const RENDER_FIRST: &str = "render it first, because `run --var` fills only plain variables";

/// Accumulates what the sources contain.
#[derive(Debug, Default)]
pub struct ManifestReader {
    pub recursive: bool,
    pub allows_variables: bool,
    pub documents: Vec<Document>,
    /// What was skipped, and why.
    pub notes: Vec<String>,
    pub errors: Vec<String>,
    /// Whether `errors` has one for an unrendered chart, which stands for all its files.
    pub has_unrendered_chart: bool,
}

impl ManifestReader {
    /// Reads a file, directory or URL, or standard input for `-`.
    pub fn read_source(&mut self, source: &str) {
        let path = Path::new(source);
        if source == "-" {
            self.add("standard input", read_limited(io::stdin().lock()));
        } else if source.starts_with("http://") || source.starts_with("https://") {
            match source.parse() {
                Ok(url) => {
                    let name = download::redact(&url);
                    self.add(
                        &name,
                        download::download(url).and_then(|body| read_limited(&body[..])),
                    );
                }
                // Credentials cannot be located in a URL that does not parse, so omit all of it.
                Err(error) => {
                    self.errors.push(format!("a manifest source is not a valid URL: {error}"))
                }
            }
        } else if let Some((scheme, _)) = source.split_once("://") {
            self.errors.push(format!(
                "cannot read a manifest from a {scheme}:// URL; use a path or https://"
            ));
        } else if path.is_dir() {
            self.read_directory(path);
        } else if path.is_file() && kustomize::FILE_NAMES.iter().any(|name| path.ends_with(name)) {
            self.read_directory(&path.with_file_name("."));
        } else if path.is_file() && source.ends_with(".tgz") {
            self.reject_chart(source);
        } else {
            self.add(source, read_file(path));
        }
    }

    fn read_directory(&mut self, directory: &Path) {
        let name = directory.display().to_string();
        if kustomize::FILE_NAMES.iter().any(|file| directory.join(file).is_file()) {
            let text = kustomize::build(directory).and_then(|bytes| read_limited(&bytes[..]));
            return self.add(&format!("{name} (kustomize output)"), text);
        }
        if directory.join("Chart.yaml").is_file() {
            return self.reject_chart(&name);
        }
        match list_directory(directory) {
            Ok(paths) => paths.iter().for_each(|path| self.read_entry(path)),
            Err(error) => self.errors.push(format!("failed to read directory {name}: {error}")),
        }
    }

    fn read_entry(&mut self, path: &Path) {
        let name = path.display().to_string();
        let is_hidden = path.file_name().is_some_and(|n| n.as_encoded_bytes().starts_with(b"."));
        if is_data_file(path) {
            match read_file(path) {
                Ok(text) if !resembles_manifest(&text) => {
                    self.notes.push(format!("{name}: skipped: not a Kubernetes manifest"));
                }
                text => self.add_documents(&name, text, true),
            }
        } else if path.is_dir() && !is_hidden {
            if !self.recursive {
                if list_directory(path).is_ok_and(|paths| paths.iter().any(|p| is_data_file(p))) {
                    self.notes.push(format!("{name}: skipped: a subdirectory; `run -R` reads it"));
                }
            } else if path.is_symlink() {
                self.notes.push(format!("{name}: skipped: a symbolic link to a directory"));
            } else {
                self.read_directory(path);
            }
        }
    }

    fn reject_chart(&mut self, name: &str) {
        self.errors.push(format!(
            "{name} is a Helm chart; render it with `helm template {name} | piecework run -`"
        ));
    }

    fn add(&mut self, name: &str, text: Result<String, String>) {
        self.add_documents(name, text, false);
    }

    fn add_documents(&mut self, name: &str, text: Result<String, String>, is_in_directory: bool) {
        let text = match text {
            Ok(text) => text,
            Err(e) => return self.errors.push(format!("failed to read manifest {name}: {e}")),
        };
        let mut parsed =
            if self.allows_variables { parse_template(name, &text) } else { parse(name, &text) };
        for error in parsed.errors.extract_if(.., |e| is_in_directory && e.is_tool_configuration) {
            self.notes.push(format!("{}: skipped: not a Kubernetes object", error.location));
        }
        // The ConfigMaps of a rendered chart can hold templates too.
        if (text.contains("{{") || text.contains("{% ")) && !text.contains("# Source: ") {
            let has_logic =
                self.allows_variables && parsed.documents.iter().any(has_template_logic);
            if has_helm_action(&text) && (has_logic || !parsed.errors.is_empty()) {
                if !std::mem::replace(&mut self.has_unrendered_chart, true) {
                    self.errors.push(format!("{name} {UNRENDERED}"));
                }
                return;
            } else if has_logic {
                return self.errors.push(format!("{name} is a template; {RENDER_FIRST}"));
            } else if let Some(error) = parsed.errors.last_mut() {
                error.message += &format!("\n  if this is a template, {RENDER_FIRST}");
            }
        }
        self.documents.append(&mut parsed.documents);
        self.errors.extend(parsed.errors.iter().map(ToString::to_string));
    }
}

/// Tells a manifest, even a malformed one, from files such as chart values or CI configuration.
fn resembles_manifest(text: &str) -> bool {
    let keys = ["apiVersion", "kind"];
    match values::parse(text, 0, &mut 0) {
        Ok(value) => keys.iter().any(|key| value.get(*key).is_some()),
        Err(_) => keys.iter().any(|key| text.contains(key)),
    }
}

pub(super) fn is_data_file(path: &Path) -> bool {
    path.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known))
        && path.is_file()
}

pub(super) fn list_directory(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

pub(super) fn read_file(path: &Path) -> Result<String, String> {
    read_limited(File::open(path).map_err(|error| error.to_string())?)
}

fn read_limited(source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    let mut decoded = piecework_text::decode(source).take(MAX_MANIFEST_BYTES + 1);
    decoded.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > MAX_MANIFEST_BYTES {
        return Err(format!("it exceeds the limit of {MAX_MANIFEST_BYTES} bytes"));
    }
    // kubectl also replaces what is not UTF-8, so a comment in Latin-1 does no harm.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)], recursive: bool) -> ManifestReader {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let mut reader = ManifestReader { recursive, ..Default::default() };
        reader.read_source(directory.path().to_str().unwrap());
        reader
    }

    #[test]
    fn reads_the_manifests_of_a_directory_in_order() {
        let [a, b, c] =
            ["a", "b", "c"].map(|n| format!("apiVersion: v1\nkind: X\nmetadata: {{name: {n}}}\n"));
        let files = [
            ("b.yaml", &*b),
            ("a.yml", &a),
            ("a.txt", &a),
            (".git/a.yaml", &a),
            ("sub/c.yaml", &c),
            ("values.yaml", "controller: {kind: Job}"),
        ];
        for (recursive, names, notes) in [(false, "ab", 2), (true, "abc", 1)] {
            let reader = read(&files, recursive);
            assert_eq!(String::from_iter(reader.documents.iter().map(Document::name)), names);
            assert_eq!((reader.notes.len(), reader.errors.len()), (notes, 0), "{reader:?}");
        }
    }

    #[test]
    fn skips_the_configuration_of_a_tool_in_a_directory() {
        let reader = read(&[("a.yaml", "apiVersion: example.com/v1\nkind: Cluster\n")], false);
        assert_eq!((reader.notes.len(), reader.errors.len()), (1, 0), "{reader:?}");
    }

    #[test]
    fn an_invalid_url_is_not_printed() {
        let mut reader = ManifestReader::default();
        reader.read_source("https://user:hunter2@bad host/job.yaml?token=hunter2");
        assert!(!reader.errors[0].contains("hunter2"), "{reader:?}");
    }

    #[test]
    fn a_bucket_url_is_not_a_path() {
        let mut reader = ManifestReader::default();
        reader.read_source("s3://lab/job.yaml");
        assert!(reader.errors[0].contains("s3:// URL"), "{reader:?}");
    }

    #[test]
    fn reports_the_errors_of_all_files() {
        let files = [
            ("a.yaml", "kind: Job\n---\nkind: a: b\n"),
            ("b.yaml", "apiVersion: v1\nkind: X\nmetadata:\n  name: {{ .Release.Name }}\n"),
            ("c/Chart.yaml", "name: c"),
        ];
        let mut reader = read(&files, true);
        reader.read_source("none.yaml");
        let expected =
            ["a.yaml:1: ", "a.yaml:3: ", "helm template", "Helm chart", "none.yaml: No such file"];
        assert_eq!(reader.errors.len(), expected.len(), "{reader:?}");
        for (error, expected) in reader.errors.iter().zip(expected) {
            assert!(error.contains(expected), "{error}");
        }
    }
}
