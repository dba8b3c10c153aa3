//! The house rules that a compiler does not check (ARCHITECTURE.md): read from the source as text.
#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Which of our crates a crate may depend on. The direction of the house: nothing points upwards.
const DIRECTION: &[(&str, &[&str])] = &[
    ("json", &[]),
    ("codec", &["json"]),
    ("fairness", &[]),
    ("fs", &[]),
    ("telemetry", &[]),
    ("streaming", &[]),
    ("api", &["json"]),
    ("reconcile", &["api", "codec", "json"]),
    ("scheduler", &["api", "codec"]),
    ("store", &["telemetry"]),
    ("apiserver", &["api", "fairness", "fs", "json", "store", "streaming", "telemetry"]),
    ("client", &["codec", "fairness", "json"]),
    ("controllers", &["api", "client", "codec", "fairness", "fs", "json", "reconcile", "scheduler", "telemetry"]),
    ("images", &["fs", "telemetry"]),
    ("runtime", &["fs", "streaming"]),
    ("node", &["api", "client", "codec", "fairness", "fs", "images", "json", "runtime", "streaming"]),
    ("join", &["api", "client", "fs", "telemetry"]),
    ("cli", &["api", "client", "images", "json", "telemetry"]),
];
/// Crates whose dependencies may not be able to do I/O.
const PURE: &[&str] = &["api", "codec", "json", "reconcile", "scheduler"];
const EFFECTS: &[&str] = &["tokio", "hyper", "axum", "kube", "nix", "rusqlite", "rand", "uuid", "tracing", "reqwest", "tempfile", "libc"];

