//! Which protocol a connection will speak (spec/api.md 4.7).
//!
//! In: the head of a request. Out: the protocol with the head of the answer, or a refusal. Never: I/O; a protocol that the client did not
//! offer.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// What the connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// exec, attach.
    Command,
    PortForward,
}

/// What the connection speaks after the upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Channels in WebSocket messages.
    WebSocketCommand(Messages),
    /// One SPDY stream for each of stdin, stdout, stderr, error, resize.
    SpdyCommand,
    /// Two channels for each port.
    WebSocketPorts(Messages),
    /// Two SPDY streams for each connection.
    SpdyPorts,
    /// The same, inside the messages of a WebSocket.
    TunnelledSpdyPorts,
}

/// How channels lie in the messages of a WebSocket. The default is v4.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Messages {
    /// Text: a digit for the channel, its bytes in base64.
    pub base64: bool,
    /// One channel can be closed (v5).
    pub close_channels: bool,
    /// The last word is what went wrong, in words, or nothing (before v4).
    pub plain_end: bool,
}

/// A protocol with the headers of the `101 Switching Protocols` that agrees to it.
#[derive(Debug)]
pub struct Agreed {
    pub protocol: Protocol,
    pub headers: HeaderMap,
}

/// Why there is no agreement.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// HTTP status code.
    pub code: u16,
    pub message: String,
    /// Protocols that would have been accepted, for the header `X-Accepted-Stream-Protocol-Versions`.
    pub accepted: Vec<&'static str>,
}

/// Offers and answers of SPDY clients.
pub const STREAM_PROTOCOL_VERSION: HeaderName = HeaderName::from_static("x-stream-protocol-version");
/// In a refusal: what would have been accepted.
pub const ACCEPTED_STREAM_PROTOCOL_VERSIONS: HeaderName = HeaderName::from_static("x-accepted-stream-protocol-versions");

/// The only version of SPDY that any client of Kubernetes speaks, as the `Upgrade` header names it.
pub const SPDY: &str = "SPDY/3.1";
/// What exec and attach are called there.
pub const SPDY_COMMAND: &str = "v4.channel.k8s.io";
/// What forwarded ports are called there.
const SPDY_PORT_FORWARD: &str = "portforward.k8s.io";
const WEBSOCKET: &str = "websocket";

type Offer = (&'static str, Protocol);
const BINARY: Messages = Messages { base64: false, close_channels: false, plain_end: false };
const BASE64: Messages = Messages { base64: true, ..BINARY };
/// What a client speaks that names no protocol.
const UNNAMED_COMMAND: Protocol = Protocol::WebSocketCommand(Messages { plain_end: true, ..BINARY });
const WEBSOCKET_COMMANDS: &[Offer] = &[
    ("v5.channel.k8s.io", Protocol::WebSocketCommand(Messages { close_channels: true, ..BINARY })),
    ("v4.channel.k8s.io", Protocol::WebSocketCommand(BINARY)),
    ("v4.base64.channel.k8s.io", Protocol::WebSocketCommand(BASE64)),
    ("channel.k8s.io", UNNAMED_COMMAND),
    ("base64.channel.k8s.io", Protocol::WebSocketCommand(Messages { plain_end: true, ..BASE64 })),
];
const SPDY_COMMANDS: &[Offer] = &[(SPDY_COMMAND, Protocol::SpdyCommand)];
const WEBSOCKET_PORTS: &[Offer] = &[
    ("SPDY/3.1+portforward.k8s.io", Protocol::TunnelledSpdyPorts),
    ("v4.channel.k8s.io", Protocol::WebSocketPorts(BINARY)),
    ("v4.base64.channel.k8s.io", Protocol::WebSocketPorts(BASE64)),
];
/// With whether they are base64.
const WEBSOCKET_LOGS: &[(&str, bool)] = &[("binary.k8s.io", false), ("base64.binary.k8s.io", true)];
const SPDY_PORTS: &[Offer] = &[(SPDY_PORT_FORWARD, Protocol::SpdyPorts)];

/// Agrees on a protocol, or says why not.
pub fn negotiate(purpose: Purpose, headers: &HeaderMap) -> Result<Agreed, Refusal> {
    let wants = |name: &str| words(headers, header::UPGRADE).any(|word| word.eq_ignore_ascii_case(name));
    if !words(headers, header::CONNECTION).any(|word| word.eq_ignore_ascii_case("upgrade")) {
        return Err(bad("Upgrade request required"));
    }
    match (wants(WEBSOCKET), wants(SPDY)) {
        (true, _) => websocket(purpose, headers),
        (false, true) => spdy(purpose, headers),
        (false, false) => Err(bad(&format!("unable to upgrade: the Upgrade header must be {WEBSOCKET} or {SPDY}"))),
    }
}

/// The head of the answer for a client that wants to be sent messages, whatever it calls them (a watch); None: it asks for plain HTTP.
pub fn messages(headers: &HeaderMap) -> Result<Option<HeaderMap>, Refusal> {
    if !words(headers, header::UPGRADE).any(|word| word.eq_ignore_ascii_case(WEBSOCKET)) {
        return Ok(None);
    }
    let mut answer = accept(headers)?;
    // A browser that has named a protocol hangs up when it does not hear it again.
    if let Some(Ok(named)) = words(headers, header::SEC_WEBSOCKET_PROTOCOL).next().map(HeaderValue::from_str) {
        answer.insert(header::SEC_WEBSOCKET_PROTOCOL, named);
    }
    Ok(Some(answer))
}

/// The same for a log, and whether its messages are to be base64.
pub fn log_messages(headers: &HeaderMap) -> Result<Option<(HeaderMap, bool)>, Refusal> {
    let Some(mut answer) = messages(headers)? else { return Ok(None) };
    if words(headers, header::SEC_WEBSOCKET_PROTOCOL).next().is_none() {
        return Ok(Some((answer, false)));
    }
    let (name, base64) = choose(headers, header::SEC_WEBSOCKET_PROTOCOL, WEBSOCKET_LOGS, 400)?;
    answer.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    Ok(Some((answer, base64)))
}

/// The head of a request for forwarded ports, over SPDY.
pub fn ask_for_ports() -> HeaderMap {
    let mut headers = upgrade(SPDY);
    headers.insert(STREAM_PROTOCOL_VERSION, HeaderValue::from_static(SPDY_PORT_FORWARD));
    headers
}

/// The head that agrees to a WebSocket, still without a protocol.
fn accept(headers: &HeaderMap) -> Result<HeaderMap, Refusal> {
    if headers.get(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err(bad("unable to upgrade: Sec-WebSocket-Version must be 13"));
    }
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY) else {
        return Err(bad("unable to upgrade: Sec-WebSocket-Key is missing"));
    };
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes())).map_err(|_| bad("unable to upgrade: Sec-WebSocket-Key"))?;
    let mut answer = upgrade(WEBSOCKET);
    answer.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    Ok(answer)
}

