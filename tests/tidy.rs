//! Checks the project conventions (ARCHITECTURE.md) that the compiler cannot, by scanning the
//! source text.
#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The directories in `crates/`, lowest first.
const LAYERS: [&str; 4] = ["support", "control-plane", "node", "batch"];
/// The batch product has a part in the API server and in the agent, which need these crates.
const UPWARD_DEPENDENCIES: [(&str, &str); 4] = [
    ("apiserver", "explain"),
    ("apiserver", "history"),
    ("agent", "runner"),
    ("agent", "snapshot"),
];

/// The workspace crates that each crate may depend on.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("json", &[]),
    ("accounts", &[]),
    ("cdi", &[]),
    ("codec", &["json"]),
    ("fairness", &[]),
    ("fs", &[]),
    ("logs", &[]),
    ("telemetry", &[]),
    ("text", &[]),
    ("tls", &[]),
    ("proxy", &["telemetry", "tls"]),
    ("streaming", &[]),
    ("api", &["codec", "json"]),
    ("batch-api", &["api", "codec", "json"]),
    ("serving", &["api", "json"]),
    ("reconcile", &["api", "batch-api", "codec", "json"]),
    ("scheduler", &["api", "batch-api", "codec"]),
    ("explain", &["api", "batch-api", "codec", "reconcile", "scheduler"]),
    ("store", &["telemetry"]),
    ("content", &["fs", "proxy", "telemetry", "tls"]),
    ("history", &["api", "batch-api", "codec", "content", "fs", "logs", "telemetry", "tls"]),
    (
        "apiserver",
        &[
            "accounts",
            "api",
            "batch-api",
            "codec",
            "content",
            "explain",
            "fairness",
            "fs",
            "history",
            "json",
            "logs",
            "serving",
            "store",
            "streaming",
            "telemetry",
            "tls",
        ],
    ),
    ("client", &["api", "codec", "fairness", "json", "telemetry"]),
    (
        "controllers",
        &[
            "api",
            "batch-api",
            "client",
            "codec",
            "fairness",
            "fs",
            "json",
            "reconcile",
            "scheduler",
            "telemetry",
            "tls",
        ],
    ),
    ("images", &["content", "fs", "proxy", "runtime", "telemetry", "text", "tls"]),
    ("snapshot", &["content", "fs", "text"]),
    ("runtime", &["fs", "logs", "streaming"]),
    ("runner", &["content", "fs", "logs", "runtime", "snapshot"]),
    (
        "agent",
        &[
            "accounts",
            "api",
            "batch-api",
            "cdi",
            "client",
            "codec",
            "content",
            "fairness",
            "fs",
            "images",
            "json",
            "logs",
            "runner",
            "runtime",
            "snapshot",
            "streaming",
            "tls",
        ],
    ),
    ("join", &["api", "client", "fs", "proxy", "telemetry", "tls"]),
    (
        "jobs",
        &[
            "api",
            "batch-api",
            "client",
            "codec",
            "content",
            "explain",
            "fs",
            "history",
            "images",
            "json",
            "logs",
            "reconcile",
            "snapshot",
            "text",
        ],
    ),
    (
        "manifests",
        &[
            "api",
            "batch-api",
            "client",
            "codec",
            "explain",
            "images",
            "jobs",
            "json",
            "proxy",
            "reconcile",
            "runtime",
            "telemetry",
            "text",
            "tls",
        ],
    ),
    (
        "dashboard",
        &[
            "api",
            "batch-api",
            "client",
            "codec",
            "content",
            "explain",
            "jobs",
            "logs",
            "manifests",
            "reconcile",
            "scheduler",
            "snapshot",
        ],
    ),
    (
        "cli",
        &[
            "api",
            "batch-api",
            "client",
            "explain",
            "images",
            "jobs",
            "json",
            "logs",
            "manifests",
            "streaming",
            "text",
        ],
    ),
];
/// Crates that must not depend on anything that performs I/O.
const PURE_CRATES: &[&str] =
    &["api", "batch-api", "cdi", "codec", "explain", "json", "reconcile", "scheduler", "serving"];
const IO_CRATES: &[&str] = &[
    "tokio", "hyper", "axum", "kube", "nix", "rusqlite", "rand", "uuid", "tracing", "reqwest",
    "tempfile", "libc",
];

