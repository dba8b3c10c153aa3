//! Dynamic access to all served kinds, built-in and custom.

use k8s_openapi::{
    apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{
    Client, Error,
    api::ListParams,
    core::{ApiResource, DynamicObject, GroupVersionKind, PartialObjectMeta},
};
use piecework_api::{
    kinds::{self, Kind},
    owner::GroupKind,
};
use piecework_client::Api;
use piecework_reconcile::definition::can_have_objects;

use crate::limits::{CUSTOM_LIST_PAGE, CUSTOM_READ_TIMEOUT};

/// The metadata of an object of any kind.
pub type OnlyMetadata = PartialObjectMeta<DynamicObject>;

/// A kind, in the version through which the controllers reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedKind {
    pub resource: ApiResource,
    pub is_namespaced: bool,
    pub is_custom: bool,
}

impl ServedKind {
    /// Describes a built-in kind.
    pub fn from_built_in(kind: &Kind) -> Self {
        let name = GroupVersionKind::gvk(&kind.group, &kind.version, &kind.kind);
        ServedKind {
            resource: ApiResource::from_gvk_with_plural(&name, &kind.plural),
            is_namespaced: kind.is_namespaced(),
            is_custom: false,
        }
    }

    /// Returns `None` if no version is served. Prefers the storage version, which is the least
    /// likely to need a conversion webhook.
    pub fn from_definition(definition: &CustomResourceDefinition) -> Option<Self> {
        let served = definition.spec.versions.iter().filter(|version| version.served);
        Self::from_version(definition, &served.min_by_key(|version| !version.storage)?.name)
    }

    /// Returns `None` unless the definition is established.
    pub fn from_version(definition: &CustomResourceDefinition, version: &str) -> Option<Self> {
        let names = definition.status.as_ref()?.accepted_names.as_ref()?;
        let name = GroupVersionKind::gvk(&definition.spec.group, version, &names.kind);
        can_have_objects(definition).then(|| ServedKind {
            resource: ApiResource::from_gvk_with_plural(&name, &names.plural),
            is_namespaced: definition.spec.scope == "Namespaced",
            is_custom: true,
        })
    }

    /// Returns what an owner reference to this kind has to match.
    pub fn group_kind(&self) -> GroupKind<'_> {
        GroupKind { group: &self.resource.group, kind: &self.resource.kind }
    }

    /// Returns `PLURAL.GROUP`, which for a custom kind is the name of its definition.
    pub fn format_resource(&self) -> String {
        format!("{}.{}", self.resource.plural, self.resource.group)
    }

    /// Returns a handle for one namespace, or for all if it is `None` or empty.
    pub fn api(&self, client: &Client, namespace: Option<&str>) -> Api<DynamicObject> {
        match namespace.filter(|namespace| self.is_namespaced && !namespace.is_empty()) {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, &self.resource),
            None => Api::all_with(client.clone(), &self.resource),
        }
    }

    /// Returns `true` if `error` proves that an object does not exist. A custom version that is no
    /// longer served also gives 404, but without naming an object.
    pub fn is_object_missing(&self, error: &Error) -> bool {
        let Error::Api(status) = error else { return false };
        let names_object = status.details.as_ref().is_some_and(|details| !details.name.is_empty());
        status.is_not_found() && (names_object || !self.is_custom)
    }

    /// Awaits a read, with a timeout if it may depend on a conversion webhook.
    pub async fn read<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if !self.is_custom {
            return request.await;
        }
        tokio::time::timeout(CUSTOM_READ_TIMEOUT, request).await.unwrap_or_else(|_| {
            let name = self.format_resource();
            let message = format!("timed out reading {name}; check its conversion webhook");
            Err(Error::Service(message.into()))
        })
    }

    /// Returns the metadata of the objects, and the revision at which they were listed.
    pub async fn list(
        &self,
        client: &Client,
        namespace: Option<&str>,
    ) -> Result<(Vec<ObjectMeta>, Option<u64>), Error> {
        let api = self.api(client, namespace);
        let limit = self.is_custom.then_some(CUSTOM_LIST_PAGE);
        let mut params = ListParams { limit, ..ListParams::default() };
        let mut objects = Vec::new();
        loop {
            let page = self.read(api.list_metadata(&params)).await?;
            for mut object in page.items {
                strip_metadata(&mut object);
                objects.push(object.metadata);
            }
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                let version = page.metadata.resource_version;
                return Ok((objects, version.and_then(|version| version.parse().ok())));
            }
        }
    }
}

/// Drops the large fields, which play no part in deletion.
pub fn strip_metadata(object: &mut OnlyMetadata) {
    let metadata = &mut object.metadata;
    metadata.annotations = None;
    metadata.labels = None;
    metadata.managed_fields = None;
}

/// Returns the built-in kinds that the garbage collector watches. Events are numerous, expire on
/// their own and ignore propagation policies.
pub fn watched_kinds() -> impl Iterator<Item = &'static Kind> {
    kinds::preferred_kinds().filter(|kind| kind.kind != "Event")
}

/// Returns the built-in namespaced kinds in deletion order: Pods first because they use the others,
/// then owners before dependents, and Events last.
pub fn namespaced_kinds() -> Vec<ServedKind> {
    let rank = |kind: &Kind| match (&*kind.group, &*kind.kind) {
        ("", "Pod") => 0,
        ("batch", "CronJob") => 1,
        ("batch", "Job") => 2,
        // An alias of core Events.
        ("events.k8s.io", _) => 5,
        (_, "Event") => 4,
        _ => 3,
    };
    let mut kinds: Vec<&Kind> =
        kinds::preferred_kinds().filter(|kind| kind.is_namespaced() && rank(kind) < 5).collect();
    kinds.sort_by_key(|kind| rank(kind));
    kinds.into_iter().map(ServedKind::from_built_in).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_deleted_first_and_events_last() {
        let kinds = namespaced_kinds();
        let contents: Vec<_> = kinds.iter().map(|kind| kind.resource.kind.as_str()).collect();
        assert_eq!(&contents[..3], ["Pod", "CronJob", "Job"]);
        assert_eq!(contents.last(), Some(&"Event"));
        assert_eq!(contents.iter().filter(|kind| **kind == "Event").count(), 1);
    }
}
