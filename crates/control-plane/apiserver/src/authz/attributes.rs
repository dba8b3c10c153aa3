//! Request attributes used for authorization, and the resulting 403 messages (spec/api.md 6.8).

use piecework_api::{
    selector::FieldSelector,
    status::{Details, Status},
};

use crate::{
    identity::Identity,
    request::{path::ResourcePath, verb::Verb},
    strategy::KindStrategy,
};

/// The action to authorize.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Attributes {
    Resource(ResourceAttributes),
    Path { verb: String, path: String },
}

/// The attributes of a resource request. Empty strings mean unset; an empty namespace means cluster
/// scope or all namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResourceAttributes {
    pub(crate) verb: String,
    pub(crate) group: String,
    pub(crate) resource: String,
    pub(crate) subresource: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The selector of a list or watch. Only the node authorizer uses it.
    pub(crate) field_selector: String,
}

impl ResourceAttributes {
    pub(crate) fn new(verb: &str, path: &ResourcePath, field_selector: Option<&str>) -> Self {
        let kind = &*path.kind;
        let selected_name = || {
            let terms = field_selector.filter(|_| matches!(verb, "list" | "watch"))?;
            FieldSelector::parse(kind, terms)
                .ok()?
                .name()
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
        };
        // As upstream, a Namespace counts as being inside itself, so that a Role in it can grant
        // access to it.
        let namespace =
            if KindStrategy::for_kind(kind).is_namespace { &path.name } else { &path.namespace };
        ResourceAttributes {
            verb: verb.to_owned(),
            group: kind.group.to_string(),
            resource: kind.plural.to_string(),
            subresource: path.subresource.clone().unwrap_or_default(),
            namespace: namespace.clone().unwrap_or_default(),
            // `kubectl wait` and `get NAME -w` list and watch one object, which a rule with
            // `resourceNames` may allow.
            name: path.name.clone().or_else(selected_name).unwrap_or_default(),
            field_selector: field_selector.unwrap_or_default().to_owned(),
        }
    }

    /// Derives attributes from the path of a resource that is not served, such as a custom
    /// resource.
    pub(crate) fn from_unserved_path(verb: Verb, path: &str) -> Option<Self> {
        let segments: Vec<&str> = path.split('/').collect();
        let (group, rest) = match segments.as_slice() {
            ["", "api", _, rest @ ..] => ("", rest),
            ["", "apis", group, _, rest @ ..] => (*group, rest),
            _ => return None,
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, inner @ ..] if !inner.is_empty() => (*namespace, inner),
            _ => ("", rest),
        };
        let (resource, rest) = rest.split_first()?;
        let verb = match verb {
            Verb::Get if rest.is_empty() => Verb::List,
            Verb::Delete if rest.is_empty() => Verb::DeleteCollection,
            verb => verb,
        };
        Some(ResourceAttributes {
            verb: verb.name().to_owned(),
            group: group.to_owned(),
            resource: (*resource).to_owned(),
            subresource: rest.get(1).copied().unwrap_or_default().to_owned(),
            namespace: namespace.to_owned(),
            name: rest.first().copied().unwrap_or_default().to_owned(),
            field_selector: String::new(),
        })
    }

    /// Returns the resource as RBAC rules name it, such as `pods` or `pods/log`.
    pub(crate) fn full_resource(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.clone()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }
}

impl Attributes {
    /// Builds the 403 status that denies this action to `identity`.
    pub(crate) fn forbidden_status(&self, identity: &Identity) -> Status {
        let attributes = match self {
            Attributes::Path { verb, path } => {
                return Status::forbidden_path(&identity.user, verb, path);
            }
            Attributes::Resource(attributes) => attributes,
        };
        let ResourceAttributes { verb, group, resource, namespace, name, .. } = attributes;
        let qualified =
            if group.is_empty() { resource.clone() } else { format!("{resource}.{group}") };
        let subject = if name.is_empty() { qualified } else { format!("{qualified} {name:?}") };
        let scope = if namespace.is_empty() {
            "at the cluster scope".to_owned()
        } else {
            format!("in the namespace {namespace:?}")
        };
        let mut status = Status::failure(
            403,
            "Forbidden",
            format!(
                "{subject} is forbidden: User {:?} cannot {verb} resource {:?} in API group \
                 {group:?} {scope}",
                identity.user,
                attributes.full_resource()
            ),
        );
        status.details = Some(Details {
            name: name.clone(),
            group: group.clone(),
            kind: resource.clone(),
            ..Details::default()
        });
        status
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::request::path::{RequestTarget, parse};

    #[test]
    fn formats_forbidden_messages() {
        let eve = Identity::new("eve", &[]);
        let cases = [
            (
                "/apis/batch/v1/namespaces/default/jobs/pi",
                "jobs.batch \"pi\" is forbidden: User \"eve\" cannot get resource \"jobs\" in API \
                 group \"batch\" in the namespace \"default\"",
            ),
            (
                "/api/v1/namespaces/n/pods/p/log",
                "pods \"p\" is forbidden: User \"eve\" cannot get resource \"pods/log\" in API \
                 group \"\" in the namespace \"n\"",
            ),
            (
                "/api/v1/pods",
                "pods is forbidden: User \"eve\" cannot get resource \"pods\" in API group \"\" \
                 at the cluster scope",
            ),
            (
                "/api/v1/namespaces/n",
                "namespaces \"n\" is forbidden: User \"eve\" cannot get resource \"namespaces\" \
                 in API group \"\" in the namespace \"n\"",
            ),
            (
                "/api/v1/nodes/x",
                "nodes \"x\" is forbidden: User \"eve\" cannot get resource \"nodes\" in API \
                 group \"\" at the cluster scope",
            ),
        ];
        for (path, expected) in cases {
            let RequestTarget::Resource(resource) = parse(&Default::default(), path) else {
                panic!("{path}")
            };
            let status = Attributes::Resource(ResourceAttributes::new("get", &resource, None))
                .forbidden_status(&eve);
            assert_eq!((status.code, status.message.as_str()), (403, expected));
            assert_eq!(status.details.unwrap().kind, resource.kind.plural);
        }
        let unserved = [
            (
                Verb::Create,
                "/apis/kubernetes.dask.org/v1/namespaces/n/daskclusters",
                "daskclusters.kubernetes.dask.org is forbidden: User \"eve\" cannot create \
                 resource \"daskclusters\" in API group \"kubernetes.dask.org\" in the namespace \
                 \"n\"",
            ),
            (
                Verb::Patch,
                "/apis/example.com/v1/things/x/status",
                "things.example.com \"x\" is forbidden: User \"eve\" cannot patch resource \
                 \"things/status\" in API group \"example.com\" at the cluster scope",
            ),
            (
                Verb::Delete,
                "/api/v1/things",
                "things is forbidden: User \"eve\" cannot deletecollection resource \"things\" in \
                 API group \"\" at the cluster scope",
            ),
        ];
        for (verb, path, expected) in unserved {
            let attributes = ResourceAttributes::from_unserved_path(verb, path).unwrap();
            assert_eq!(Attributes::Resource(attributes).forbidden_status(&eve).message, expected);
        }
        for path in ["/apis/example.com/v1", "/metrics", "//api/v1/things"] {
            assert_eq!(ResourceAttributes::from_unserved_path(Verb::Create, path), None, "{path}");
        }
        let path = Attributes::Path { verb: "get".into(), path: "/metrics".into() };
        assert_eq!(
            path.forbidden_status(&eve).message,
            "forbidden: User \"eve\" cannot get path \"/metrics\""
        );
    }
}
