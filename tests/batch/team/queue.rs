//! What members see of each other's work.

use piecework_fixture::usage::poll_output;
use piecework_harness::host_test;

use super::Team;

#[host_test(Root)]
fn the_queue_shows_other_members_jobs_without_their_contents() {
    let team = Team::start(&["--no-agent"]);
    team.alice.ok("piecework submit --name first --image hidden --env A=hidden -- echo hidden");
    team.alice.ok("piecework kubeconfig
        kubectl create job second --image hidden --dry-run=client -o yaml |
            kubectl set serviceaccount --local -f - hidden -o yaml | kubectl create -f -");
    let mut queue = team.alice.command("piecework queue -o json");
    poll_output(&mut queue, |text| text.contains("hidden"));
    assert!(team.alice.ok("piecework queue").contains("echo hidden"));
    assert!(!team.bob.ok("piecework queue").contains("hidden"));

    let view = team.bob.ok("piecework queue -o json");
    for expected in ["first", "second", r#""owner": "alice""#] {
        assert!(view.contains(expected), "{view}");
    }
    assert!(!view.contains("hidden"), "{view}");
}
