//! Builds the commands that messages suggest.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_client::untyped::ApiClient;
use piecework_explain::text::format_command;

/// Returns the `piecework` command line with `arguments`, for `namespace` on the client's server.
pub fn suggest(client: &ApiClient, namespace: &str, arguments: &[&str]) -> String {
    format_command(arguments, &client.list_scope_arguments(namespace))
}

/// Like [`suggest`], for the namespace of `job`.
pub fn suggest_for(client: &ApiClient, job: &Job, arguments: &[&str]) -> String {
    suggest(client, job.namespace().as_deref().unwrap_or(client.default_namespace()), arguments)
}
