//! What a request for a stream asks for, in the kubelet's words.
//!
//! In: the query of a URL. Out: command, streams, ports, or what is wrong. Never: I/O.

use percent_encoding::percent_decode_str;
use piecework_streaming::Streams;

/// A decoded query.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    pub command: Vec<String>,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
    pub ports: Vec<u16>,
    /// Connections are made to the Pod's address, as others make them: what listens on its loopback only is not for them.
    pub outside: bool,
}

impl Wanted {
    /// Unknown parameters are ignored.
    pub fn parse(query: Option<&str>) -> Result<Self, String> {
        let mut wanted = Wanted::default();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value)?;
            let on = !matches!(value.as_str(), "" | "0" | "false");
            match key {
                "command" => wanted.command.push(value),
                "input" => wanted.stdin = on,
                "output" => wanted.stdout = on,
                "error" => wanted.stderr = on,
                "tty" => wanted.tty = on,
                "outside" => wanted.outside = on,
                "port" => wanted.ports.push(value.parse().map_err(|_| format!("port {value:?} is not a number from 1 to 65535"))?),
                _ => {}
            }
        }
        Ok(wanted)
    }

    /// The streams of a command; at least one is needed.
    pub fn streams(&self) -> Result<Streams, String> {
        if !(self.stdin || self.stdout || self.stderr) {
            return Err("you must specify at least 1 of stdin, stdout, stderr".into());
        }
        // A terminal has one output.
        Ok(Streams { stdin: self.stdin, stdout: self.stdout, stderr: self.stderr && !self.tty, tty: self.tty })
    }
}

fn decode(text: &str) -> Result<String, String> {
    let spaced = text.replace('+', " ");
    percent_decode_str(&spaced).decode_utf8().map(|text| text.into_owned()).map_err(|_| format!("{text:?} is not UTF-8"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn queries() {
        let wanted = Wanted::parse(Some("command=sh&command=-c&command=echo+%22a%26b%22&input=1&output=1&error=1&tty=0&x=y")).unwrap();
        assert_eq!(wanted.command, ["sh", "-c", "echo \"a&b\""]);
        assert_eq!(wanted.streams().unwrap(), Streams { stdin: true, stdout: true, stderr: true, tty: false });
        let terminal = Wanted::parse(Some("command=sh&output=true&error=true&tty=true")).unwrap();
        assert_eq!(terminal.streams().unwrap(), Streams { stdin: false, stdout: true, stderr: false, tty: true });
        assert_eq!(Wanted::parse(Some("port=80&port=443")).unwrap().ports, [80, 443]);
        for wrong in ["port=x", "port=70000", "port=", "command=%FF"] {
            assert!(Wanted::parse(Some(wrong)).is_err(), "{wrong}");
        }
        assert!(Wanted::parse(Some("command=sh&output=false")).unwrap().streams().is_err());
        assert_eq!(Wanted::parse(None).unwrap(), Wanted::default());
    }
}