fn websocket(purpose: Purpose, headers: &HeaderMap) -> Result<Agreed, Refusal> {
    let mut answer = accept(headers)?;
    let known = match purpose {
        Purpose::Command => WEBSOCKET_COMMANDS,
        Purpose::PortForward => WEBSOCKET_PORTS,
    };
    if words(headers, header::SEC_WEBSOCKET_PROTOCOL).next().is_none() {
        let protocol = if purpose == Purpose::Command { UNNAMED_COMMAND } else { Protocol::WebSocketPorts(BINARY) };
        return Ok(Agreed { protocol, headers: answer });
    }
    let (name, protocol) = choose(headers, header::SEC_WEBSOCKET_PROTOCOL, known, 400)?;
    answer.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    Ok(Agreed { protocol, headers: answer })
}

fn spdy(purpose: Purpose, headers: &HeaderMap) -> Result<Agreed, Refusal> {
    let known = match purpose {
        Purpose::Command => SPDY_COMMANDS,
        Purpose::PortForward => SPDY_PORTS,
    };
    let (name, protocol) = choose(headers, STREAM_PROTOCOL_VERSION, known, 403)?;
    let mut answer = upgrade(SPDY);
    answer.insert(STREAM_PROTOCOL_VERSION, HeaderValue::from_static(name));
    Ok(Agreed { protocol, headers: answer })
}

fn upgrade(protocol: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    headers
}