/// Decisions that live in a crate that does more.
const PURE_DIRECTORIES: &[&str] = &["crates/node/src/pod", "crates/node/src/pressure"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Rust files that git tracks or would track, relative to the root.
fn sources() -> Vec<(PathBuf, String)> {
    let output = std::process::Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard", "*.rs"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success());
    let names = String::from_utf8(output.stdout).unwrap();
    let files: Vec<_> = names
        .lines()
        .map(PathBuf::from)
        .filter(|path| root().join(path).exists())
        .map(|path| (path.clone(), fs::read_to_string(root().join(&path)).unwrap()))
        .collect();
    assert!(files.len() > 50, "only {} files were found", files.len());
    files
}

fn check(rule: &str, broken: Vec<String>) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

#[test]
fn selects_are_biased() {
    let mut broken = Vec::new();
    for (path, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            let code = line.split(['"', '/']).next().unwrap_or_default();
            if !code.contains("select! {") && !code.contains("select!{") {
                continue;
            }
            let here = code.split("select!").nth(1).unwrap_or_default();
            let next = lines.get(number + 1).map_or("", |line| line.trim());
            if !here.contains("biased;") && !next.starts_with("biased;") {
                broken.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    check("every select! is biased, so that a simulation replays", broken);
}

#[test]
fn tests_do_not_sleep() {
    let is_test = |path: &Path| path.components().any(|part| part.as_os_str().to_string_lossy().contains("tests"));
    // Beside the code, tests may let paused time pass, which takes none.
    let sleeps_inline = |text: &str| {
        let tests = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or_default().1;
        let awaits_sleep = tests.lines().any(|line| line.contains("sleep(") && line.contains(".await"));
        tests.contains("thread::sleep") || (awaits_sleep && !tests.contains("start_paused") && !tests.contains("time::pause()"))
    };
    let broken = sources()
        .iter()
        .filter(|(path, _)| path != Path::new("tests/tidy.rs"))
        .filter(
            |(path, text)| {
                if is_test(path) { text.contains("thread::sleep") || text.contains("time::sleep(") } else { sleeps_inline(text) }
            },
        )
        .map(|(path, _)| path.display().to_string())
        .collect();
    check("tests wait for events, not for time", broken);
}

/// Dependencies of a crate's Cargo.toml, without those for tests.
fn dependencies(directory: &Path) -> BTreeSet<String> {
    let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap();
    let mut section = String::new();
    let mut found = BTreeSet::new();
    for line in manifest.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else if section == "dependencies"
            && let Some((name, _)) = line.split_once(['.', '=', ' '])
        {
            found.insert(name.trim().to_owned());
        }
    }
    found
}

#[test]
fn decisions_have_no_effects() {
    let effects: Vec<String> = EFFECTS.iter().chain(&["std::fs", "std::process"]).map(|name| format!("{name}::")).collect();
    let decisions = sources().into_iter().filter(|(path, _)| PURE_DIRECTORIES.iter().any(|directory| path.starts_with(directory)));
    let mut seen = 0;
    let mut broken = Vec::new();
    for (path, text) in decisions {
        seen += 1;
        let found = effects.iter().filter(|effect| text.contains(*effect));
        broken.extend(found.map(|effect| format!("{}: {effect}", path.display())));
    }
    assert!(seen >= PURE_DIRECTORIES.len(), "the directories have other names now");
    check("what decides does no I/O", broken);
}

#[test]
fn crates_depend_in_one_direction() {
    let allowed: BTreeMap<&str, &[&str]> = DIRECTION.iter().copied().collect();
    let mut broken = Vec::new();
    for entry in fs::read_dir(root().join("crates")).unwrap() {
        let directory = entry.unwrap().path();
        let name = directory.file_name().unwrap().to_str().unwrap().to_owned();
        let Some(allowed) = allowed.get(name.as_str()) else {
            broken.push(format!("{name} has no row in DIRECTION"));
            continue;
        };
        for dependency in dependencies(&directory) {
            if let Some(ours) = dependency.strip_prefix("piecework-")
                && !allowed.contains(&ours)
            {
                broken.push(format!("{name} -> {ours}"));
            }
            if PURE.contains(&name.as_str()) && EFFECTS.contains(&dependency.as_str()) {
                broken.push(format!("{name} is pure, but depends on {dependency}"));
            }
        }
    }
    check("crates depend only downwards, and pure crates on nothing that can do I/O", broken);
}

#[test]
fn pages_name_files_that_exist() {
    let mut broken = Vec::new();
    let mut named = 0;
    for page in ["README.md", "ARCHITECTURE.md", "docs/compat.md", "docs/limits.md", "docs/operations.md", "docs/extending.md"] {
        let text = fs::read_to_string(root().join(page)).unwrap();
        for word in text.split('`').skip(1).step_by(2) {
            let path = word.trim_end_matches('/');
            if ["crates/", "src/", "docs/", "scripts/", "examples/", "tests/", "benches/", "xtask/", "deploy/"]
                .iter()
                .any(|start| word.starts_with(start))
                && !path.contains(['*', '{', ' ', '<'])
            {
                named += 1;
                if !root().join(path).exists() {
                    broken.push(format!("{page} names {word}"));
                }
            }
        }
    }
    assert!(named > 10, "the pages name only {named} files: is this test looking at them?");
    check("pages name files that exist", broken);
}

#[test]
fn the_compatibility_page_is_the_table_of_refusals() {
    use piecework_api::supported::{HONOURED_JOB, HONOURED_POD, JOB, POD};
    let page = fs::read_to_string(root().join("docs/compat.md")).unwrap();
    let (jobs, pods) = page.split_once("## Fields of a Pod").unwrap();
    let mut broken = Vec::new();
    for (text, refused, honoured) in [(jobs, JOB, HONOURED_JOB), (pods, POD, HONOURED_POD)] {
        for row in refused {
            if !text
                .lines()
                .any(|line| line.starts_with(&format!("| `{}` |", row.pattern)) && line.ends_with(&format!("piecework {} |", row.say)))
            {
                broken.push(format!("no row for {}", row.pattern));
            }
        }
        broken.extend(
            honoured
                .iter()
                .filter(|field| !text.contains(&format!("`{field}`")))
                .map(|field| format!("{field} is honoured, but not named")),
        );
        let rows = text.lines().filter(|line| line.contains("| piecework ")).count();
        if rows != refused.len() {
            broken.push(format!("{rows} rows for {} refusals", refused.len()));
        }
    }
    check("docs/compat.md says what crates/api/src/supported refuses", broken);
}

/// Comments say `spec/jobs.md 4.10` for a section of a page in docs/spec.
#[test]
fn cited_sections_exist() {
    let mut broken = BTreeSet::new();
    let mut cited = 0;
    for page in ["jobs", "api"] {
        let text = fs::read_to_string(root().join(format!("docs/spec/{page}.md"))).unwrap();
        let headings = text.lines().filter(|line| line.starts_with('#')).filter_map(|line| line.split(' ').nth(1));
        let sections: BTreeSet<&str> = headings.map(|number| number.trim_end_matches('.')).collect();
        for (path, code) in sources() {
            for rest in code.split(&format!("spec/{page}.md ")).skip(1) {
                let number: String = rest.chars().take_while(|c| c.is_ascii_digit() || *c == '.').collect();
                let number = number.trim_end_matches('.');
                cited += usize::from(!number.is_empty());
                if !number.is_empty() && !sections.contains(number) {
                    broken.insert(format!("{}: spec/{page}.md {number}", path.display()));
                }
            }
        }
    }
    assert!(cited > 200, "only {cited} citations were found");
    check("a section that a comment cites exists", broken.into_iter().collect());
}

#[test]
fn the_dashboard_shows_metrics_that_exist() {
    let dashboard: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(root().join("deploy/grafana/piecework.json")).unwrap()).unwrap();
    let code: String = sources().into_iter().filter(|(path, _)| path.starts_with("crates")).map(|(_, text)| text).collect();
    let is_metric = |word: &str| {
        ["job_controller_", "cronjob_controller_", "ttl_after_finished_", "apiserver_", "piecework_"]
            .iter()
            .any(|start| word.starts_with(start))
    };
    let mut shown = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap();
            let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            shown.extend(words.filter(|word| is_metric(word)).map(|word| word.trim_end_matches("_bucket").to_owned()));
        }
    }
    assert!(shown.len() > 10, "only {} metrics are shown", shown.len());
    // Counters are registered without their `_total` suffix.
    let broken = shown.into_iter().filter(|name| !code.contains(&format!("\"{}\"", name.trim_end_matches("_total")))).collect();
    check("the dashboard shows metrics that exist", broken);
}