/// Pure modules inside crates that otherwise perform I/O.
const PURE_DIRECTORIES: &[&str] =
    &["crates/node/agent/src/pod", "crates/node/agent/src/pressure", "src/doctor/checks"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the relative path and text of each Rust file.
fn read_sources() -> Vec<(PathBuf, String)> {
    read_files(&["rs"])
}

/// Works without a git repository.
fn read_files(extensions: &[&str]) -> Vec<(PathBuf, String)> {
    let is_generated =
        |name: &str| name.starts_with('.') || ["target", "node_modules"].contains(&name);
    let files: Vec<_> = walkdir::WalkDir::new(root())
        .min_depth(1)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(|entry| !is_generated(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.unwrap().into_path())
        .filter(|path| extensions.iter().any(|name| path.extension() == Some(name.as_ref())))
        .map(|path| {
            (path.strip_prefix(root()).unwrap().to_owned(), fs::read_to_string(&path).unwrap())
        })
        .collect();
    assert!(files.len() > 50, "only {} files were found", files.len());
    files
}

fn assert_no_violations(rule: &str, violations: Vec<String>) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}

#[test]
fn messages_have_the_common_labels() {
    let mut violations = Vec::new();
    for (path, text) in read_sources() {
        let is_command = ["src", "crates/batch/cli", "crates/batch/jobs", "crates/batch/manifests"]
            .iter()
            .any(|directory| path.starts_with(directory));
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for label in ["\"Warning: ", "\"warning: ", "\"Error: ", "(\"error: {"] {
            if is_command && !is_test(&path) && product.contains(label) {
                violations.push(format!("{}: {label}", path.display()));
            }
        }
    }
    assert_no_violations("use `Reporter::warn`, `format_warning` or `format_error`", violations);
}

#[test]
fn selects_are_biased() {
    let mut violations = Vec::new();
    for (path, text) in read_sources() {
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            let code = line.split(['"', '/']).next().unwrap_or_default();
            if !code.contains("select! {") && !code.contains("select!{") {
                continue;
            }
            let rest_of_line = code.split("select!").nth(1).unwrap_or_default();
            let next = lines.get(number + 1).map_or("", |line| line.trim());
            if !rest_of_line.contains("biased;") && !next.starts_with("biased;") {
                violations.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    assert_no_violations(
        "every select! must be biased to keep the simulation deterministic",
        violations,
    );
}

fn is_test(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str().to_string_lossy().contains("tests"))
}

/// Lists the lines of end-to-end tests that `is_violation` accepts, given the three before them.
fn find_test_lines(is_violation: impl Fn(&[&str], &str) -> bool) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in read_files(&["rs", "bash"]) {
        let is_exempt = ["tests/tidy.rs", "tests/prelude.bash"].map(Path::new).contains(&&*path);
        if !path.starts_with("tests") || is_exempt {
            continue;
        }
        let lines = Vec::from_iter(text.lines());
        for (number, line) in lines.iter().enumerate() {
            if is_violation(&lines[number.saturating_sub(3)..number], line) {
                violations.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    violations
}

#[test]
fn test_scripts_check_exit_codes() {
    let violations = find_test_lines(|_, line| {
        let condition = line.split_once("[ ").unwrap_or_default().1;
        condition.split("$(").skip(1).any(|rest| {
            let command = rest.split(')').next().unwrap_or_default();
            ["piecework ", "kubectl ", "$RUN ", "$run "].iter().any(|name| command.contains(name))
        })
    });
    assert_no_violations("`[ $(COMMAND) ... ]` ignores a failure; pipe it to `equals`", violations);
}

#[test]
fn tests_do_not_sleep() {
    // Unit tests may sleep on a paused clock, which takes no real time.
    let sleeps_inline = |text: &str| {
        let tests = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or_default().1;
        let awaits_sleep =
            tests.lines().any(|line| line.contains("sleep(") && line.contains(".await"));
        tests.contains("thread::sleep")
            || (awaits_sleep && !tests.contains("start_paused") && !tests.contains("time::pause()"))
    };
    let violations = read_sources()
        .iter()
        .filter(|(path, _)| path != Path::new("tests/tidy.rs"))
        .filter(|(path, text)| {
            if is_test(path) {
                text.contains("thread::sleep") || text.contains("time::sleep(")
            } else {
                sleeps_inline(text)
            }
        })
        .map(|(path, _)| path.display().to_string())
        .collect();
    assert_no_violations("tests wait for events, not for time", violations);
}

/// A long `sleep` only keeps a container running. A short one probably orders two events.
#[test]
fn test_scripts_do_not_order_events_by_time() {
    let violations = find_test_lines(|before, line| {
        let is_short = line.split("sleep ").skip(1).any(|rest| {
            let duration = rest.split([' ', ';', '"', '\'', ')', ']']).next().unwrap_or_default();
            duration.parse::<f64>().is_ok_and(|seconds| seconds < 10.0)
        });
        let mut words = before.iter().chain([&line]).flat_map(|line| line.split_whitespace());
        is_short && !words.any(|word| word == "do" || word.starts_with("pause"))
    });
    assert_no_violations("wait for a condition, or explain the pause in a comment", violations);
}

/// Returns a crate's dependencies, excluding dev-dependencies.
fn read_dependencies(directory: &Path) -> BTreeSet<String> {
    let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap();
    let mut section = String::new();
    let mut names = BTreeSet::new();
    for line in manifest.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else if section == "dependencies"
            && let Some((name, _)) = line.split_once(['.', '=', ' '])
        {
            names.insert(name.trim().to_owned());
        }
    }
    names
}

#[test]
fn pure_modules_do_no_io() {
    let effects: Vec<String> = IO_CRATES
        .iter()
        .chain(&["std::fs", "std::process"])
        .map(|name| format!("{name}::"))
        .collect();
    let pure_sources = read_sources()
        .into_iter()
        .filter(|(path, _)| PURE_DIRECTORIES.iter().any(|directory| path.starts_with(directory)));
    let mut file_count = 0;
    let mut violations = Vec::new();
    for (path, text) in pure_sources {
        file_count += 1;
        let found = effects.iter().filter(|effect| text.contains(*effect));
        violations.extend(found.map(|effect| format!("{}: {effect}", path.display())));
    }
    assert!(file_count >= PURE_DIRECTORIES.len(), "PURE_DIRECTORIES is out of date");
    assert_no_violations("pure modules must not perform I/O", violations);
}

/// Returns the layer of each crate.
fn list_crates() -> BTreeMap<String, &'static str> {
    let entries = fs::read_dir(root().join("crates")).unwrap().flatten();
    assert_eq!(entries.filter(|entry| entry.path().is_dir()).count(), LAYERS.len());
    let mut crates = BTreeMap::new();
    for layer in LAYERS {
        for entry in fs::read_dir(root().join("crates").join(layer)).unwrap() {
            crates.insert(entry.unwrap().file_name().into_string().unwrap(), layer);
        }
    }
    crates
}

#[test]
fn crates_do_not_depend_on_higher_layers() {
    let crates = list_crates();
    let find_height = |name: &str| LAYERS.iter().position(|layer| *layer == crates[name]);
    let mut upward = Vec::new();
    for (name, dependencies) in ALLOWED_DEPENDENCIES {
        let higher = dependencies.iter().filter(|other| find_height(other) > find_height(name));
        upward.extend(higher.map(|other| (*name, *other)));
    }
    assert_eq!(upward, UPWARD_DEPENDENCIES);
}

#[test]
fn crates_depend_in_one_direction() {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut violations = Vec::new();
    for (name, layer) in list_crates() {
        let directory = root().join("crates").join(layer).join(&name);
        let Some(allowed) = allowed.get(name.as_str()) else {
            violations.push(format!("{name} has no entry in ALLOWED_DEPENDENCIES"));
            continue;
        };
        for dependency in read_dependencies(&directory) {
            if let Some(internal) = dependency.strip_prefix("piecework-")
                && !allowed.contains(&internal)
            {
                violations.push(format!("{name} -> {internal}"));
            }
            if PURE_CRATES.contains(&name.as_str()) && IO_CRATES.contains(&dependency.as_str()) {
                violations.push(format!("{name} is pure, but depends on {dependency}"));
            }
        }
    }
    assert_no_violations(
        "crates depend only downwards, and pure crates on nothing that can do I/O",
        violations,
    );
}

/// In a build of the whole workspace, the features of other crates hide this mistake.
#[test]
fn crates_that_use_kube_select_an_api_version() {
    let mut violations = Vec::new();
    for (name, layer) in list_crates() {
        let dependencies = read_dependencies(&root().join("crates").join(layer).join(&name));
        let uses_kube = dependencies.contains("kube") || dependencies.contains("kube-core");
        if uses_kube && !dependencies.contains("k8s-openapi") {
            violations.push(name);
        }
    }
    assert_no_violations("add k8s-openapi, or `cargo test -p` cannot build the crate", violations);
}

#[test]
fn docs_reference_existing_files() {
    let mut violations = Vec::new();
    let mut references = 0;
    for (page, text) in read_files(&["md"]) {
        // The examples name files of their own.
        if page.starts_with("examples") {
            continue;
        }
        let page = page.display();
        for word in text.split('`').skip(1).step_by(2) {
            let path = word.trim_end_matches('/');
            if [
                "crates/",
                "src/",
                "docs/",
                "scripts/",
                "examples/",
                "tests/",
                "testing/",
                "xtask/",
                "deploy/",
            ]
            .iter()
            .any(|start| word.starts_with(start))
                && !path.contains(['*', '{', ' ', '<'])
            {
                references += 1;
                if !root().join(path).exists() {
                    violations.push(format!("{page} names {word}"));
                }
            }
        }
    }
    assert!(references > 10, "only {references} file references were found");
    assert_no_violations("files referenced in the docs must exist", violations);
}

/// Comments cite sections of docs/spec in the form `spec/jobs.md 4.10`.
#[test]
fn cited_sections_exist() {
    let mut violations = BTreeSet::new();
    let mut cited = 0;
    for page in ["jobs", "api"] {
        let text = fs::read_to_string(root().join(format!("docs/spec/{page}.md"))).unwrap();
        let headings = text
            .lines()
            .filter(|line| line.starts_with('#'))
            .filter_map(|line| line.split(' ').nth(1));
        let sections: BTreeSet<&str> =
            headings.map(|number| number.trim_end_matches('.')).collect();
        for (path, code) in read_sources() {
            for rest in code.split(&format!("spec/{page}.md ")).skip(1) {
                let number: String =
                    rest.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
                let number = number.trim_end_matches('.');
                cited += usize::from(!number.is_empty());
                if !number.is_empty() && !sections.contains(number) {
                    violations.insert(format!("{}: spec/{page}.md {number}", path.display()));
                }
            }
        }
    }
    assert!(cited > 200, "only {cited} citations were found");
    assert_no_violations("a section that a comment cites exists", violations.into_iter().collect());
}

#[test]
fn the_dashboard_shows_metrics_that_exist() {
    let dashboard: serde_json::Value = serde_json::from_str(
        &fs::read_to_string(root().join("deploy/grafana/piecework.json")).unwrap(),
    )
    .unwrap();
    let code: String = read_sources()
        .into_iter()
        .filter(|(path, _)| path.starts_with("crates"))
        .map(|(_, text)| text)
        .collect();
    let is_metric = |word: &str| {
        [
            "job_controller_",
            "cronjob_controller_",
            "ttl_after_finished_",
            "apiserver_",
            "scheduler_",
            "kube_node_",
            "node_",
            "process_",
            "piecework_",
        ]
        .iter()
        .any(|start| word.starts_with(start))
    };
    let mut metrics = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap();
            let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            metrics.extend(
                words
                    .filter(|word| is_metric(word))
                    .map(|word| word.trim_end_matches("_bucket").to_owned()),
            );
        }
    }
    assert!(metrics.len() > 10, "only {} metrics are shown", metrics.len());
    // Counters are registered without their `_total` suffix.
    let violations = metrics
        .into_iter()
        .filter(|name| !code.contains(&format!("\"{}\"", name.trim_end_matches("_total"))))
        .collect();
    assert_no_violations("the dashboard shows metrics that exist", violations);
}

