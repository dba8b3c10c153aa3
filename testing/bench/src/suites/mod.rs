//! What the measurements share: Jobs and how long they take, and a report beside the figures of before.
//!
//! In: a server of `tests/fixture`, values of each round. Out: times; a table on stdout, `target/bench/NAME.json`. Never: a verdict.
#![allow(dead_code)] // Each measurement uses a part.

use std::{
    fs,
    process::{Command, Stdio},
    time::Instant,
};

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::batch::v1::Job;
use kube::{
    Api,
    api::{DeleteParams, PostParams, PropagationPolicy, WatchEvent, WatchParams},
};
use serde_json::{Value, json};

use crate::fixture::Server;

pub async fn connect(server: &Server) -> Api<Job> {
    let kubeconfig = kube::config::Kubeconfig::read_from(server.kubeconfig()).unwrap();
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.unwrap();
    Api::default_namespaced(kube::Client::try_from(config).unwrap())
}

/// A Job of busybox containers.
pub fn manifest(name: &str, completions: usize, parallelism: usize, program: &str) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"completions": completions, "parallelism": parallelism, "template": {"spec": {
            "restartPolicy": "Never", "containers": [{"name": "main", "image": "busybox", "command": [program]}]}}}
    })
}

/// Seconds from the creation of a Job until its Complete condition was seen. Then `look` is awaited, and everything of the Job removed.
pub async fn job(jobs: &Api<Job>, manifest: Value, look: impl Future<Output = ()>) -> f64 {
    let job: Job = serde_json::from_value(manifest).unwrap();
    let name = job.metadata.name.as_deref().unwrap();
    let start = Instant::now();
    let created = jobs.create(&PostParams::default(), &job).await.unwrap();
    let parameters = WatchParams::default().fields(&format!("metadata.name={name}"));
    let mut events = jobs.watch(&parameters, &created.metadata.resource_version.unwrap()).await.unwrap().boxed();
    let mut seconds = None;
    while seconds.is_none() {
        let Some(WatchEvent::Modified(job)) = events.try_next().await.unwrap() else { panic!("the watch of {name} ended") };
        let conditions = job.status.and_then(|status| status.conditions).unwrap_or_default();
        assert!(!conditions.iter().any(|condition| condition.type_ == "Failed"), "{name} failed");
        seconds = conditions.iter().any(|condition| condition.type_ == "Complete").then(|| start.elapsed().as_secs_f64());
    }
    look.await;
    let parameters = DeleteParams { propagation_policy: Some(PropagationPolicy::Foreground), ..Default::default() };
    jobs.delete(name, &parameters).await.unwrap();
    while !matches!(events.try_next().await.unwrap(), Some(WatchEvent::Deleted(_))) {}
    seconds.unwrap()
}

/// A number from the environment.
pub fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// What `piecework bench` measures with these arguments: a server and its clients in a process of their own.
pub fn piecework_bench(arguments: &[&str]) -> Vec<Row> {
    let figures = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(crate::fixture::PIECEWORK);
    command.arg("bench").args(arguments).arg("--json").arg(figures.path()).stdout(Stdio::null());
    // Under load it warns of much, as of Events that it drops.
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", crate::fixture::text(&output));
    rows_of(&fs::read(figures).unwrap())
}

/// Of a report in JSON.
fn rows_of(text: &[u8]) -> Vec<Row> {
    let document: Value = serde_json::from_slice(text).unwrap();
    let row = |row: &Value| {
        let values = row["values"].as_array().unwrap().iter().filter_map(Value::as_f64).collect();
        Row::new(row["name"].as_str().unwrap(), row["unit"].as_str().unwrap(), values)
    };
    document["rows"].as_array().unwrap().iter().map(row).collect()
}

/// One thing that was measured, once in each round.
pub struct Row {
    pub name: String,
    pub unit: String,
    pub values: Vec<f64>,
}

impl Row {
    pub fn new(name: impl Into<String>, unit: &str, values: Vec<f64>) -> Self {
        Row { name: name.into(), unit: unit.into(), values }
    }

    /// As one more round of the row with its name.
    pub fn add_to(self, rows: &mut Vec<Row>) {
        match rows.iter_mut().find(|row| row.name == self.name) {
            Some(row) => row.values.extend(self.values),
            None => rows.push(self),
        }
    }

    /// Round by round, how often this one's value holds the other's.
    pub fn times(&self, other: &Row) -> Self {
        let values = self.values.iter().zip(&other.values).map(|(ours, theirs)| ours / theirs).collect();
        Row { name: format!("  {} / {}", self.name, other.name), unit: "x".into(), values }
    }

    /// The same where the two were not measured in turn.
    pub fn times_median(&self, other: &Row) -> Self {
        self.times(&Row::new(&other.name, &other.unit, vec![median(&other.values); self.values.len()]))
    }

    /// For `load` before each round.
    pub fn of_load() -> Self {
        Row::new("load when a round began", "", Vec::new())
    }
}

fn sorted(values: &[f64]) -> Vec<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted
}

fn median(values: &[f64]) -> f64 {
    sorted(values).get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

pub fn load() -> f64 {
    fs::read_to_string("/proc/loadavg").unwrap().split(' ').next().unwrap().parse().unwrap()
}

/// That a process has used since it began.
pub fn processor_seconds(process: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    // `utime` and `stime`, in ticks: 10 ms on every Linux that Debian ships.
    stat.rsplit(") ").next().unwrap().split(' ').skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}

/// A process's memory: `VmRSS`, or `VmHWM` for its peak.
pub fn mebibytes(process: u32, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let kibibytes = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap();
    kibibytes.trim().trim_end_matches(" kB").parse::<f64>().unwrap() / 1024.0
}

/// Prints the rows beside the medians in `benches/figures/NAME.json`, and writes them to `target/bench/NAME.json`: to keep them, copy that
/// file there.
pub fn report(name: &str, what: &str, rows: &[Row]) {
    let file = |directory: &str| crate::fixture::repository().join(directory).join(format!("{name}.json"));
    let before = fs::read(file("benches/figures")).map(|text| rows_of(&text)).unwrap_or_default();
    let kept = |row: &Row| before.iter().find(|kept| kept.name == row.name).map(|kept| median(&kept.values));
    let width = rows.iter().map(|row| row.name.len() + row.unit.len() + 2).max().unwrap_or(0);
    println!("\n{what}");
    println!("{:<width$} {:>10} {:>10} {:>10} {:>4} {:>10} {:>6}", "", "median", "least", "most", "n", "before", "ratio");
    for row in rows {
        let (middle, all) = (median(&row.values), sorted(&row.values));
        let (least, most) = (all.first().unwrap_or(&f64::NAN), all.last().unwrap_or(&f64::NAN));
        let label = format!("{}, {}", row.name, row.unit);
        let (then, change) = kept(row).map_or(("-".into(), "-".into()), |then| (format!("{then:.2}"), format!("{:.2}", middle / then)));
        println!("{label:<width$} {middle:>10.2} {least:>10.2} {most:>10.2} {:>4} {then:>10} {change:>6}", all.len());
    }
    let rows: Vec<Value> = rows.iter().map(|row| json!({"name": row.name, "unit": row.unit, "values": row.values})).collect();
    let cores = std::thread::available_parallelism().unwrap().get();
    let document = json!({"what": what, "cores": cores, "load at the end": load(), "rows": rows});
    let path = file("target/bench");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, serde_json::to_string_pretty(&document).unwrap() + "\n").unwrap();
    println!("written: {}", path.display());
}