/// systemd gives up a service that fails five times in ten seconds, also one that says `Restart=always`.
#[test]
fn services_are_never_given_up() {
    let mut broken = Vec::new();
    let mut seen = 0;
    for entry in fs::read_dir(root().join("deploy/systemd")).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let unit = text.split("[Service]").next().unwrap();
        seen += 1;
        if !unit.lines().any(|line| line == "StartLimitIntervalSec=0") {
            broken.push(path.display().to_string());
        }
    }
    assert!(seen >= 3, "only {seen} units were found");
    check("a service starts again however often it has failed", broken);
}

/// Without the built-in harness, rustc discards `#[test]` functions and does not warn.
#[test]
fn no_test_is_dropped_by_a_custom_harness() {
    let is_test_attribute = |line: &str| ["#[test]", "#[tokio::test"].iter().any(|attribute| line.trim_start().starts_with(attribute));
    let mut broken = Vec::new();
    for (path, text) in sources() {
        let Some((package, rest)) = path.to_str().unwrap().split_once("tests/") else { continue };
        let Ok(manifest) = fs::read_to_string(root().join(package).join("Cargo.toml")) else { continue };
        let target = rest.split(['/', '.']).next().unwrap();
        let has_custom_harness = manifest.contains(&format!("name = \"{target}\"\nharness = false"));
        let dropped = if has_custom_harness { text.lines().any(is_test_attribute) } else { text.contains("\n#[host_test") };
        if dropped {
            broken.push(path.display().to_string());
        }
    }
    check("targets with `harness = false` use #[host_test], and all others #[test]", broken);
}
