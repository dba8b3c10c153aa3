//! Subresources with their own handlers, such as `pods/log` and `serviceaccounts/token`.

mod admission;
pub(crate) mod binding;
pub(crate) mod eviction;
pub(crate) mod log;
pub(crate) mod proxy;
mod proxy_links;
pub(crate) mod streams;
pub(crate) mod token_request;
