//! The kinds that a CustomResourceDefinition adds (spec/custom-resources.md 4).

use std::sync::Arc;

use piecework_json::Value;

use super::{
    CustomStrategy, DEFAULT_KIND, DEFAULT_STRATEGY, Kind, KindRef, SCALE_SUBRESOURCE, STATUS,
    SchemaId, Strategy,
};
use crate::{
    custom::{CustomDefinition, CustomVersion},
    validation::meta::metadata,
};

/// The hooks that do not depend on the definition.
static STRATEGY: Strategy = Strategy {
    prepare_status_update: keep_metadata,
    warn_on_create: |object| metadata::warn_about_finalizers(object, &Value::Null),
    ..DEFAULT_STRATEGY
};

/// Returns one kind for each served version, highest priority first.
pub fn from_definition(definition: &Arc<CustomDefinition>) -> Vec<KindRef> {
    let served = definition.versions.iter().filter(|version| version.served);
    served.map(|version| build_kind(definition, version).into()).collect()
}

impl Kind {
    /// Returns another version of a custom kind, whether or not it is served.
    pub fn with_version(&self, version: &str) -> Option<Kind> {
        let definition = &self.custom.as_ref()?.definition;
        Some(build_kind(definition, definition.version(version)?))
    }
}

fn build_kind(definition: &Arc<CustomDefinition>, version: &Arc<CustomVersion>) -> Kind {
    let CustomDefinition { uid, generation, names, .. } = &**definition;
    let schema_id = format!("{uid}/{generation}/{}/{}", version.name, names.kind);
    Kind {
        group: definition.group.clone().into(),
        version: version.name.clone().into(),
        kind: names.kind.clone().into(),
        plural: names.plural.clone().into(),
        singular: names.singular.clone().into(),
        scope: definition.scope,
        subresources: match (version.has_status, version.scale.is_some()) {
            (true, true) => &[STATUS, SCALE_SUBRESOURCE],
            (true, false) => &[STATUS],
            (false, true) => &[SCALE_SUBRESOURCE],
            (false, false) => &[],
        },
        unconditional_update: false,
        has_generation: true,
        is_older_version: (definition.versions.iter().find(|other| other.served))
            .is_none_or(|preferred| preferred.name != version.name),
        strategy: &STRATEGY,
        custom: Some(Arc::new(CustomStrategy {
            definition: definition.clone(),
            version: version.clone(),
            schema_id: SchemaId::Custom(schema_id.into()),
        })),
        ..DEFAULT_KIND
    }
}

/// Unlike that of a built-in kind, `/status` cannot change labels or other metadata.
fn keep_metadata(new: &mut Value, old: &Value) {
    new["metadata"] = old["metadata"].clone();
}
