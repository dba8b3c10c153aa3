//! Lets Pod traffic pass on hosts where Docker has set the policy of iptables' FORWARD chain to
//! DROP. An accept in our own nftables table cannot override a drop in another table.
//!
//! The rules are appended, so the administrator's rules (including `DOCKER-USER`) take precedence.
//! Hosts without Docker's chain are left alone: there a DROP policy is the administrator's choice.

use std::{collections::BTreeSet, io};

use crate::{bridge_netns, forwarding::AddressRange, host::programs::build_command};

/// Accepts traffic from the bridge, and traffic to it that is a reply, was sent to a published
/// port, or comes from the Pods of other nodes. Failures are logged.
pub fn allow(bridge: &str, pod_networks: &BTreeSet<AddressRange>) {
    // Spelled as `iptables -S` prints them.
    let mut rules = vec![
        format!("-i {bridge}"),
        format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT"),
    ];
    rules.extend(pod_networks.iter().map(|network| format!("-s {network} -o {bridge}")));
    sync(bridge, &rules);
}

/// Removes the rules that [`allow`] added.
pub fn remove(bridge: &str) {
    sync(bridge, &[]);
}

fn sync(bridge: &str, matches: &[String]) {
    // A rootless bridge is in a network namespace of its own.
    if bridge_netns::is_separate() {
        return;
    }
    // Without a working iptables, Docker has not set a policy either.
    let Ok(chain) = run_iptables("-S FORWARD") else { return };
    let is_blocked = ["-P FORWARD DROP", "-A FORWARD -j DOCKER-USER"]
        .iter()
        .all(|rule| chain.lines().any(|line| line == *rule));
    let suffix = format!(" -m comment --comment piecework-{bridge} -j ACCEPT");
    let present: BTreeSet<&str> = chain
        .lines()
        .filter_map(|line| line.strip_prefix("-A FORWARD ")?.strip_suffix(&suffix))
        .collect();
    let desired: BTreeSet<&str> =
        matches.iter().map(String::as_str).filter(|_| is_blocked).collect();
    for (operation, rules) in
        [("-A", desired.difference(&present)), ("-D", present.difference(&desired))]
    {
        for rule in rules {
            if let Err(error) = run_iptables(&format!("{operation} FORWARD {rule}{suffix}")) {
                tracing::warn!(%error, operation, rule, "failed to update the FORWARD chain; Docker's DROP policy may block Pod \
                     traffic");
            }
        }
    }
}

fn run_iptables(arguments: &str) -> io::Result<String> {
    let output =
        build_command("iptables")?.args(["-w", "5"]).args(arguments.split(' ')).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
