//! The messages about an object or key that a Pod refers to, but that does not exist.

use std::fmt;

/// The kind of an object that a Pod refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReferenceKind {
    Secret,
    ConfigMap,
    ServiceAccount,
    Claim,
    RuntimeClass,
    PriorityClass,
}

impl ReferenceKind {
    pub(super) const ALL: [Self; 6] = [
        Self::Secret,
        Self::ConfigMap,
        Self::ServiceAccount,
        Self::Claim,
        Self::RuntimeClass,
        Self::PriorityClass,
    ];

    /// Returns the value of the object's `kind` field.
    pub fn as_str(self) -> &'static str {
        self.wording().0
    }

    /// Returns the kind, and the text before and after the name of a missing object.
    fn wording(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Secret => ("Secret", "secret \"", "\" not found"),
            Self::ConfigMap => ("ConfigMap", "configmap \"", "\" not found"),
            Self::ServiceAccount => ("ServiceAccount", "serviceaccount \"", "\" not found"),
            Self::Claim => ("PersistentVolumeClaim", "persistentvolumeclaim \"", "\" not found"),
            Self::RuntimeClass => ("RuntimeClass", "RuntimeClass \"", "\" not found"),
            Self::PriorityClass => ("PriorityClass", "no PriorityClass with name ", " was found"),
        }
    }
}

/// The kind and name of an object that admission, the scheduler or a node did not find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingObject<'a>(pub ReferenceKind, pub &'a str);

impl<'a> MissingObject<'a> {
    /// Finds the displayed form anywhere in `message`.
    pub fn parse(message: &'a str) -> Option<Self> {
        ReferenceKind::ALL.into_iter().find_map(|kind| {
            let (_, before, after) = kind.wording();
            Some(Self(kind, message.split_once(before)?.1.split_once(after)?.0))
        })
    }
}

impl fmt::Display for MissingObject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, before, after) = self.0.wording();
        let quoted = format!("{:?}", self.1);
        write!(f, "{before}{}{after}", &quoted[1..quoted.len() - 1])
    }
}

const NO_VARIABLE_KEY: &str = "couldn't find key ";
const NO_SECRET_KEY: &str = "references non-existent secret key: ";
const NO_CONFIG_KEY: &str = "configmap references non-existent config key: ";

/// A key that a Secret or ConfigMap lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingKey<'a> {
    pub kind: ReferenceKind,
    pub key: &'a str,
    /// The namespace and name. The messages about volumes omit them.
    pub object: Option<(&'a str, &'a str)>,
}

impl<'a> MissingKey<'a> {
    /// Finds the displayed form at the end of `message`.
    pub fn parse(message: &'a str) -> Option<Self> {
        let kinds =
            [(ReferenceKind::Secret, NO_SECRET_KEY), (ReferenceKind::ConfigMap, NO_CONFIG_KEY)];
        kinds.into_iter().find_map(|(kind, prefix)| match message.split_once(NO_VARIABLE_KEY) {
            Some((_, rest)) => {
                let (key, object) = rest.split_once(&format!(" in {} ", kind.as_str()))?;
                Some(Self { kind, key, object: Some(object.split_once('/')?) })
            }
            None => Some(Self { kind, key: message.split_once(prefix)?.1, object: None }),
        })
    }
}

impl fmt::Display for MissingKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, key, object } = *self;
        match object {
            Some((namespace, name)) => {
                write!(f, "{NO_VARIABLE_KEY}{key} in {} {namespace}/{name}", kind.as_str())
            }
            None if kind == ReferenceKind::Secret => write!(f, "{NO_SECRET_KEY}{key}"),
            None => write!(f, "{NO_CONFIG_KEY}{key}"),
        }
    }
}
