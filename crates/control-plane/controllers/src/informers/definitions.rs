//! Reads CustomResourceDefinitions without their schemas, which can take megabytes.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use kube::{
    Client, Error,
    api::{GetParams, ListParams},
    core::Request,
};
use piecework_client::{
    Api,
    informer::{Cache, decoding},
};
use piecework_json::Projection::{self, All, AllBut, Nothing, Only};

use crate::registry::ServedKind;

/// A definition with only the fields in `DEFINITION_FIELDS`.
pub type CustomResourceDefinition = apiextensions::v1::CustomResourceDefinition;

const VERSION_FIELDS: Projection =
    Only(&[("name", All), ("served", All), ("storage", All), ("subresources", All)]);
const DEFINITION_FIELDS: Projection = Only(&[
    // `kubectl apply` copies the schemas into an annotation.
    ("metadata", AllBut(&[("annotations", Nothing), ("managedFields", Nothing)])),
    ("spec", AllBut(&[("conversion", Nothing), ("versions", VERSION_FIELDS)])),
    ("status", All),
]);

pub(super) fn decode(text: &str) -> serde_json::Result<CustomResourceDefinition> {
    decoding::decode(text, DEFINITION_FIELDS)
}

/// Returns the custom kinds according to the cache.
pub fn list_cached_kinds(cache: &Cache<CustomResourceDefinition>) -> Vec<ServedKind> {
    cache.list().iter().filter_map(|definition| ServedKind::from_definition(definition)).collect()
}

/// Returns the custom kinds according to the API server. Only definitions that differ from the
/// cache are downloaded.
pub async fn fetch_kinds(
    client: &Client,
    cache: &Cache<CustomResourceDefinition>,
) -> Result<Vec<ServedKind>, Error> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let listed = api.list_metadata(&ListParams::default()).await?;
    let mut kinds = Vec::new();
    for item in listed.items {
        let name = item.metadata.name.as_deref().unwrap_or_default();
        let kind = match cache.get(name) {
            Some(cached) if cached.metadata.resource_version == item.metadata.resource_version => {
                ServedKind::from_definition(&cached)
            }
            _ => {
                let request = Request::new(api.resource_url())
                    .get(name, &GetParams::default())
                    .map_err(Error::BuildRequest)?;
                let text = client.request_text(request).await?;
                ServedKind::from_definition(&decode(&text).map_err(Error::SerdeError)?)
            }
        };
        kinds.extend(kind);
    }
    Ok(kinds)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn keeps_the_served_kind_but_no_schema() {
        for (served, expected) in
            [([true, true], Some("v2")), ([true, false], Some("v1")), ([false, false], None)]
        {
            let schema = json!({"openAPIV3Schema": {"description": "large"}});
            let definition = json!({
                "metadata": {"annotations": {"applied": "large"}},
                "spec": {
                    "group": "example.com",
                    "versions": [
                        {"name": "v1", "served": served[0], "schema": schema},
                        {"name": "v2", "served": served[1], "storage": true},
                    ],
                },
                "status": {
                    "acceptedNames": {"kind": "Widget", "plural": "widgets"},
                    "conditions": [{"type": "Established", "status": "True"}],
                },
            });
            let definition = decode(&definition.to_string()).unwrap();
            assert!(!format!("{definition:?}").contains("large"));
            let kind = ServedKind::from_definition(&definition);
            assert_eq!(kind.map(|kind| kind.resource.version).as_deref(), expected);
        }
    }
}
