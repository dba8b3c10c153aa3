//! Negotiates a streaming protocol from the HTTP upgrade headers (spec/api.md 4.7).

use http::{HeaderMap, HeaderName, HeaderValue, header};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// The kind of session being requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionKind {
    /// Exec or attach.
    Command,
    PortForward,
}

/// The protocol used after the upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Channels in WebSocket messages.
    WebSocketCommand(MessageFormat),
    /// One SPDY stream for each of stdin, stdout, stderr, error, resize.
    SpdyCommand,
    /// Two channels for each port.
    WebSocketPorts(MessageFormat),
    /// Two SPDY streams for each connection.
    SpdyPorts,
    /// SPDY port forwarding tunnelled through a WebSocket.
    TunnelledSpdyPorts,
}

/// The encoding of channels in WebSocket messages. The default is v4.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageFormat {
    /// Messages are text: a channel digit followed by base64 data.
    pub base64: bool,
    /// Channels can be closed individually (v5).
    pub close_channels: bool,
    /// The final status is a plain error message, omitted on success (before v4).
    pub plain_status: bool,
}

/// The selected protocol and the headers of the `101 Switching Protocols` response.
#[derive(Debug)]
pub struct NegotiatedUpgrade {
    pub protocol: Protocol,
    pub headers: HeaderMap,
}

/// A rejected upgrade request.
#[derive(Debug, PartialEq, Eq)]
pub struct NegotiationError {
    /// HTTP status code.
    pub code: u16,
    pub message: String,
    /// Protocols that would have been accepted, for the header
    /// `X-Accepted-Stream-Protocol-Versions`.
    pub accepted: Vec<&'static str>,
}

/// The header in which SPDY clients offer protocols and the server selects one.
pub const STREAM_PROTOCOL_VERSION: HeaderName =
    HeaderName::from_static("x-stream-protocol-version");
/// The header that lists the supported protocols in a rejection.
pub const ACCEPTED_STREAM_PROTOCOL_VERSIONS: HeaderName =
    HeaderName::from_static("x-accepted-stream-protocol-versions");

/// The `Upgrade` header value of the only SPDY version that Kubernetes clients use.
pub const SPDY: &str = "SPDY/3.1";
/// The SPDY subprotocol for exec and attach.
pub const SPDY_COMMAND: &str = "v4.channel.k8s.io";
/// The SPDY subprotocol for port forwarding.
const SPDY_PORT_FORWARD: &str = "portforward.k8s.io";
const WEBSOCKET: &str = "websocket";

