//! A temporary server shows its Services to no other machine.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root, Program("ip"), Program("curl"))]
fn a_temporary_server_opens_its_ports_only_on_loopback() {
    let shell = Shell::with_busybox(Account::Root);
    let script = [super::PRELUDE, include_str!("ports/loopback.bash")].concat();
    std::fs::write(shell.path("script"), script).unwrap();
    shell.check("PATH=$PATH:/usr/sbin:/sbin unshare --net --mount bash ../../script");
}
