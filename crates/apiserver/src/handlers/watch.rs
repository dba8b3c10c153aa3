//! Starts a watch and serves it over HTTP or a WebSocket (spec/api.md 6.4).

use std::{collections::VecDeque, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, header};
use piecework_store::Revision;
use piecework_streaming::{negotiation::messages, send_lines};

use super::{Exchange, list, subresources::streams, websocket};
use crate::{
    codec::{
        chunks::{ChunkWriter, in_turn},
        negotiation::{self, Encoding, Shape},
        render,
    },
    error::Outcome,
    request::path::ResourcePath,
    storage::{
        keys,
        list_options::{self, ListOptions, Purpose, VersionMatch},
    },
    watch::{
        events::EventWriter,
        pacing::PacedWatch,
        stream::{Events, StreamOptions},
    },
};

/// Shortest and longest life of a watch without `timeoutSeconds`, in seconds; spread so that clients do not come back all at once.
pub const DEFAULT_WATCH_SECONDS: (u64, u64) = (1800, 3600);

/// Longest `timeoutSeconds` that is honoured, in seconds.
pub const MAX_WATCH_SECONDS: u64 = 24 * 3600;

/// Where a watch starts.
struct Start {
    /// Changes up to this revision are not sent.
    after: Revision,
    /// Events of what exists already.
    initial: VecDeque<Bytes>,
}

pub(crate) async fn watch(exchange: &Exchange<'_>, path: &ResourcePath) -> Outcome<Response<Body>> {
    let kind = path.kind;
    let representation = negotiation::representation(&exchange.request.headers, Shape::Watch)?;
    let include = render::include(representation, &exchange.request.query)?;
    let mut options = list_options::read(&exchange.request.query, kind, Purpose::Watch)?;
    if let Some(name) = &path.name {
        options.fields.require_name(name);
    }
    let encoding = negotiation::encoding_of(&exchange.request.headers, representation.kind().unwrap_or(kind.kind));
    let mut writer = EventWriter::new(exchange.state.storage.clone(), kind, (representation, encoding), include, options.clone());
    let prefix = keys::collection(kind, path.namespace.as_deref());
    let member = exchange.throttle.open_watch()?.map(PacedWatch::new);
    let start = start(exchange, path, &options, &mut writer).await?;
    let seconds =
        options.timeout_seconds.unwrap_or_else(|| exchange.state.identifiers.between(DEFAULT_WATCH_SECONDS.0, DEFAULT_WATCH_SECONDS.1));
    let stream_options = StreamOptions {
        timeout: Duration::from_secs(seconds.min(MAX_WATCH_SECONDS)),
        bookmarks: options.bookmarks,
        catch_up_queue: exchange.throttle.turns_to_catch_up(),
        pacing: member,
        stop: exchange.request.stop.clone(),
    };
    let events = Events::subscribe(writer, prefix, start.after, start.initial, stream_options).await?;
    let chunks = stream::unfold(events, |mut events| async move { Some((in_turn(events.next().await?).await, events)) });
    match (messages(&exchange.request.headers), exchange.request.upgrade.clone()) {
        (Err(refusal), _) => return Ok(streams::refused(refusal)),
        (Ok(Some(head)), Some(upgrade)) if encoding != Encoding::Protobuf => {
            // Its socket no longer counts among the connections.
            let stream = exchange.throttle.open_stream()?;
            let chunks = chunks.inspect(move |_| {
                let _kept = &stream;
            });
            return Ok(websocket::switch(exchange, head, upgrade, |socket| send_lines(socket, chunks)));
        }
        // Where a connection cannot be upgraded, plain HTTP is what is left.
        _ => {}
    }
    let mut response = Response::new(Body::from_stream(chunks.map(Ok::<Bytes, std::convert::Infallible>)));
    let content_type = match encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        Encoding::Json | Encoding::Yaml => "application/json",
    };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    Ok(response)
}

async fn start(exchange: &Exchange<'_>, path: &ResourcePath, options: &ListOptions, writer: &mut EventWriter) -> Outcome<Start> {
    let wanted = options.revision.unwrap_or(0);
    let replay = match options.send_initial_events {
        Some(true) => true,
        Some(false) => false,
        None => wanted == 0,
    };
    if !replay {
        let after = if wanted == 0 { exchange.state.storage.store.revision().await? } else { wanted };
        return Ok(Start { after, initial: VecDeque::new() });
    }
    let unpaged = ListOptions { limit: 0, version_match: Some(VersionMatch::NotOlderThan), ..options.clone() };
    let mut initial = ChunkWriter::default();
    let listed = list::visit_in_turn(exchange, path, &unpaged, &mut |found| initial.write(|out| writer.added(found, out))).await?;
    if options.send_initial_events == Some(true) && options.bookmarks {
        initial.write(|out| out.extend(writer.bookmark(listed.revision, true)));
    }
    Ok(Start { after: listed.revision, initial: exchange.throttle.unsent(initial.finish()).collect() })
}
