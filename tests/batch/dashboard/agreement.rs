//! After random runs, edits, reruns, resumes and cancellations of one sweep, every command and every
//! view of the dashboard gives the same Job, item states, logs and verdict.
//!
//! `SWEEP_SEED` selects another sequence.

use std::{fs, io, path::PathBuf, process::Output};

use piecework_batch_api::items::ItemIndexes;
use piecework_fixture::{Server, eventually, text};
use piecework_harness::host_test;
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::gateway::{Session, build_command};

const JOB: &str = "namespaces/default/jobs/s";
const VALUES: [&str; 5] = ["a", "b", "c", "d", "e"];
const STEPS: usize = 6;
/// Files in `$FAULTS` decide what an item does. The script does not name them, so they are not
/// among its inputs.
const SCRIPT: &str = r#"
echo "$1 in $(ls "$FAULTS" | grep step-)"
if [ -e "$FAULTS/edit-$1" ]; then { cat "$0"; echo true; } > "new.$$"; mv "new.$$" "$0"; fi
if [ -e "$FAULTS/hang-$1" ]; then touch "$FAULTS/hanging"; exec sleep 600; fi
if [ -e "$FAULTS/fail-$1" ]; then exit 3; fi
"#;

/// A server with one sweep, and its dashboard.
struct Scene {
    ui: Session,
    server: Server,
    directory: TempDir,
    random: StdRng,
    /// The values of the sweep's items, by index.
    list: Vec<&'static str>,
}

impl Scene {
    fn new(seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start_in(&directory.path().join("data"), &["--allow-host-processes"]);
        fs::create_dir(directory.path().join("work")).unwrap();
        fs::write(directory.path().join("work/item.sh"), SCRIPT).unwrap();
        let ui = Session::open(&server.data);
        Self { ui, server, directory, random: StdRng::seed_from_u64(seed), list: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, line: &str) -> Output {
        let mut words = line.split_whitespace();
        let mut command = build_command(words.next().unwrap(), &self.server.data);
        command.args(words).current_dir(self.path("work")).env("FAULTS", self.path("faults"));
        command.output().unwrap()
    }

    #[track_caller]
    fn read_json(&self, line: &str) -> (Value, Output) {
        let output = self.run(&format!("{line} -o json"));
        let json = serde_json::from_slice(&output.stdout);
        (json.unwrap_or_else(|_| panic!("{line}: {}", text(&output))), output)
    }

    #[track_caller]
    fn view(&self, path: &str) -> Value {
        let reply = self.ui.get(path);
        assert_eq!(reply.status, 200, "{path}: {}", reply.body);
        reply.body
    }

    /// Chooses the items that fail or edit the script, and returns the one that hangs, if any.
    fn prepare_faults(&mut self, step: usize) -> Option<&'static str> {
        let _ = fs::remove_dir_all(self.path("faults"));
        fs::create_dir(self.path("faults")).unwrap();
        let hanging = VALUES.choose(&mut self.random).copied();
        let hanging = hanging.filter(|_| self.random.random_bool(0.5));
        let failing = VALUES.iter().filter(|_| self.random.random_bool(0.2));
        let mut files = Vec::from_iter(failing.map(|value| format!("fail-{value}")));
        files.push(format!("step-{step}"));
        // An edit in the middle of a run gives it results of two versions.
        files.extend(
            self.list.first().filter(|_| step % 3 == 1).map(|value| format!("edit-{value}")),
        );
        files.extend(hanging.map(|value| format!("hang-{value}")));
        files.iter().for_each(|name| fs::write(self.path("faults").join(name), "").unwrap());
        hanging
    }

    /// Starts a resume with another list, or a rerun.
    fn start_run(&mut self) {
        let random = &mut self.random;
        let stale = *["", "--stale keep", "--stale rerun"].choose(random).unwrap();
        let mut list = self.list.clone();
        let line = match if list.is_empty() { 0 } else { random.random_range(0..6) } {
            0..3 => {
                list = VALUES.into();
                list.shuffle(random);
                list.truncate(random.random_range(3..=VALUES.len()));
                let options = "--name s --resume --host --cpus 0 -j 2";
                format!("submit {options} {stale} --each v={} -- sh item.sh {{v}}", list.join(","))
            }
            3 => format!("rerun s --detach --failed {stale}"),
            4 => format!("rerun s --detach --index {} {stale}", random.random_range(0..list.len())),
            _ => "rerun s --detach".to_owned(),
        };
        let output = self.run(&line);
        eprintln!("{line}\n{}", text(&output));
        if output.status.success() {
            self.list = list;
        } else {
            assert!(stale.is_empty() && text(&output).contains("may be stale"));
        }
    }

    /// Cancels the item that hangs or the whole Job, unless the run ends without that item.
    fn cancel(&mut self, value: &str) {
        let hangs = eventually(|| {
            let hangs = self.path("faults/hanging").exists();
            let has_ended = self.view(JOB)["job"]["finishedAt"].is_string();
            (hangs || has_ended).then_some(hangs).ok_or("the run is in progress")
        });
        let Some(index) = self.list.iter().position(|one| *one == value).filter(|_| hangs) else {
            return;
        };
        let line = match self.random.random_range(0..3) {
            0 => format!("cancel s --index {index}"),
            1 => "cancel s".to_owned(),
            _ => {
                // A page that was opened before any rerun knows only the original.
                let job = &self.view(JOB)["job"];
                let original = job["originalUid"].as_str().unwrap();
                eprintln!("Cancel in the dashboard");
                self.ui.post(&format!("jobs/{original}/cancel"), json!({}), 200);
                return;
            }
        };
        eprintln!("{line}");
        let output = self.run(&line);
        assert!(output.status.success(), "{}", text(&output));
    }

