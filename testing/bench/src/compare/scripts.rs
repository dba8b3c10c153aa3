//! Runs the comparisons that are shell scripts, in `testing/bench/scripts`.

use piecework_fixture::repository;
use tokio::process::Command;

use super::{
    Comparison, Sample, Side,
    results::Metric,
    testbed::{Testbed, read_stdout},
};

/// What a script gets and reports.
pub(super) struct Script {
    /// Its `$SIZE`, before scaling.
    size: u32,
    /// In the order of the values that it prints.
    metrics: Vec<Metric>,
}

impl Script {
    /// Returns `None` if the comparison is written in Rust.
    pub fn find(comparison: Comparison) -> Option<Self> {
        let timed =
            |size, name, against| Self { size, metrics: vec![Metric { name, unit: "s", against }] };
        Some(match comparison {
            Comparison::Submit => timed(200, "200 submits in a loop", "task-spooler"),
            Comparison::CollectMany => timed(10_000, "one item collects 10,000 files", "rsync"),
            Comparison::CollectEach => timed(1000, "1,000 items that collect a file", "xargs"),
            Comparison::Stop => timed(100, "start and stop 100 items", "GNU parallel"),
            Comparison::TenItems => timed(10, "ten tiny items, ten times", "GNU parallel"),
            Comparison::Import => timed(300, "import and run a 300 MB image", "Podman"),
            Comparison::Lines => timed(5_000_000, "a manifest prints 5 M lines", "Podman"),
            Comparison::Service => timed(5, "a Job with a Deployment, five times", "the Job alone"),
            Comparison::ContainerItems => timed(500, "500 items, a container each", "xargs"),
            Comparison::ResultsDir => timed(20_000, "results --dir of 20,000 items", "cp -r"),
            Comparison::Idle => Self {
                size: 2000,
                metrics: vec![
                    Metric { name: "after 2,000 Jobs: memory", unit: "MiB", against: "new server" },
                    Metric { name: "after 2,000 Jobs: idle CPU", unit: "% of a core", against: "" },
                ],
            },
            _ => return None,
        })
    }

    /// Runs one trial. It is not supervised, because a killed script could not clean up.
    pub async fn measure(
        self,
        name: &str,
        testbed: &Testbed,
        side: Side,
    ) -> anyhow::Result<Sample> {
        let directory = testbed.create_dir()?;
        let mut command = Command::new(repository().join("testing/bench/scripts/trial"));
        command.args([name, &format!("{side:?}").to_lowercase()]);
        command.arg(testbed.scale(self.size).to_string()).arg(&testbed.program);
        let output = read_stdout(command.current_dir(directory.path())).await?;
        let values = self.metrics.into_iter().zip(output.lines());
        values.map(|(metric, value)| Ok((metric, value.parse()?))).collect()
    }
}
