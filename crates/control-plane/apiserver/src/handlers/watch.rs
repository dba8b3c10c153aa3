//! Starts a watch and serves it over HTTP or a WebSocket (spec/api.md 6.4).

use std::{collections::VecDeque, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, header};
use piecework_store::Revision;
use piecework_streaming::{negotiation::negotiate_watch, send_lines};

use super::{Exchange, list, websocket};
use crate::{
    codec::{
        chunks::{ChunkWriter, yield_if_full},
        negotiation::{self, Encoding, ResponseShape},
        render,
    },
    error::ApiResult,
    request::path::ResourcePath,
    storage::{
        keys,
        list_options::{self, ListMode, ListOptions, VersionMatch},
    },
    watch::{
        events::EventWriter,
        pacing::PacedWatch,
        stream::{EventStream, StreamOptions},
    },
};

/// Range of the random timeout for a watch without `timeoutSeconds`, in seconds. The spread keeps
/// clients from reconnecting all at once.
pub const DEFAULT_WATCH_SECONDS: (u64, u64) = (1800, 3600);

/// Upper limit on `timeoutSeconds`.
pub const MAX_WATCH_SECONDS: u64 = 24 * 3600;

/// Where a watch starts.
struct WatchStart {
    /// Changes up to this revision are not sent.
    after: Revision,
    /// Synthetic ADDED events for existing objects.
    initial: VecDeque<Bytes>,
}

pub(crate) async fn watch(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
) -> ApiResult<Response<Body>> {
    let kind = &*path.kind;
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Watch)?;
    let include = render::parse_include(representation, &exchange.request.query)?;
    let mut options = list_options::parse(&exchange.request.query, kind, ListMode::Watch)?;
    if let Some(name) = &path.name {
        options.fields.require_name(name);
    }
    let encoding = negotiation::select_encoding_for_kind(
        &exchange.request.headers,
        representation.kind().unwrap_or(&kind.kind),
    );
    let mut writer = EventWriter::new(
        exchange.state.storage.clone(),
        path.kind.clone(),
        (representation, encoding),
        include,
        options.clone(),
    );
    let prefix = keys::build_prefix(kind, path.namespace.as_deref());
    let pacing = exchange.throttle.open_watch()?.map(PacedWatch::new);
    let start = resolve_start(exchange, path, &options, &mut writer).await?;
    let seconds = options.timeout_seconds.unwrap_or_else(|| {
        exchange.state.identifiers.pick_between(DEFAULT_WATCH_SECONDS.0, DEFAULT_WATCH_SECONDS.1)
    });
    let stream_options = StreamOptions {
        timeout: Duration::from_secs(seconds.min(MAX_WATCH_SECONDS)),
        bookmarks: options.bookmarks,
        catch_up_queue: exchange.throttle.catch_up_queue(),
        pacing,
        stop: exchange.request.stop.clone(),
    };
    let events =
        EventStream::subscribe(writer, prefix, start.after, start.initial, stream_options).await?;
    let chunks = stream::unfold(events, |mut events| async move {
        Some((yield_if_full(events.next().await?).await, events))
    });
    match (negotiate_watch(&exchange.request.headers), exchange.request.upgrade.clone()) {
        (Err(rejection), _) => return Ok(websocket::build_rejection_response(rejection)),
        (Ok(Some(head)), Some(upgrade)) if encoding != Encoding::Protobuf => {
            // An upgraded socket no longer counts as a connection, so count it as a stream.
            let stream = exchange.throttle.open_stream()?;
            let chunks = chunks.inspect(move |_| {
                let _permit = &stream;
            });
            return Ok(websocket::accept(exchange, head, upgrade, |socket| {
                send_lines(socket, chunks)
            }));
        }
        // Fall back to plain HTTP if the connection cannot be upgraded.
        _ => {}
    }
    let mut response = Response::new(Body::from_stream(chunks.map(Ok::<Bytes, !>)));
    let content_type = match encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        Encoding::Json | Encoding::Yaml => "application/json",
    };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    Ok(response)
}

async fn resolve_start(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    options: &ListOptions,
    writer: &mut EventWriter,
) -> ApiResult<WatchStart> {
    let requested = options.revision.unwrap_or(0);
    let replay = match options.send_initial_events {
        Some(true) => true,
        Some(false) => false,
        None => requested == 0,
    };
    if !replay {
        let after =
            if requested == 0 { exchange.state.storage.store.revision().await? } else { requested };
        return Ok(WatchStart { after, initial: VecDeque::new() });
    }
    let unpaged = ListOptions {
        limit: 0,
        version_match: Some(VersionMatch::NotOlderThan),
        ..options.clone()
    };
    let mut initial = ChunkWriter::default();
    let list_meta = list::visit_throttled(exchange, path, &unpaged, &mut |item| {
        initial.write(|out| writer.write_added(item, out))
    })
    .await?;
    if options.send_initial_events == Some(true) && options.bookmarks {
        initial.write(|out| out.extend(writer.encode_bookmark(list_meta.revision, true)));
    }
    Ok(WatchStart {
        after: list_meta.revision,
        initial: exchange.throttle.track_chunks(initial.finish()).collect(),
    })
}
