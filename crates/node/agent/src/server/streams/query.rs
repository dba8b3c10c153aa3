//! Parses the query parameters of streaming requests, using the kubelet's names.

use percent_encoding::percent_decode_str;
use piecework_api::InvalidValue;
use piecework_streaming::StreamOptions;

/// A decoded query.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StreamQuery {
    pub command: Vec<String>,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
    pub ports: Vec<u16>,
    /// Connect to the Pod's IP from outside, so that loopback-only listeners are unreachable.
    pub outside: bool,
}

impl StreamQuery {
    /// Parses a query string, ignoring unknown parameters.
    ///
    /// # Errors
    ///
    /// Fails on invalid UTF-8 or an invalid port.
    pub fn parse(query: Option<&str>) -> Result<Self, InvalidValue> {
        let mut parsed = StreamQuery::default();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value)?;
            let enabled = !matches!(value.as_str(), "" | "0" | "false");
            match key {
                "command" => parsed.command.push(value),
                "input" => parsed.stdin = enabled,
                "output" => parsed.stdout = enabled,
                "error" => parsed.stderr = enabled,
                "tty" => parsed.tty = enabled,
                "outside" => parsed.outside = enabled,
                "port" => parsed.ports.push(value.parse().map_err(|_| {
                    InvalidValue::new(format!("port {value:?} is not a number from 1 to 65535"))
                })?),
                _ => {}
            }
        }
        Ok(parsed)
    }

    /// Returns the requested streams.
    ///
    /// # Errors
    ///
    /// Fails if none of stdin, stdout and stderr is requested.
    pub fn to_stream_options(&self) -> Result<StreamOptions, InvalidValue> {
        if !(self.stdin || self.stdout || self.stderr) {
            return Err(InvalidValue::new("you must specify at least 1 of stdin, stdout, stderr"));
        }
        // A TTY merges stderr into stdout.
        Ok(StreamOptions {
            stdin: self.stdin,
            stdout: self.stdout,
            stderr: self.stderr && !self.tty,
            tty: self.tty,
        })
    }
}

fn decode(text: &str) -> Result<String, InvalidValue> {
    let spaced = text.replace('+', " ");
    percent_decode_str(&spaced)
        .decode_utf8()
        .map(|text| text.into_owned())
        .map_err(|_| InvalidValue::new(format!("{text:?} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_queries() {
        let parsed = StreamQuery::parse(Some(
            "command=sh&command=-c&command=echo+%22a%26b%22&input=1&output=1&error=1&tty=0&x=y",
        ))
        .unwrap();
        assert_eq!(parsed.command, ["sh", "-c", "echo \"a&b\""]);
        assert_eq!(
            parsed.to_stream_options().unwrap(),
            StreamOptions { stdin: true, stdout: true, stderr: true, tty: false }
        );
        let terminal =
            StreamQuery::parse(Some("command=sh&output=true&error=true&tty=true")).unwrap();
        assert_eq!(
            terminal.to_stream_options().unwrap(),
            StreamOptions { stdin: false, stdout: true, stderr: false, tty: true }
        );
        assert_eq!(StreamQuery::parse(Some("port=80&port=443")).unwrap().ports, [80, 443]);
        for invalid in ["port=x", "port=70000", "port=", "command=%FF"] {
            assert!(StreamQuery::parse(Some(invalid)).is_err(), "{invalid}");
        }
        assert!(
            StreamQuery::parse(Some("command=sh&output=false"))
                .unwrap()
                .to_stream_options()
                .is_err()
        );
        assert_eq!(StreamQuery::parse(None).unwrap(), StreamQuery::default());
    }
}
