//! Identifies the kind that an owner reference names.
//!
//! The kind's name alone is ambiguous: a custom resource can also be called `Job`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use piecework_json::Value;

/// A kind in any of its versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupKind<'a> {
    /// Empty for the core group.
    pub group: &'a str,
    pub kind: &'a str,
}

impl GroupKind<'static> {
    pub const CRON_JOB: Self = Self { group: "batch", kind: "CronJob" };
    pub const DEPLOYMENT: Self = Self { group: "apps", kind: "Deployment" };
    pub const JOB: Self = Self { group: "batch", kind: "Job" };
    pub const POD: Self = Self { group: "", kind: "Pod" };
    pub const REPLICA_SET: Self = Self { group: "apps", kind: "ReplicaSet" };
    pub const STATEFUL_SET: Self = Self { group: "apps", kind: "StatefulSet" };
}

impl<'a> GroupKind<'a> {
    /// Takes the group from `api_version`, such as `batch/v1`.
    pub fn new(api_version: &'a str, kind: &'a str) -> Self {
        Self { group: api_version.split_once('/').map_or("", |(group, _)| group), kind }
    }

    /// Returns the kind that `owner` names.
    pub fn from_owner(owner: &'a OwnerReference) -> Self {
        Self::new(&owner.api_version, &owner.kind)
    }

    /// Returns `true` if `owner` names this kind.
    pub fn matches(self, owner: &OwnerReference) -> bool {
        self == GroupKind::from_owner(owner)
    }

    /// Like [`Self::matches`], for a reference in JSON.
    pub fn matches_json(self, owner: &Value) -> bool {
        let [api_version, kind] =
            ["apiVersion", "kind"].map(|field| owner[field].as_str().unwrap_or_default());
        self == GroupKind::new(api_version, kind)
    }

    /// Returns `false` if no CustomResourceDefinition can have this group.
    pub fn may_be_custom(self) -> bool {
        self.group.contains('.')
    }

    /// Returns `KIND`, or `KIND.GROUP` if that could be mistaken for a built-in kind.
    pub fn format_unambiguous(self) -> String {
        let Self { group, kind } = self;
        let is_ambiguous = self.may_be_custom()
            && crate::kinds::preferred_kinds()
                .any(|other| other.kind == kind && other.group != group);
        if is_ambiguous { format!("{kind}.{group}") } else { kind.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn compares_the_group_but_not_the_version() {
        for (api_version, kind, is_job, name) in [
            ("batch/v1", "Job", true, "Job"),
            ("batch/v2", "Job", true, "Job"),
            ("batch/v1", "CronJob", false, "CronJob"),
            ("batch.example.com/v1", "Job", false, "Job.batch.example.com"),
            ("example.com/v1", "Widget", false, "Widget"),
        ] {
            let owner = json!({"apiVersion": api_version, "kind": kind});
            assert_eq!(GroupKind::JOB.matches_json(&owner), is_job, "{owner}");
            assert_eq!(GroupKind::new(api_version, kind).format_unambiguous(), name);
        }
    }
}
