//! Errors of directory traversals.

use std::io;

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
    use super::*;

    #[test]
    fn names_the_path_and_the_cause() {
        let root = tempfile::tempdir().unwrap();
        let missing = root.path().join("missing");
        let entry = walkdir::WalkDir::new(&missing).into_iter().next().unwrap();
        let error = convert_walk_error(entry.unwrap_err());
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().starts_with(&format!("{}: No such file", missing.display())));
    }
}
