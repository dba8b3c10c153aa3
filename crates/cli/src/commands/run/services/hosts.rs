//! Guesses from a Job's commands and environment whether it connects to a Service.

use serde_json::Value;

use super::{items, list_containers};

/// Parts of the variable names, options and commands that a host name follows.
const HOST_MARKERS: [&str; 4] = ["host", "addr", "server", "nslookup"];

/// Returns whether the Job uses `host` as a network address. The name alone is not enough, since
/// an application's Service is often named like its program, directory and database.
pub fn names_host(job: &Value, host: &str) -> bool {
    list_containers(job).any(|container| {
        let command = items(&container["command"]).chain(items(&container["args"]));
        contains_address(command, host)
            || items(&container["env"])
                .any(|variable| contains_address([&variable["name"], &variable["value"]], host))
    })
}

fn contains_address<'a>(texts: impl IntoIterator<Item = &'a Value>, host: &str) -> bool {
    let words: Vec<&str> = texts
        .into_iter()
        .filter_map(Value::as_str)
        .flat_map(|text| text.split(|c: char| c.is_whitespace() || "\"'=,;()".contains(c)))
        .filter(|word| !word.is_empty())
        .collect();
    words.iter().enumerate().any(|(index, &word)| {
        let location = word.split_once("://").map_or(word, |(_, rest)| rest);
        let authority = location.split('/').next().unwrap_or_default();
        let address = authority.rsplit('@').next().unwrap_or_default();
        if address.split([':', '.']).next() != Some(host) {
            return false;
        }
        let previous = words[..index].last().unwrap_or(&"").to_ascii_lowercase();
        let port = address.split(':').nth(1).or(words.get(index + 1).copied());
        word.contains("://")
            || address.contains(".svc")
            || port.is_some_and(|port| port.parse::<u16>().is_ok())
            || previous == "-h"
            || HOST_MARKERS.iter().any(|marker| previous.contains(marker))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_addresses_from_other_uses_of_a_name() {
        let is_address = |text: &str| contains_address([&Value::from(text)], "app");
        for text in ["amqp://u:p@app/x", "app:80", "nc -z app 80;", "psql -h app", "PGHOST=app"] {
            assert!(is_address(text), "{text}");
        }
        for text in ["/app/migrate", "app migrate", "python app.py", "postgres://app:p@db/app"] {
            assert!(!is_address(text), "{text}");
        }
    }
}
