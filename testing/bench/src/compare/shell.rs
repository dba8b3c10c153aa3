//! Measures `piecework run --host` against GNU parallel and xargs, from start to exit.

use std::{fs, io::Read, process::Stdio};

use anyhow::{Context, ensure};
use tempfile::TempDir;
use tokio::{io::AsyncReadExt, process::Command, time::Instant};

use super::{
    Sample, Side,
    results::{Metric, count_cores},
    testbed::Testbed,
    upload::{flush_filesystem, write_files},
};

const PARALLEL: &str = "GNU parallel";
const XARGS: &str = "xargs";
/// One start is too short to time reliably, so a trial reports the mean of this many.
const STARTS: u32 = 10;

/// Measures 1,000 `echo` items. Every tool runs one at a time on each core.
pub(super) async fn measure_items(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let numbers = format_sequence(testbed.scale(1000));
    let shell = Shell::prepare(testbed, side, &numbers, &numbers).await?;
    let shell = Shell { allows_any_order: true, ..shell };
    let [parallel, xargs] = match side {
        Side::Subject => [shell.time_piecework("--each-line - -- /bin/echo").await?; 2],
        Side::Reference => [
            shell.time_tool("parallel", "/bin/echo").await?,
            shell.time_tool("xargs", &format!("-n 1 -P {} /bin/echo", count_cores())).await?,
        ],
    };
    let metric = |against| Metric { name: "1,000 tiny items", unit: "s", against };
    Ok(vec![(metric(PARALLEL), parallel), (metric(XARGS), xargs)])
}

/// Measures the items of [`measure_items`] with one option at a time or, as the reference, none.
pub(super) async fn measure_options(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let numbers = format_sequence(testbed.scale(1000));
    let shell = Shell::prepare(testbed, Side::Subject, &numbers, &numbers).await?;
    let shell = Shell { allows_any_order: true, ..shell };
    write_files(&shell.home.path().join("project"), 3)?;
    let mut sample = Sample::new();
    for (name, option) in [
        ("1,000 tiny items, --max-fails", "--max-fails 5"),
        ("1,000 tiny items, --line-buffer", "--line-buffer"),
        ("1,000 tiny items, --memory", "--memory 256Mi"),
        ("1,000 tiny items, --upload", "--upload project"),
    ] {
        let option = if side == Side::Subject { option } else { "" };
        let seconds = shell.time_piecework(&format!("{option} --each-line - -- /bin/echo")).await?;
        sample.push((Metric { name, unit: "s", against: "no option" }, seconds));
    }
    Ok(sample)
}

/// Measures 1,000 items of `sleep 1`, 200 at a time.
pub(super) async fn measure_slots(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let items = testbed.scale(1000);
    let slots = testbed.scale(200);
    let input = "1\n".repeat(items as usize);
    let shell = Shell::prepare(testbed, side, &input, "").await?;
    let [parallel, xargs] = match side {
        Side::Subject => {
            [shell.time_piecework(&format!("-j {slots} --each-line - -- sleep")).await?; 2]
        }
        Side::Reference => [
            shell.time_tool("parallel", &format!("-j {slots} sleep")).await?,
            shell.time_tool("xargs", &format!("-n 1 -P {slots} sleep")).await?,
        ],
    };
    let minimum = f64::from(items.div_ceil(slots));
    ensure!(xargs >= minimum, "{xargs:.2} s is too short to run every item, {slots} at a time");
    let metric = |against| Metric { name: "1,000 items of 1 s, 200 at a time", unit: "s", against };
    Ok(vec![(metric(PARALLEL), parallel), (metric(XARGS), xargs)])
}