type Offer = (&'static str, Protocol);
const BINARY: MessageFormat =
    MessageFormat { base64: false, close_channels: false, plain_status: false };
const BASE64: MessageFormat = MessageFormat { base64: true, ..BINARY };
/// Used when a WebSocket client offers no subprotocol.
const DEFAULT_COMMAND_PROTOCOL: Protocol =
    Protocol::WebSocketCommand(MessageFormat { plain_status: true, ..BINARY });
const WEBSOCKET_COMMANDS: &[Offer] = &[
    (
        "v5.channel.k8s.io",
        Protocol::WebSocketCommand(MessageFormat { close_channels: true, ..BINARY }),
    ),
    ("v4.channel.k8s.io", Protocol::WebSocketCommand(BINARY)),
    ("v4.base64.channel.k8s.io", Protocol::WebSocketCommand(BASE64)),
    ("channel.k8s.io", DEFAULT_COMMAND_PROTOCOL),
    (
        "base64.channel.k8s.io",
        Protocol::WebSocketCommand(MessageFormat { plain_status: true, ..BASE64 }),
    ),
];
const SPDY_COMMANDS: &[Offer] = &[(SPDY_COMMAND, Protocol::SpdyCommand)];
const WEBSOCKET_PORTS: &[Offer] = &[
    ("SPDY/3.1+portforward.k8s.io", Protocol::TunnelledSpdyPorts),
    ("v4.channel.k8s.io", Protocol::WebSocketPorts(BINARY)),
    ("v4.base64.channel.k8s.io", Protocol::WebSocketPorts(BASE64)),
];
/// Log subprotocols, and whether each uses base64.
const WEBSOCKET_LOGS: &[(&str, bool)] = &[("binary.k8s.io", false), ("base64.binary.k8s.io", true)];
const SPDY_PORTS: &[Offer] = &[(SPDY_PORT_FORWARD, Protocol::SpdyPorts)];

/// Selects the protocol for an exec, attach or port-forward request.
///
/// # Errors
///
/// Returns [`NegotiationError`] if the request is not a valid WebSocket or SPDY upgrade, or offers
/// no supported protocol.
pub fn negotiate(
    kind: SessionKind,
    headers: &HeaderMap,
) -> Result<NegotiatedUpgrade, NegotiationError> {
    let requests_upgrade_to = |name: &str| {
        header_tokens(headers, header::UPGRADE).any(|token| token.eq_ignore_ascii_case(name))
    };
    if !header_tokens(headers, header::CONNECTION)
        .any(|token| token.eq_ignore_ascii_case("upgrade"))
    {
        return Err(bad_request("Upgrade request required"));
    }
    match (requests_upgrade_to(WEBSOCKET), requests_upgrade_to(SPDY)) {
        (true, _) => negotiate_websocket(kind, headers),
        (false, true) => negotiate_spdy(kind, headers),
        (false, false) => Err(bad_request(&format!(
            "unable to upgrade: the Upgrade header must be {WEBSOCKET} or {SPDY}"
        ))),
    }
}

/// Returns the response headers for a watch over WebSocket, accepting any subprotocol. Returns
/// `None` for a plain HTTP request.
///
/// # Errors
///
/// Returns [`NegotiationError`] if the WebSocket version is unsupported or the key is missing.
pub fn negotiate_watch(headers: &HeaderMap) -> Result<Option<HeaderMap>, NegotiationError> {
    if !header_tokens(headers, header::UPGRADE).any(|token| token.eq_ignore_ascii_case(WEBSOCKET)) {
        return Ok(None);
    }
    let mut response = accept_websocket(headers)?;
    // Browsers disconnect unless the server echoes one of their subprotocols.
    if let Some(Ok(offered)) =
        header_tokens(headers, header::SEC_WEBSOCKET_PROTOCOL).next().map(HeaderValue::from_str)
    {
        response.insert(header::SEC_WEBSOCKET_PROTOCOL, offered);
    }
    Ok(Some(response))
}

/// Returns the response headers for a log over WebSocket, and whether to use base64. Returns `None`
/// for a plain HTTP request.
///
/// # Errors
///
/// Returns [`NegotiationError`] if the handshake is invalid or no offered subprotocol is supported.
pub fn negotiate_log(headers: &HeaderMap) -> Result<Option<(HeaderMap, bool)>, NegotiationError> {
    let Some(mut response) = negotiate_watch(headers)? else { return Ok(None) };
    if header_tokens(headers, header::SEC_WEBSOCKET_PROTOCOL).next().is_none() {
        return Ok(Some((response, false)));
    }
    let (name, base64) =
        select_subprotocol(headers, header::SEC_WEBSOCKET_PROTOCOL, WEBSOCKET_LOGS, 400)?;
    response.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    Ok(Some((response, base64)))
}

/// Returns the request headers for port forwarding over SPDY.
pub fn build_port_forward_headers() -> HeaderMap {
    let mut headers = build_upgrade_headers(SPDY);
    headers.insert(STREAM_PROTOCOL_VERSION, HeaderValue::from_static(SPDY_PORT_FORWARD));
    headers
}

/// Builds the WebSocket handshake response, without a subprotocol.
fn accept_websocket(headers: &HeaderMap) -> Result<HeaderMap, NegotiationError> {
    if headers.get(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err(bad_request("unable to upgrade: Sec-WebSocket-Version must be 13"));
    }
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY) else {
        return Err(bad_request("unable to upgrade: Sec-WebSocket-Key is missing"));
    };
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()))
        .map_err(|_| bad_request("unable to upgrade: Sec-WebSocket-Key"))?;
    let mut response = build_upgrade_headers(WEBSOCKET);
    response.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    Ok(response)
}

