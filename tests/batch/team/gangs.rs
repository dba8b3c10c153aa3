//! A member's gangs.

use piecework_harness::host_test;

use super::Team;

#[host_test(Root)]
fn members_of_a_gang_can_meet_in_containers_and_on_the_host() {
    let team = Team::start(&[]);
    let run = "piecework run --attach --gang 2 --cpus 0.2 --memory 64Mi --timeout 30s";
    let script = "if [ $RANK = 0 ]; then echo met | nc -l -p $MASTER_PORT; exit; fi
        until nc $MASTER_ADDR $MASTER_PORT; do sleep 0.1; done";
    assert!(team.alice.ok(&format!("{run} --image busybox -- sh -c '{script}'")).contains("met"));

    let ports = [&team.alice, &team.bob]
        .map(|member| member.ok(&format!("{run} --host -- printenv MASTER_PORT")));
    assert_ne!(ports[0], ports[1]);
}
