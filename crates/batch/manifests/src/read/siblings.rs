//! Searches the files beside a manifest. They are only ever suggested, and never applied.

use std::{cell::OnceCell, collections::BTreeSet, os::unix::fs::MetadataExt, path::Path};

use super::{
    parse::parse_template,
    reader::{is_data_file, list_directory, read_file},
};
use crate::{
    document::Document,
    limits::{MAX_SIBLING_BYTES, MAX_SIBLING_FILES},
};

/// A file that is not part of the run.
pub struct Sibling {
    pub path: String,
    text: String,
    documents: OnceCell<Vec<Document>>,
}

impl Sibling {
    /// Reads the other data files in the directories of `documents`, smallest first.
    pub fn read_all(documents: &[Document]) -> Vec<Self> {
        let files = BTreeSet::from_iter(
            documents.iter().filter_map(|each| Some(each.origin.locate("")?.file)),
        );
        let files = Vec::from_iter(files.iter().map(Path::new).filter(|file| file.is_file()));
        let mut seen =
            BTreeSet::from_iter(files.iter().filter_map(|file| file.canonicalize().ok()));
        let directories = BTreeSet::from_iter(files.iter().filter_map(|file| file.parent()));
        // In a shared directory, another user could add a definition or a link to one.
        let read_owner = |path: &Path| Some(path.symlink_metadata().ok()?.uid());
        let owners = BTreeSet::from_iter(files.iter().filter_map(|file| read_owner(file)));
        let paths = (directories.iter())
            .flat_map(|parent| list_directory(&Path::new(".").join(parent)).unwrap_or_default())
            .filter(|path| {
                is_data_file(path) && path.canonicalize().is_ok_and(|path| seen.insert(path))
            })
            .filter(|path| read_owner(path).is_some_and(|owner| owners.contains(&owner)))
            .filter(|path| path.metadata().is_ok_and(|file| file.len() <= MAX_SIBLING_BYTES));
        let mut siblings = Vec::from_iter(paths.take(MAX_SIBLING_FILES).filter_map(|path| {
            let text = read_file(&path).ok()?;
            let short = path.to_str()?.trim_start_matches("./");
            let path = if short.starts_with('-') { format!("./{short}") } else { short.to_owned() };
            Some(Self { path, text, documents: OnceCell::new() })
        }));
        siblings.sort_by_key(|sibling| sibling.text.len());
        siblings
    }

    /// Returns whether the text contains `name`, which is much faster than parsing it.
    pub fn mentions(&self, name: &str) -> bool {
        self.text.contains(name)
    }

    /// Returns the objects, or none if the file has errors.
    pub fn documents(&self) -> &[Document] {
        self.documents.get_or_init(|| {
            let parsed = parse_template(&self.path, &self.text);
            if parsed.errors.is_empty() { parsed.documents } else { Vec::new() }
        })
    }
}