    fn edit_script(&self) {
        eprintln!("Edit the script");
        let script = fs::read_to_string(self.path("work/item.sh")).unwrap();
        fs::write(self.path("work/item.sh"), script + "true\n").unwrap();
    }

    /// Waits for the end of the sweep, and compares what everything says about it.
    fn check(&self) {
        let (job, waited) = self.read_json("wait s");
        let (rows, results) = self.read_json("results s");
        let rows = rows.as_array().unwrap();
        let page = self.view(JOB);
        self.check_job(&job, &page, rows);
        self.check_items(&page["indexes"], rows);
        self.check_logs(rows);

        let verdict = self.view(&format!("{JOB}/verdict"));
        assert_eq!(self.read_json("why s").0["verdict"], verdict);
        assert_eq!(job["verdict"], verdict);
        let is_stale = verdict["stale"] != "";
        let is_good = job["state"] == "Complete" && !is_stale;
        assert_eq!(results.status.success(), is_good, "{}{verdict}", text(&results));
        assert_eq!(waited.status.code(), results.status.code(), "{}", text(&waited));
        for output in [&waited, &results].map(text) {
            assert_eq!(output.contains("may be stale"), is_stale, "{output}{verdict}");
        }
        eprintln!("{} {:?} {verdict}", job["state"], collect(rows, "state"));
    }

    fn check_job(&self, job: &Value, page: &Value, rows: &[Value]) {
        let expected = ["uid", "name", "state", "items", "succeeded"].map(|key| &job[key]);
        for command in ["why s", "history s"] {
            let (found, _) = self.read_json(command);
            let found = ["uid", "name", "state", "items", "succeeded"].map(|key| &found[key]);
            assert_eq!(found, expected, "{command}");
        }
        let keys = ["originalUid", "name", "state", "completions", "succeeded"];
        assert_eq!(keys.map(|key| &page["job"][key]), expected);
        // The list follows a watch, so it can be a moment behind.
        eventually(|| match &self.view("jobs")["jobs"].as_array().unwrap()[..] {
            [row] if keys.map(|key| &row[key]) == expected => Ok(()),
            listed => Err(format!("the list has {listed:?} instead of {job}")),
        });
        assert_eq!(collect(rows, "v"), self.list);
        assert_eq!(job["succeeded"], rows.iter().filter(|row| row["state"] == "Succeeded").count());
    }

    fn check_items(&self, grid: &Value, rows: &[Value]) {
        let find_state = |index: u32| {
            let has_item =
                |set: &Value| ItemIndexes::parse(set.as_str().unwrap()).unwrap().contains(index);
            let listed = grid["states"].as_object().unwrap().iter().find(|(_, set)| has_item(set));
            listed.map_or(grid["others"].as_str().unwrap(), |(state, _)| state)
        };
        let states = collect(rows, "state");
        assert_eq!(Vec::from_iter((0..rows.len() as u32).map(find_state)), states, "{grid}");
        let table = self.view(&format!("{JOB}/items"));
        let items = table["items"].as_array().unwrap();
        assert_eq!(collect(items, "state"), states, "{table}");
        assert_eq!(Vec::from_iter(items.iter().map(|item| &item["values"][0])), self.list);
    }

    fn check_logs(&self, rows: &[Value]) {
        let mut all = Vec::new();
        for (index, value) in self.list.iter().enumerate() {
            let list = self.view(&format!("{JOB}/attempts?index={index}"));
            let mut log = String::new();
            for attempt in list["attempts"].as_array().unwrap().iter().rev() {
                assert_eq!(attempt["index"], index, "{list}");
                let [id, run] = ["id", "runUid"].map(|key| attempt[key].as_str().unwrap());
                let (_, body) = self.ui.open_stream(&format!("{JOB}/log?attempt={id}&run={run}"));
                log += &io::read_to_string(body).unwrap();
                all.push(attempt.clone());
            }
            let printed = self.run(&format!("logs job/s --index {index}"));
            assert_eq!(log, String::from_utf8_lossy(&printed.stdout), "item {index}: {list}");
            let has_run = rows[index]["state"] == "Succeeded" || rows[index]["state"] == "Failed";
            assert!(log.starts_with(value) || (log.is_empty() && !has_run), "item {index}: {log}");
        }
        let list = self.view(&format!("{JOB}/attempts"));
        let listed = list["attempts"].as_array().unwrap();
        assert!(listed.len() == all.len() && all.iter().all(|one| listed.contains(one)), "{list}");
    }
}

fn collect<'a>(rows: &'a [Value], key: &str) -> Vec<&'a str> {
    rows.iter().map(|row| row[key].as_str().unwrap()).collect()
}

fn check_sequence(seed: u64) {
    let seed = std::env::var("SWEEP_SEED").map_or(seed, |text| text.parse().unwrap());
    let mut scene = Scene::new(seed);
    for step in 0..STEPS {
        let hanging = scene.prepare_faults(step);
        scene.start_run();
        if let Some(value) = hanging {
            scene.cancel(value);
        }
        scene.check();
        if scene.random.random_bool(0.4) {
            scene.edit_script();
        }
    }
}

#[host_test(Root)]
fn commands_and_views_agree_on_a_sweep() {
    check_sequence(1);
}
