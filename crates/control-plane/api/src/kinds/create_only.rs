//! Kinds that can be created but are never stored: access reviews, identity reviews and bindings
//! (spec/api.md 4.8, 7).

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind, Scope};

const CREATE_ONLY_BASE: Kind = Kind { verbs: &["create"], ..DEFAULT_KIND };
const IDENTITY: Kind =
    Kind { group: Borrowed("authentication.k8s.io"), scope: Scope::Cluster, ..CREATE_ONLY_BASE };
const ACCESS: Kind =
    Kind { group: Borrowed("authorization.k8s.io"), scope: Scope::Cluster, ..CREATE_ONLY_BASE };
const SELF_SUBJECT_REVIEW: Kind = Kind {
    kind: Borrowed("SelfSubjectReview"),
    plural: Borrowed("selfsubjectreviews"),
    singular: Borrowed("selfsubjectreview"),
    definition: "io.k8s.api.authentication.v1.SelfSubjectReview",
    ..IDENTITY
};

pub(super) static CREATE_ONLY: &[Kind] = &[
    Kind {
        kind: Borrowed("Binding"),
        plural: Borrowed("bindings"),
        singular: Borrowed("binding"),
        definition: "io.k8s.api.core.v1.Binding",
        ..CREATE_ONLY_BASE
    },
    SELF_SUBJECT_REVIEW,
    Kind {
        kind: Borrowed("TokenReview"),
        plural: Borrowed("tokenreviews"),
        singular: Borrowed("tokenreview"),
        definition: "io.k8s.api.authentication.v1.TokenReview",
        ..IDENTITY
    },
    // kubectl 1.27 only uses this version.
    Kind { version: Borrowed("v1beta1"), ..SELF_SUBJECT_REVIEW },
    Kind {
        kind: Borrowed("SelfSubjectAccessReview"),
        plural: Borrowed("selfsubjectaccessreviews"),
        singular: Borrowed("selfsubjectaccessreview"),
        definition: "io.k8s.api.authorization.v1.SelfSubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: Borrowed("SubjectAccessReview"),
        plural: Borrowed("subjectaccessreviews"),
        singular: Borrowed("subjectaccessreview"),
        definition: "io.k8s.api.authorization.v1.SubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: Borrowed("LocalSubjectAccessReview"),
        plural: Borrowed("localsubjectaccessreviews"),
        singular: Borrowed("localsubjectaccessreview"),
        scope: Scope::Namespaced,
        definition: "io.k8s.api.authorization.v1.LocalSubjectAccessReview",
        ..ACCESS
    },
    Kind {
        kind: Borrowed("SelfSubjectRulesReview"),
        plural: Borrowed("selfsubjectrulesreviews"),
        singular: Borrowed("selfsubjectrulesreview"),
        definition: "io.k8s.api.authorization.v1.SelfSubjectRulesReview",
        ..ACCESS
    },
];