/// Measures 60 items that each collect a file, with 2,000 files to upload or with three. The same
/// line then runs again.
pub(super) async fn measure_collect(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let items = testbed.scale(60);
    let numbers = format_sequence(items);
    let shell = Shell::prepare(testbed, Side::Subject, &numbers, "").await?;
    let project = shell.home.path().join("project");
    write_files(&project, if side == Side::Subject { testbed.scale(2000) } else { 3 })?;
    let arguments = "--upload project --collect *.out --each-line - -- cp 0/0 {}.out";
    let original = fs::read(project.join("0/0"))?;
    let mut sample = Sample::new();
    for name in [
        "60 items that collect a file, 100 MB upload",
        "60 items that collect a file, unchanged upload",
    ] {
        let seconds = shell.time_piecework(arguments).await?;
        for item in 1..=items {
            let path = project.join(format!("{item}.out"));
            ensure!(fs::read(&path)? == original, "the file of item {item} is wrong");
            fs::remove_file(path)?;
        }
        sample.push((Metric { name, unit: "s", against: "3 files" }, seconds));
    }
    Ok(sample)
}

/// Measures `sleep` over a list whose few slow items are next to each other.
pub(super) async fn measure_uneven(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let groups = [("0\n", 3000), ("1\n", 48), ("0\n", 1000)];
    let input = groups.map(|(line, count)| line.repeat(testbed.scale(count) as usize)).concat();
    let shell = Shell::prepare(testbed, side, &input, "").await?;
    let seconds = match side {
        Side::Subject => shell.time_piecework("-j 8 --each-line - -- sleep").await?,
        Side::Reference => shell.time_tool("xargs", "-n 1 -P 8 sleep").await?,
    };
    let minimum = f64::from(testbed.scale(48).div_ceil(8));
    ensure!(seconds >= minimum, "{seconds:.2} s is too short to run every item, 8 at a time");
    Ok(vec![(Metric { name: "4,048 uneven items", unit: "s", against: XARGS }, seconds)])
}

/// Measures eight items that print 15 MB each, and one `cat` of 400 MiB of random bytes. Both tools
/// keep each item's output together.
pub(super) async fn measure_output(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let lines = testbed.scale(2_000_000);
    let [input, output] = [format!("{lines}\n"), format_sequence(lines)].map(|text| text.repeat(8));
    let shell = Shell::prepare(testbed, side, &input, &output).await?;
    let text = match side {
        Side::Subject => shell.time_piecework("--each-line - -- seq").await?,
        Side::Reference => shell.time_tool("parallel", "seq").await?,
    };

    let mut bytes = vec![0; testbed.scale(400 << 20) as usize];
    fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    fs::write(shell.home.path().join("random"), &bytes)?;
    flush_filesystem(shell.home.path())?;
    let shell = Shell { input: "", output: &bytes, ..shell };
    let binary = match side {
        Side::Subject => shell.time_piecework("-- cat random").await?,
        Side::Reference => shell.time_tool("parallel", "cat ::: random").await?,
    };
    let metric = |name| Metric { name, unit: "s", against: PARALLEL };
    Ok(vec![(metric("119 MB of output"), text), (metric("400 MiB of random output"), binary)])
}

/// Measures a single `echo`.
pub(super) async fn measure_startup(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let shell = Shell::prepare(testbed, side, "", "hello\n").await?;
    let starts = testbed.scale(STARTS);
    let mut seconds = 0.0;
    for _ in 0..starts {
        seconds += match side {
            Side::Subject => shell.time_piecework("-- /bin/echo hello").await?,
            Side::Reference => shell.time_tool("parallel", "/bin/echo ::: hello").await?,
        };
    }
    let metric = Metric { name: "one command, start to exit", unit: "ms", against: PARALLEL };
    Ok(vec![(metric, 1000.0 * seconds / f64::from(starts))])
}

