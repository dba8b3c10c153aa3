//! Finds the firewall that blocks Pod traffic, and the commands that open it.

use std::process::Command;

use piecework_explain::text::quote;
use piecework_runtime::linux::probe;
use serde::Deserialize;
use serde_json::Value;

/// The host's firewall configuration. It is empty without the privileges to read it.
#[derive(Debug, Default)]
pub struct FirewallRules {
    /// The output of `iptables -S`.
    pub iptables: String,
    /// The output of `nft --json list chains`.
    pub nft_chains: Value,
}

/// An nftables chain that is attached to a hook.
#[derive(Deserialize)]
struct BaseChain {
    family: String,
    table: String,
    name: String,
    hook: String,
}

impl FirewallRules {
    /// Runs `iptables` and `nft`, if installed.
    pub fn read() -> Self {
        let run = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            let output = command.args(arguments).env("PATH", probe::search_path()).output();
            String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).into()
        };
        let chains: String = run("nft", &["--json", "list", "chains"]);
        Self {
            iptables: run("iptables", &["-w", "5", "-S"]),
            nft_chains: serde_json::from_str(&chains).unwrap_or_default(),
        }
    }

    /// Returns the commands that accept Pod traffic at `hook`, which is `input` or `forward`.
    pub fn build_allow_commands(&self, hook: &str) -> Vec<String> {
        let is_forward = hook == "forward";
        let chains: Vec<_> = (self.nft_chains["nftables"].as_array().into_iter().flatten())
            .filter_map(|entry| BaseChain::deserialize(&entry["chain"]).ok())
            .filter(|chain| chain.hook == hook && ["ip", "inet"].contains(&&*chain.family))
            .filter(|chain| !chain.table.starts_with("piecework_"))
            .collect();
        if chains.iter().any(|chain| chain.table == "firewalld") {
            let trust = "firewall-cmd --permanent --zone=trusted --add-interface=pw+";
            return vec![format!("{trust} && firewall-cmd --reload")];
        }
        // A disabled ufw keeps some of its chains, but not this one.
        if self.iptables.contains("ufw-user-input") {
            return vec![format!("ufw {}allow in on pw+", if is_forward { "route " } else { "" })];
        }
        // A packet must be accepted by every chain on the hook.
        let builtin = hook.to_uppercase();
        let uses_iptables = [format!("-P {builtin} DROP"), format!("-A {builtin} ")]
            .iter()
            .any(|rule| self.iptables.contains(rule));
        let mut commands = Vec::new();
        for BaseChain { family, table, name, .. } in &chains {
            if family == "ip" && *name == builtin && !self.iptables.is_empty() {
                continue;
            }
            let insert = format!("nft insert rule {family} {} {}", quote(table), quote(name));
            commands.push(format!("{insert} 'iifname \"pw*\" accept'"));
            if is_forward {
                commands.push(format!(
                    "{insert} 'oifname \"pw*\" ct state established,related accept'"
                ));
            }
        }
        if uses_iptables || commands.is_empty() {
            commands.push(format!("iptables -I {builtin} -i pw+ -j ACCEPT"));
            if is_forward {
                let replies = "-m conntrack --ctstate ESTABLISHED,RELATED";
                commands.push(format!("iptables -I FORWARD -o pw+ {replies} -j ACCEPT"));
            }
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn uses_the_tool_that_manages_the_rules() {
        for (iptables, (family, table, name), expected) in [
            ("-N ufw-user-input", ("ip", "filter", "INPUT"), "ufw allow in on pw+"),
            ("", ("inet", "firewalld", "filter_INPUT"), "firewall-cmd "),
            ("-P INPUT DROP", ("ip", "filter", "INPUT"), "iptables -I INPUT "),
            ("-P INPUT ACCEPT", ("inet", "site", "in"), "nft insert rule inet site in "),
        ] {
            let chain = json!({"family": family, "table": table, "name": name, "hook": "input"});
            let nft_chains = json!({"nftables": [{"metainfo": {}}, {"chain": chain}]});
            let rules = FirewallRules { iptables: iptables.into(), nft_chains };
            let commands = rules.build_allow_commands("input");
            assert!(commands.len() == 1 && commands[0].starts_with(expected), "{commands:?}");
        }
    }
}
