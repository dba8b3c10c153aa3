//! DELETE of an object or a collection (spec/api.md 4.5, 6.6).

use axum::body::Body;
use futures::future::join_all;
use http::{Response, StatusCode};
use piecework_api::{kinds::Kind, meta, status::Status};

use super::{Exchange, delete_options};
use crate::{
    codec::{
        list_writer::ListWriter,
        negotiation::{self, Encoding, Representation, Shape},
        render,
        response::{self, Answer, Content},
    },
    error::{Failure, Outcome},
    registry::delete::{Deleted, remove},
    request::path::ResourcePath,
    storage::{
        deletion::{self, DELETIONS_AT_ONCE},
        keys,
        list_options::{self, Purpose},
        raw_deletion, scan,
    },
};

pub(crate) async fn delete(exchange: &Exchange<'_>, path: &ResourcePath, name: &str, content: Body) -> Outcome<Answer> {
    let kind = path.kind;
    let representation = negotiation::representation(&exchange.request.headers, Shape::One)?;
    let bytes = exchange.throttle.read(content).await?;
    let options = delete_options::read(&exchange.request.headers, &exchange.request.query, &bytes)?;
    let deleted = remove(&exchange.state.registry, &exchange.request.caller, kind, path.namespace.as_deref(), name, &options).await?;
    let answer = if deleted.removed_at.is_some() && !kind.delete_returns_object {
        let status = Status::success(kind, name, meta::uid(&deleted.object));
        Answer::ok(piecework_json::to_value(status).map_err(|error| Status::internal(error.to_string()))?)
    } else {
        Answer::ok(render_deleted(&deleted, exchange, kind, representation)?)
    };
    let pending = deleted.removed_at.is_none() && options.orphan_dependents == Some(false);
    let code = if pending { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(Answer { code, ..answer }.warned(deleted.warnings))
}

/// Deletes everything that the selectors match; answers with what was there, as it was before.
pub(crate) async fn delete_collection(exchange: &Exchange<'_>, path: &ResourcePath, content: Body) -> Outcome<Response<Body>> {
    let kind = path.kind;
    if kind.namespaced() && path.namespace.is_none() {
        return Err(Status::method_not_allowed("deletecollection", kind).into());
    }
    let mut writer = ListWriter::new(exchange.request, kind, exchange.state.storage.now())?;
    let bytes = exchange.throttle.read(content).await?;
    let options = delete_options::read(&exchange.request.headers, &exchange.request.query, &bytes)?;
    let list_options = list_options::read(&exchange.request.query, kind, Purpose::List)?;
    let (namespace, mut names) = (path.namespace.as_deref(), Vec::new());
    let listed = scan::visit(&exchange.state.storage, kind, namespace, &list_options, &mut |found| {
        names.push(keys::name(&found.entry.key).to_owned());
        writer.add(found)
    })
    .await?;
    let mut warnings = Vec::new();
    for names in names.chunks(DELETIONS_AT_ONCE) {
        let removals = names.iter().map(|name| remove(&exchange.state.registry, &exchange.request.caller, kind, namespace, name, &options));
        for removal in join_all(removals).await {
            match removal {
                Ok(done) => warnings.extend(done.warnings.into_iter().filter(|warning| !warnings.contains(warning)).collect::<Vec<_>>()),
                Err(Failure::Status(status)) if status.code == 404 => {}
                Err(failure) => return Err(failure),
            }
        }
    }
    let mut response = writer.finish(&listed)?;
    response::warn(response.headers_mut(), &warnings);
    Ok(response)
}

fn render_deleted(deleted: &Deleted, exchange: &Exchange<'_>, kind: &Kind, representation: Representation) -> Outcome<Content> {
    let is_json = || negotiation::encoding_of(&exchange.request.headers, representation.kind().unwrap_or(kind.kind)) == Encoding::Json;
    let written = deleted
        .undecoded
        .as_ref()
        .filter(|_| is_json())
        .and_then(|entry| raw_deletion::last_state(kind, entry, entry.mod_revision, deleted.removed_at?));
    if let Some(content) = written.and_then(|object| render::written(object, representation)) {
        return Ok(content);
    }
    let mut object = deleted.undecoded.as_ref().map_or_else(|| Ok(deleted.object.clone()), |entry| keys::decode(kind, entry))?;
    if let Some(removed_at) = deleted.removed_at {
        deletion::mark_removed(kind, &mut object, removed_at);
    }
    Ok(render::one(&exchange.state.storage.clock, kind, object, representation, &exchange.request.query)?.into())
}
