//! PUT of an object or of one of its subresources (spec/api.md 6.2).

use axum::body::Body;
use piecework_api::{decode, meta};

use super::{Exchange, create, write_options};
use crate::{
    codec::{
        body,
        negotiation::{self, Shape},
        render,
        response::Answer,
    },
    error::{Failure, Outcome},
    registry::update::{self, Wanted, Write, check_uid},
    request::{path::ResourcePath, subresource::Part},
};

pub(crate) async fn put(exchange: &Exchange<'_>, path: &ResourcePath, name: &str, part: Part, content: Body) -> Outcome<Answer> {
    let kind = path.kind;
    let options = write_options::read(&exchange.request.query, "UpdateOptions")?;
    let representation = negotiation::representation(&exchange.request.headers, Shape::One)?;
    let bytes = exchange.throttle.read(content).await?;
    let (value, duplicates) = body::object(kind, &exchange.request.headers, &bytes)?;
    let decoded = decode::object(kind, value, duplicates, options.validation)?;
    let write = Write { kind, namespace: path.namespace.as_deref(), name, part, dry_run: options.dry_run, by: &exchange.request.caller };
    let wanted = decoded.object;
    let manager = options.manager(&exchange.request.headers);
    let written = update::write(&exchange.state.registry, &write, Some(&manager), |_| {
        Ok(Wanted { object: wanted.clone(), warnings: Vec::new(), applied: None })
    })
    .await;
    let creates = kind.create_on_update && part == Part::Main && meta::name(&wanted) == name;
    let missing = matches!(&written, Err(Failure::Status(status)) if status.code == 404);
    let created = missing && creates;
    if created {
        // Who has read the object before it was deleted must not bring it back.
        check_uid(kind, name, meta::uid(&wanted), "")?;
    }
    let (object, warnings) = if created { create::put(exchange, &write, wanted, &manager).await? } else { written? };
    let body = render::stored(&exchange.state.storage.clock, kind, &object, representation, &exchange.request.query)?;
    let answer = if created { Answer::created(body) } else { Answer::ok(body) };
    Ok(answer.warned(decoded.warnings).warned(warnings))
}
