//! Checks what Pods need to reach Services and other networks.

use piecework_runtime::linux::probe::AllowedTraffic;

use super::{BLOCKED, Finding, HostFacts, Probe, ROOTLESS_ONLY, install_package, run_as_root};

pub(super) fn check_nftables(facts: &HostFacts) -> Finding {
    match &facts.probes.nftables {
        _ if facts.missing_programs.contains("nft") => Finding::warning(
            "no nft, so Pods cannot reach Services or the internet",
            [install_package(facts, "nftables")],
        ),
        Probe::NotTried => Finding::ok("nft is installed"),
        Probe::Passed(()) => Finding::ok("loaded the rules of a Pod network"),
        Probe::Failed(error) => {
            let modules = "nf_tables nft_chain_nat nft_ct nft_fib_ipv4 nft_masq nft_nat nft_numgen";
            Finding::failure(error, [run_as_root(facts, &format!("modprobe -a {modules}"))])
        }
    }
}

pub(super) fn check_slirp(facts: &HostFacts) -> Finding {
    if facts.uid == 0 {
        return Finding::skipped(ROOTLESS_ONLY);
    }
    let install = install_package(facts, "slirp4netns");
    let (cause, fix) = match facts.probes.has_slirp {
        Some(true) => return Finding::ok("started it"),
        _ if facts.missing_programs.contains("slirp4netns") => ("not installed", install),
        _ if !facts.can_open_tun => {
            let fix = run_as_root(facts, "modprobe tun && chmod 666 /dev/net/tun");
            ("cannot open /dev/net/tun", fix)
        }
        Some(false) => ("it failed", install),
        None => return Finding::ok("installed"),
    };
    Finding::warning(format!("{cause}, so Pods cannot reach the internet"), [fix])
}

pub(super) fn check_firewall(facts: &HostFacts) -> Finding {
    let AllowedTraffic { input, forward } = match &facts.probes.firewall {
        _ if facts.uid != 0 => return Finding::skipped("rootless Pods need no rules"),
        Probe::Passed(allowed) => *allowed,
        Probe::Failed(error) if facts.probes.namespaces == Probe::Passed(()) => {
            return Finding::skipped(format!("not tested: {error}"));
        }
        _ => return Finding::skipped(BLOCKED),
    };
    let (message, hooks): (_, &[&str]) = match (input, forward) {
        (true, true) => return Finding::ok("sent packets to and through this host"),
        (false, true) => ("blocks input from Pods, which DNS and the API need", &["input"]),
        (true, false) => ("blocks forwarding, so Pods can reach only this host", &["forward"]),
        (false, false) => {
            ("blocks input and forwarding, so Pods are cut off", &["input", "forward"])
        }
    };
    let commands = hooks.iter().flat_map(|hook| facts.firewall.build_allow_commands(hook));
    let mut fix = Vec::from_iter(commands.map(|command| run_as_root(facts, &command)));
    fix.dedup();
    Finding::warning(message, fix)
}