/// The first of the client's offers, in its order, that is known.
fn choose<T: Copy>(headers: &HeaderMap, name: HeaderName, known: &[(&'static str, T)], code: u16) -> Result<(&'static str, T), Refusal> {
    let offered: Vec<&str> = words(headers, name).collect();
    offered.iter().find_map(|offer| known.iter().find(|(name, _)| name == offer).copied()).ok_or_else(|| {
        let accepted: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        Refusal {
            code,
            message: format!(
                "unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]",
                offered.join(" "),
                accepted.join(" ")
            ),
            accepted,
        }
    })
}

fn bad(message: &str) -> Refusal {
    Refusal { code: 400, message: message.to_owned(), accepted: Vec::new() }
}

/// The comma-separated words of all headers of that name.
fn words(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values: Vec<&HeaderValue> = headers.get_all(name).iter().collect();
    values
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// As kubectl 1.27 sends it.
    const SPDY_EXEC: &[(&str, &str)] = &[
        ("connection", "Upgrade"),
        ("upgrade", "SPDY/3.1"),
        ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ("x-stream-protocol-version", "v3.channel.k8s.io"),
    ];

    fn websocket(protocols: &str) -> Vec<(&str, &str)> {
        vec![
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", protocols),
        ]
    }

    fn ask(purpose: Purpose, headers: &[(&str, &str)]) -> Result<(Protocol, String), u16> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        let agreed = negotiate(purpose, &map).map_err(|refusal| refusal.code)?;
        let chosen = agreed.headers.get(header::SEC_WEBSOCKET_PROTOCOL).or_else(|| agreed.headers.get(STREAM_PROTOCOL_VERSION));
        Ok((agreed.protocol, chosen.map(|chosen| chosen.to_str().unwrap().to_owned()).unwrap_or_default()))
    }

    #[test]
    fn protocols_that_clients_offer() {
        use Protocol::*;
        use Purpose::*;
        let spdy_ports = [("connection", "upgrade"), ("upgrade", "SPDY/3.1"), ("x-stream-protocol-version", "portforward.k8s.io")];
        let spdy_none = [("connection", "upgrade"), ("upgrade", "SPDY/3.1")];
        let spdy_old = [("connection", "upgrade"), ("upgrade", "SPDY/3.1"), ("x-stream-protocol-version", "v2.channel.k8s.io")];
        let no_upgrade = [("upgrade", "websocket")];
        let h2c = [("connection", "upgrade"), ("upgrade", "h2c")];
        let v5 = (WebSocketCommand(Messages { close_channels: true, ..BINARY }), "v5.channel.k8s.io".to_owned());
        let v4 = (WebSocketCommand(BINARY), "v4.channel.k8s.io".to_owned());
        let old = Messages { plain_end: true, ..BINARY };
        let tunnel = (TunnelledSpdyPorts, "SPDY/3.1+portforward.k8s.io".to_owned());
        type Case<'a> = (Purpose, &'a [(&'a str, &'a str)], Result<(Protocol, String), u16>);
        let cases: &[Case<'_>] = &[
            (Command, SPDY_EXEC, Ok((SpdyCommand, "v4.channel.k8s.io".into()))),
            (Command, &websocket("v5.channel.k8s.io"), Ok(v5.clone())),
            (Command, &websocket("v5.channel.k8s.io,v4.channel.k8s.io"), Ok(v5)),
            (Command, &websocket("v4.channel.k8s.io, v5.channel.k8s.io"), Ok(v4)),
            (Command, &websocket("v4.base64.channel.k8s.io"), Ok((WebSocketCommand(BASE64), "v4.base64.channel.k8s.io".into()))),
            (Command, &websocket("channel.k8s.io"), Ok((WebSocketCommand(old), "channel.k8s.io".into()))),
            (
                Command,
                &websocket("base64.channel.k8s.io"),
                Ok((WebSocketCommand(Messages { base64: true, ..old }), "base64.channel.k8s.io".into())),
            ),
            (Command, &websocket("v9.channel.k8s.io"), Err(400)),
            // Some clients name none.
            (Command, &websocket("")[..4], Ok((WebSocketCommand(old), String::new()))),
            (Command, &websocket("v5.channel.k8s.io")[1..], Err(400)),
            (Command, &spdy_none, Err(403)),
            (Command, &spdy_old, Err(403)),
            (Command, &no_upgrade, Err(400)),
            (Command, &h2c, Err(400)),
            (Command, &spdy_ports, Err(403)),
            (PortForward, &spdy_ports, Ok((SpdyPorts, "portforward.k8s.io".into()))),
            (PortForward, &websocket("SPDY/3.1+portforward.k8s.io"), Ok(tunnel)),
            (PortForward, &websocket("v4.channel.k8s.io"), Ok((WebSocketPorts(BINARY), "v4.channel.k8s.io".into()))),
            (PortForward, SPDY_EXEC, Err(403)),
            (PortForward, &websocket("")[..4], Ok((WebSocketPorts(BINARY), String::new()))),
        ];
        for (purpose, headers, expected) in cases {
            assert_eq!(&ask(*purpose, headers), expected, "{purpose:?} {headers:?}");
        }
    }

    #[test]
    fn the_websocket_key_is_answered() {
        let mut map = HeaderMap::new();
        for (name, value) in websocket("v5.channel.k8s.io") {
            map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        let agreed = negotiate(Purpose::Command, &map).unwrap();
        // The example of RFC 6455, 1.3.
        assert_eq!(agreed.headers[header::SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let watch = messages(&map).unwrap().unwrap();
        assert_eq!(watch[header::SEC_WEBSOCKET_PROTOCOL], "v5.channel.k8s.io", "whatever it is called");
    }
}