/// Measures 100,000 `echo` items, the same line with 10 more, and `results`. Each must print every
/// item.
pub(super) async fn measure_resume(testbed: &Testbed) -> anyhow::Result<Sample> {
    let count = testbed.scale(100_000);
    let lists = [count, count + 10].map(format_sequence);
    let mut shell = Shell::prepare(testbed, Side::Subject, "", "").await?;
    shell.allows_any_order = true;
    let path = shell.home.path().join("list");
    let arguments = format!("--name x --resume --each-line {} -- echo", path.display());
    let mut seconds = Vec::new();
    for list in &lists {
        fs::write(&path, list)?;
        shell.output = list.as_bytes();
        seconds.push(shell.time_piecework(&arguments).await?);
    }
    shell.allows_any_order = false;
    let results = shell.time_subcommand("results", "x").await?;
    let metric = |name, unit| Metric { name, unit, against: "" };
    Ok(vec![
        (metric("100,000 tiny items", "s"), seconds[0]),
        (metric("resume with 10 more", "% of the first"), 100.0 * seconds[1] / seconds[0]),
        (metric("results of 100,000 items", "s"), results),
    ])
}

/// Runs commands that get the same input and must print the same output.
struct Shell<'a> {
    testbed: &'a Testbed,
    /// The working directory. It holds the state of all tools, so the user's settings do not apply.
    home: TempDir,
    input: &'a str,
    output: &'a [u8],
    allows_any_order: bool,
}

impl<'a> Shell<'a> {
    /// Runs one command first, because piecework and GNU parallel create files on their first use.
    async fn prepare(
        testbed: &'a Testbed,
        side: Side,
        input: &'a str,
        output: &'a str,
    ) -> anyhow::Result<Self> {
        let home = testbed.create_dir()?;
        let shell = Shell { testbed, home, input: "", output: b"", allows_any_order: false };
        match side {
            Side::Subject => shell.time_piecework("-- true").await?,
            Side::Reference => shell.time_tool("parallel", "true ::: 1").await?,
        };
        Ok(Shell { input, output: output.as_bytes(), ..shell })
    }

    async fn time_piecework(&self, arguments: &str) -> anyhow::Result<f64> {
        self.time_subcommand("run", &format!("--host {arguments}")).await
    }

    async fn time_subcommand(&self, name: &str, arguments: &str) -> anyhow::Result<f64> {
        let mut command = self.testbed.build_command();
        command.args([name, "--data-dir"]).arg(self.home.path().join("data"));
        self.testbed.supervise(self.time(command.args(arguments.split_whitespace()))).await
    }

    async fn time_tool(&self, program: &str, arguments: &str) -> anyhow::Result<f64> {
        self.testbed.supervise(self.time(Command::new(program).args(arguments.split(' ')))).await
    }

    /// Returns the seconds until the command has exited and its output has been read from a pipe.
    async fn time(&self, command: &mut Command) -> anyhow::Result<f64> {
        let [stdin, stderr] = ["stdin", "stderr"].map(|name| self.home.path().join(name));
        fs::write(&stdin, self.input)?;
        command.env("HOME", self.home.path()).env_remove("XDG_CACHE_HOME").env_remove("PARALLEL");
        command.current_dir(self.home.path()).stdout(Stdio::piped());
        command.stdin(fs::File::open(stdin)?).stderr(fs::File::create(&stderr)?);
        // Page faults in the reader would hide some of the faster tool's lead.
        let mut output = vec![1_u8; self.output.len() + 4096];
        output.clear();

        let start = Instant::now();
        let mut child = command.spawn()?;
        child.stdout.take().context("stdout is not a pipe")?.read_to_end(&mut output).await?;
        let status = child.wait().await?;
        let seconds = start.elapsed().as_secs_f64();

        let command = command.as_std();
        ensure!(status.success(), "{command:?}: {status}: {}", fs::read_to_string(stderr)?);
        let is_correct = output == self.output
            || (self.allows_any_order && sort_lines(&output) == sort_lines(self.output));
        ensure!(is_correct, "{command:?} printed the wrong output ({} bytes)", output.len());
        Ok(seconds)
    }
}

/// Returns the output of `seq COUNT`.
fn format_sequence(count: u32) -> String {
    (1..=count).map(|number| number.to_string() + "\n").collect()
}

fn sort_lines(text: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<_> = text.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}
