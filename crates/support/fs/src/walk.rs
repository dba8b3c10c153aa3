//! Directory traversals and their errors.

use std::{io, path::Path};

use walkdir::WalkDir;

const MAX_OPEN_DIRECTORIES: usize = 10;

/// Starts a traversal of `root` that needs only a few descriptors, however deep the tree is.
///
/// By default, walkdir 3 keeps a descriptor open for each level, so it cannot read what lies deeper
/// than the limit on open files.
#[expect(clippy::disallowed_methods, reason = "this is the replacement")]
pub fn walk_tree(root: impl AsRef<Path>) -> WalkDir {
    WalkDir::new(root.as_ref()).max_open(MAX_OPEN_DIRECTORIES)
}

/// Returns an error whose message has both the path and the cause. The conversion of walkdir 3
/// leaves the cause out.
pub fn convert_walk_error(error: walkdir::Error) -> io::Error {
    match (error.path(), error.io_error()) {
        (Some(path), Some(cause)) => {
            io::Error::new(cause.kind(), format!("{}: {cause}", path.display()))
        }
        (None, Some(cause)) => io::Error::new(cause.kind(), cause.to_string()),
        (_, None) => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn deep_tree_needs_few_descriptors() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let deepest = root.join(["d"; 100].join("/"));
        fs::create_dir_all(&deepest).unwrap();

        let mut entries = walk_tree(&root).into_iter();
        assert!(entries.any(|entry| entry.unwrap().path() == deepest));
        let open_directories = (fs::read_dir("/proc/self/fd").unwrap().flatten())
            .filter(|link| link.path().read_link().is_ok_and(|target| target.starts_with(&root)))
            .count();
        assert!((1..=MAX_OPEN_DIRECTORIES).contains(&open_directories), "{open_directories}");
    }

    #[test]
    fn names_the_path_and_the_cause() {
        let root = tempfile::tempdir().unwrap();
        let missing = root.path().join("missing");
        let entry = walk_tree(&missing).into_iter().next().unwrap();
        let error = convert_walk_error(entry.unwrap_err());
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().starts_with(&format!("{}: No such file", missing.display())));
    }
}
