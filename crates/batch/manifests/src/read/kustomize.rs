//! Builds kustomize directories with an installed `kustomize` or `kubectl`.

use std::{io::ErrorKind, path::Path};

use piecework_runtime::host_command::HostCommand;

/// The files that mark a kustomize directory.
pub const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

/// Returns the manifest that `directory` describes.
///
/// # Errors
///
/// Returns the cause if neither program is installed or the build fails.
pub fn build(directory: &Path) -> Result<Vec<u8>, String> {
    // A relative path could also be read as an option or a repository.
    let directory = std::path::absolute(directory).map_err(|error| error.to_string())?;
    for (program, verb) in [("kustomize", "build"), ("kubectl", "kustomize")] {
        return match HostCommand::new(program, &[Path::new(verb), &directory]).wait_for_output() {
            // An unreadable directory in PATH turns "not found" into "permission denied".
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                continue;
            }
            Err(error) => Err(format!("failed to run {program}: {error}")),
            Ok(output) if output.status.success() => Ok(output.stdout),
            Ok(output) => Err(format!(
                "`{program} {verb}` failed: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )),
        };
    }
    Err("neither kustomize nor kubectl is in PATH; install one, or name the manifest files".into())
}