/// By default systemd stops restarting a service after five failures in ten seconds, even with
/// `Restart=always`.
#[test]
fn systemd_units_have_no_start_limit() {
    let mut violations = Vec::new();
    let mut file_count = 0;
    for entry in fs::read_dir(root().join("deploy/systemd")).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let unit = text.split("[Service]").next().unwrap();
        file_count += 1;
        if !unit.lines().any(|line| line == "StartLimitIntervalSec=0") {
            violations.push(path.display().to_string());
        }
    }
    assert!(file_count >= 3, "only {file_count} units were found");
    assert_no_violations("units must set StartLimitIntervalSec=0", violations);
}

/// Without the built-in harness, rustc discards `#[test]` functions and does not warn.
#[test]
fn no_test_is_dropped_by_a_custom_harness() {
    let is_test_attribute = |line: &str| {
        ["#[test]", "#[tokio::test"]
            .iter()
            .any(|attribute| line.trim_start().starts_with(attribute))
    };
    let mut violations = Vec::new();
    for (path, text) in read_sources() {
        let Some((package, rest)) = path.to_str().unwrap().split_once("tests/") else { continue };
        let Ok(manifest) = fs::read_to_string(root().join(package).join("Cargo.toml")) else {
            continue;
        };
        let target = rest.split(['/', '.']).next().unwrap();
        let main = fs::read_to_string(root().join(package).join("tests/main.rs")).ok();
        let is_module = main.as_ref().is_some_and(|main| main.contains(&format!("mod {target};")));
        let name = format!("name = \"{target}\"\n");
        // Cargo does not discover the other files of a package that has tests/main.rs.
        if main.is_some() && !is_module && target != "main" && !manifest.contains(&name) {
            violations.push(format!("{} is not a module of tests/main.rs", path.display()));
        }
        let has_custom_harness = is_module || manifest.contains(&format!("{name}harness = false"));
        let dropped = if has_custom_harness {
            text.lines().any(is_test_attribute)
        } else {
            text.contains("\n#[host_test") || text.contains("\n#[smoke_test")
        };
        if dropped {
            violations.push(path.display().to_string());
        }
    }
    assert_no_violations(
        "targets with `harness = false` use #[host_test], and all others #[test]",
        violations,
    );
}
