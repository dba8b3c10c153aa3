//! A personal server leaves old commands to its history, also across crashes.

use piecework_batch_api::{history::JobOutcome, sweep::COMMAND_LINE_ANNOTATION};
use piecework_client::untyped::{ApiClient, Silent};
use piecework_jobs::history::HistoryClient;
use serde_json::json;

use super::{interruptions::build_sweep, scenario::Layout};
use crate::{audit::JOBS, cluster::Component, readers::READERS};

const KEPT_COMMANDS: usize = 20;

#[test]
fn only_complete_commands_retire_and_the_history_has_them_all() {
    // This seed has a history.
    Layout::new(4).run(async |scenario| {
        scenario.simulation.cluster.retires_commands = true;
        let names = Vec::from_iter((0..KEPT_COMMANDS + 6).map(|number| format!("job-{number}")));
        for (number, name) in names.iter().enumerate() {
            let mut job = build_sweep(name, None, if number == 0 { 1000 } else { 0 });
            job.manifest["metadata"]["annotations"][COMMAND_LINE_ANNOTATION] = json!("work");
            job.manifest["spec"]["completions"] = json!(1);
            if number > 0 {
                scenario.simulation.audit.expect_deletion(name);
            }
            scenario.submit(job).await;
            if number % 2 == 1 {
                let component = [Component::Controllers(0), Component::Server][number / 2 % 2];
                scenario.simulation.crash(component).await.unwrap();
                scenario.simulation.restart(component).await.unwrap();
            }
            scenario.advance(3).await;
        }
        scenario.advance(120).await;
        assert_eq!(scenario.simulation.audit.list(JOBS).count(), KEPT_COMMANDS + 1);
        assert_eq!(scenario.list_pods("job-0").len(), 1);
        assert_eq!(scenario.list_pods("job-1").len(), 0);

        let client = scenario.simulation.cluster.network.client(READERS, false).0;
        let history = HistoryClient::on_server(&ApiClient::new(client, Silent));
        for name in &names[1..] {
            assert_eq!(history.get("default", name).await.unwrap().outcome, JobOutcome::Complete);
        }
    });
}