fn negotiate_websocket(
    kind: SessionKind,
    headers: &HeaderMap,
) -> Result<NegotiatedUpgrade, NegotiationError> {
    let mut response = accept_websocket(headers)?;
    let supported = match kind {
        SessionKind::Command => WEBSOCKET_COMMANDS,
        SessionKind::PortForward => WEBSOCKET_PORTS,
    };
    if header_tokens(headers, header::SEC_WEBSOCKET_PROTOCOL).next().is_none() {
        let protocol = if kind == SessionKind::Command {
            DEFAULT_COMMAND_PROTOCOL
        } else {
            Protocol::WebSocketPorts(BINARY)
        };
        return Ok(NegotiatedUpgrade { protocol, headers: response });
    }
    let (name, protocol) =
        select_subprotocol(headers, header::SEC_WEBSOCKET_PROTOCOL, supported, 400)?;
    response.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    Ok(NegotiatedUpgrade { protocol, headers: response })
}

fn negotiate_spdy(
    kind: SessionKind,
    headers: &HeaderMap,
) -> Result<NegotiatedUpgrade, NegotiationError> {
    let supported = match kind {
        SessionKind::Command => SPDY_COMMANDS,
        SessionKind::PortForward => SPDY_PORTS,
    };
    let (name, protocol) = select_subprotocol(headers, STREAM_PROTOCOL_VERSION, supported, 403)?;
    let mut response = build_upgrade_headers(SPDY);
    response.insert(STREAM_PROTOCOL_VERSION, HeaderValue::from_static(name));
    Ok(NegotiatedUpgrade { protocol, headers: response })
}

fn build_upgrade_headers(protocol: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    headers
}

