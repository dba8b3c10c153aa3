//! Kinds that can be created but are never stored: access reviews, identity reviews and bindings
//! (spec/api.md 4.8, 7).

use super::{DEFAULT_KIND, Kind, Scope};

const CREATE_ONLY_BASE: Kind = Kind { verbs: &["create"], ..DEFAULT_KIND };
const IDENTITY: Kind =
    Kind { group: "authentication.k8s.io", scope: Scope::Cluster, ..CREATE_ONLY_BASE };
const ACCESS: Kind =
    Kind { group: "authorization.k8s.io", scope: Scope::Cluster, ..CREATE_ONLY_BASE };
const SELF_SUBJECT_REVIEW: Kind = Kind {
    kind: "SelfSubjectReview",
    plural: "selfsubjectreviews",
    singular: "selfsubjectreview",
    definition: "io.k8s.api.authentication.v1.SelfSubjectReview",
    ..IDENTITY
};

pub(super) static CREATE_ONLY: &[Kind] = &[
    Kind {
        kind: "Binding",
        plural: "bindings",
        singular: "binding",
        definition: "io.k8s.api.core.v1.Binding",
        ..CREATE_ONLY_BASE
    },
    SELF_SUBJECT_REVIEW,
    Kind {
        kind: "TokenReview",
        plural: "tokenreviews",
        singular: "tokenreview",
        definition: "io.k8s.api.authentication.v1.TokenReview",
        ..IDENTITY
    },
    // kubectl 1.27 only uses this version.
    Kind { version: "v1beta1", ..SELF_SUBJECT_REVIEW },
    Kind {
        kind: "SelfSubjectAccessReview",
        plural: "selfsubjectaccessreviews",
        singular: "selfsubjectaccessreview",
        definition: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: "SubjectAccessReview",
        plural: "subjectaccessreviews",
        singular: "subjectaccessreview",
        definition: "io.k8s.api.authorization.v1.SubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: "LocalSubjectAccessReview",
        plural: "localsubjectaccessreviews",
        singular: "localsubjectaccessreview",
        scope: Scope::Namespaced,
        definition: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: "SelfSubjectRulesReview",
        plural: "selfsubjectrulesreviews",
        singular: "selfsubjectrulesreview",
        definition: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        ..ACCESS
    },
];
