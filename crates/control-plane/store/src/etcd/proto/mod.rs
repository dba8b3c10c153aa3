//! etcd v3 messages, generated from `proto/etcd.proto` by `cargo xtask protos`.

#[allow(missing_docs, clippy::all)]
#[rustfmt::skip]
mod generated;

pub(super) use generated::request_op::Request;
pub use generated::*;

// gRPC method paths.
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(super) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

impl From<Request> for RequestOp {
    fn from(request: Request) -> Self {
        RequestOp { request: Some(request) }
    }
}

/// Returns the revision in a response header, or 0 if the header is missing.
pub(super) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
