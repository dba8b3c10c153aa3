//! Enforces the import direction between the top-level modules of this crate.
//!
//! Test code is exempt, because it drives single layers through a complete server.

use std::{collections::BTreeSet, fs, path::Path};

/// Each layer with the layers that it may import. These must come later in the list.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "server",
        &[
            "transport",
            "handlers",
            "registry",
            "admission",
            "content",
            "outbound",
            "history",
            "flow_control",
            "authz",
            "authn",
            "storage",
        ],
    ),
    ("transport", &["handlers", "flow_control", "authz", "authn", "codec"]),
    (
        "handlers",
        &[
            "registry",
            "admission",
            "content",
            "outbound",
            "history",
            "watch",
            "flow_control",
            "authz",
            "authn",
            "codec",
            "storage",
        ],
    ),
    ("registry", &["history", "admission", "authz", "storage"]),
    ("admission", &["outbound", "content", "authz", "authn", "storage"]),
    ("outbound", &["flow_control", "storage"]),
    ("content", &["history", "storage"]),
    ("history", &["storage"]),
    ("watch", &["flow_control", "codec", "storage"]),
    ("flow_control", &["codec", "storage"]),
    ("authz", &["authn", "storage"]),
    ("authn", &["storage"]),
    ("codec", &["storage"]),
    ("storage", &[]),
];

/// Modules that every layer may import. Each may import only those that follow it.
const LEAVES: &[&str] = &[
    "metrics",
    "pki",
    "request",
    "clock",
    "cluster_info",
    "error",
    "identity",
    "keepalive",
    "offload",
    "random",
    "strategy",
];

/// Returns `None` for a module that is in neither list.
fn allowed_imports(module: &str) -> Option<Vec<&'static str>> {
    match LAYERS.iter().find(|(name, _)| *name == module) {
        Some((_, layers)) => Some([*layers, LEAVES].concat()),
        None => Some(LEAVES[LEAVES.iter().position(|name| *name == module)? + 1..].to_vec()),
    }
}

/// Returns the first segment of each path that starts at the crate root, in a formatted file
/// whose module is `depth` levels below the root.
fn find_imports(source: &str, depth: usize) -> BTreeSet<String> {
    let lines = source.lines().take_while(|line| *line != "mod tests {").map(str::trim);
    let code = lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join(" ");
    let code = code.replace(&"super::".repeat(depth), "crate::");
    let mut imports = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        collect_first_segments(path, &mut imports);
    }
    imports.remove("");
    imports
}

/// Adds the first segment of a path, or of each path in a group. `batch` does not count as one.
fn collect_first_segments(path: &str, segments: &mut BTreeSet<String>) {
    let path = path.trim_start().trim_start_matches("batch::");
    let name = path.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '*')).next();
    segments.extend(name.map(|name| find_layer(name).to_owned()));
    let mut nesting = 0;
    for (index, character) in path.char_indices() {
        nesting += i32::from(character == '{') - i32::from(character == '}');
        if nesting == 0 {
            break;
        }
        if nesting == 1 && matches!(character, '{' | ',') {
            collect_first_segments(&path[index + 1..], segments);
        }
    }
}

fn find_layer(module: &str) -> &str {
    if module == "queue_index" { "storage" } else { module }
}

fn collect_violations(directory: &Path, parents: &[&str], violations: &mut Vec<String>) {
    for entry in fs::read_dir(directory).expect("source directory is readable") {
        let path = entry.expect("directory entry is readable").path();
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("file name is UTF-8");
        let modules = match name {
            "lib" | "tests" => continue,
            "batch" | "mod" => parents.to_vec(),
            _ => [parents, &[name]].concat(),
        };
        if path.is_dir() {
            collect_violations(&path, &modules, violations);
        } else if path.extension().is_some_and(|extension| extension == "rs")
            && let Some(module) = modules.first().map(|name| find_layer(name))
        {
            let allowed = allowed_imports(module)
                .unwrap_or_else(|| panic!("add `{module}` to LAYERS or LEAVES"));
            let source = fs::read_to_string(&path).expect("source file is readable");
            for import in find_imports(&source, modules.len()) {
                if import != module && !allowed.contains(&import.as_str()) {
                    violations
                        .push(format!("{}: `{module}` must not import `{import}`", path.display()));
                }
            }
        }
    }
}

#[test]
fn modules_import_only_lower_layers() {
    let mut violations = Vec::new();
    collect_violations(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &[], &mut violations);
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn allowed_imports_have_no_cycles() {
    for (index, (layer, imports)) in LAYERS.iter().enumerate() {
        for import in *imports {
            assert!(
                LAYERS[index + 1..].iter().any(|(name, _)| name == import),
                "`{import}` must be listed after `{layer}`"
            );
        }
    }
}

#[test]
fn finds_grouped_inline_and_relative_imports() {
    let source = [
        "// crate::comment",
        "use crate::{",
        "    a::{nested, other},",
        "    batch::{b, queue_index::read},",
        "};",
        "use super::sibling;",
        "fn f() { crate::c::g(x, super::super::d::Y) }",
        "mod tests {",
        "    use crate::server;",
    ];
    assert_eq!(
        Vec::from_iter(find_imports(&source.join("\n"), 2)),
        ["a", "b", "c", "d", "storage"]
    );
}