/// Returns the client's first offer that is supported.
fn select_subprotocol<T: Copy>(
    headers: &HeaderMap,
    name: HeaderName,
    supported: &[(&'static str, T)],
    code: u16,
) -> Result<(&'static str, T), NegotiationError> {
    let offered: Vec<&str> = header_tokens(headers, name).collect();
    offered
        .iter()
        .find_map(|offer| supported.iter().find(|(name, _)| name == offer).copied())
        .ok_or_else(|| {
            let accepted: Vec<&str> = supported.iter().map(|(name, _)| *name).collect();
            NegotiationError {
                code,
                message: format!(
                    "unable to upgrade: unable to negotiate protocol: client supports [{}], server \
                 accepts [{}]",
                    offered.join(" "),
                    accepted.join(" ")
                ),
                accepted,
            }
        })
}

fn bad_request(message: &str) -> NegotiationError {
    NegotiationError { code: 400, message: message.to_owned(), accepted: Vec::new() }
}

/// Returns the comma-separated tokens of all headers called `name`.
fn header_tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values: Vec<&HeaderValue> = headers.get_all(name).iter().collect();
    values
        .into_iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|token| !token.is_empty())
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

    fn try_negotiate(
        kind: SessionKind,
        headers: &[(&str, &str)],
    ) -> Result<(Protocol, String), u16> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            );
        }
        let negotiated = negotiate(kind, &map).map_err(|error| error.code)?;
        let chosen = negotiated
            .headers
            .get(header::SEC_WEBSOCKET_PROTOCOL)
            .or_else(|| negotiated.headers.get(STREAM_PROTOCOL_VERSION));
        Ok((
            negotiated.protocol,
            chosen.map(|chosen| chosen.to_str().unwrap().to_owned()).unwrap_or_default(),
        ))
    }

    #[test]
    fn selects_from_offered_protocols() {
        use Protocol::*;
        use SessionKind::*;
        let spdy_ports = [
            ("connection", "upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "portforward.k8s.io"),
        ];
        let spdy_none = [("connection", "upgrade"), ("upgrade", "SPDY/3.1")];
        let spdy_old = [
            ("connection", "upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "v2.channel.k8s.io"),
        ];
        let no_upgrade = [("upgrade", "websocket")];
        let h2c = [("connection", "upgrade"), ("upgrade", "h2c")];
        let v5 = (
            WebSocketCommand(MessageFormat { close_channels: true, ..BINARY }),
            "v5.channel.k8s.io".to_owned(),
        );
        let v4 = (WebSocketCommand(BINARY), "v4.channel.k8s.io".to_owned());
        let old = MessageFormat { plain_status: true, ..BINARY };
        let tunnel = (TunnelledSpdyPorts, "SPDY/3.1+portforward.k8s.io".to_owned());
        type Case<'a> = (SessionKind, &'a [(&'a str, &'a str)], Result<(Protocol, String), u16>);
        let cases: &[Case<'_>] = &[
            (Command, SPDY_EXEC, Ok((SpdyCommand, "v4.channel.k8s.io".into()))),
            (Command, &websocket("v5.channel.k8s.io"), Ok(v5.clone())),
            (Command, &websocket("v5.channel.k8s.io,v4.channel.k8s.io"), Ok(v5)),
            (Command, &websocket("v4.channel.k8s.io, v5.channel.k8s.io"), Ok(v4)),
            (
                Command,
                &websocket("v4.base64.channel.k8s.io"),
                Ok((WebSocketCommand(BASE64), "v4.base64.channel.k8s.io".into())),
            ),
            (
                Command,
                &websocket("channel.k8s.io"),
                Ok((WebSocketCommand(old), "channel.k8s.io".into())),
            ),
            (
                Command,
                &websocket("base64.channel.k8s.io"),
                Ok((
                    WebSocketCommand(MessageFormat { base64: true, ..old }),
                    "base64.channel.k8s.io".into(),
                )),
            ),
            (Command, &websocket("v9.channel.k8s.io"), Err(400)),
            // Some clients offer no subprotocol.
            (Command, &websocket("")[..4], Ok((WebSocketCommand(old), String::new()))),
            (Command, &websocket("v5.channel.k8s.io")[1..], Err(400)),
            (Command, &spdy_none, Err(403)),
            (Command, &spdy_old, Err(403)),
            (Command, &no_upgrade, Err(400)),
            (Command, &h2c, Err(400)),
            (Command, &spdy_ports, Err(403)),
            (PortForward, &spdy_ports, Ok((SpdyPorts, "portforward.k8s.io".into()))),
            (PortForward, &websocket("SPDY/3.1+portforward.k8s.io"), Ok(tunnel)),
            (
                PortForward,
                &websocket("v4.channel.k8s.io"),
                Ok((WebSocketPorts(BINARY), "v4.channel.k8s.io".into())),
            ),
            (PortForward, SPDY_EXEC, Err(403)),
            (PortForward, &websocket("")[..4], Ok((WebSocketPorts(BINARY), String::new()))),
        ];
        for (kind, headers, expected) in cases {
            assert_eq!(&try_negotiate(*kind, headers), expected, "{kind:?} {headers:?}");
        }
    }

    #[test]
    fn derives_websocket_accept_key() {
        let mut map = HeaderMap::new();
        for (name, value) in websocket("v5.channel.k8s.io") {
            map.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            );
        }
        let negotiated = negotiate(SessionKind::Command, &map).unwrap();
        // The example of RFC 6455, 1.3.
        assert_eq!(
            negotiated.headers[header::SEC_WEBSOCKET_ACCEPT],
            "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        );
        let watch = negotiate_watch(&map).unwrap().unwrap();
        assert_eq!(
            watch[header::SEC_WEBSOCKET_PROTOCOL],
            "v5.channel.k8s.io",
            "a watch echoes any subprotocol"
        );
    }
}
