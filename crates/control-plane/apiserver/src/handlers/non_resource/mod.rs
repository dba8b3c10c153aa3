//! Endpoints that serve no objects: discovery, OpenAPI, OpenID, health and version.

pub(crate) mod discovery;
pub(crate) mod health;
pub(crate) mod openapi;
pub(crate) mod openid;
pub(crate) mod version;
