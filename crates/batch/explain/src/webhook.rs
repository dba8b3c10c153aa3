//! Says where an admission webhook that stops a Job is configured, and what to do about it.

use piecework_api::messages::WebhookRejection;

use crate::{StateReason, text::format_command};

/// An admission webhook of the server.
#[derive(Debug, Clone)]
pub struct WebhookSource {
    pub name: String,
    /// Such as `validatingwebhookconfiguration/policy`.
    pub configuration: String,
    /// As `NAMESPACE/NAME`, unless the webhook has a URL.
    pub service: Option<String>,
}

impl WebhookSource {
    /// Returns whether `message` quotes the URL of this webhook's Service.
    fn is_called_in(&self, message: &str) -> bool {
        let service = self.service.as_ref().and_then(|service| service.split_once('/'));
        service
            .is_some_and(|(namespace, name)| message.contains(&format!("//{name}.{namespace}.svc")))
    }
}

/// Returns a note and commands if one of `causes` quotes a webhook's rejection.
pub fn advise(
    causes: &[StateReason],
    sources: &[WebhookSource],
    command_arguments: &[String],
) -> Option<(String, Vec<String>)> {
    let rejection = causes.iter().find_map(|cause| WebhookRejection::parse(&cause.message))?;
    let (WebhookRejection::CallFailed { webhook, .. } | WebhookRejection::Denied { webhook, .. }) =
        rejection;
    // Names are unique only within a configuration: Kueue and JobSet both have `mpod.kb.io`.
    let mut matching = Vec::from_iter(sources.iter().filter(|source| source.name == webhook));
    if let WebhookRejection::CallFailed { reason, .. } = rejection
        && matching.iter().any(|source| source.is_called_in(reason))
    {
        matching.retain(|source| source.is_called_in(reason));
    }
    let names = Vec::from_iter(matching.iter().map(|source| source.configuration.as_str()));
    let location =
        if names.is_empty() { String::new() } else { format!(" of {}", names.join(" or ")) };
    let advice = match rejection {
        WebhookRejection::Denied { .. } => {
            "refused it. Change the template, or ask an administrator for an exemption.".into()
        }
        WebhookRejection::CallFailed { .. } => {
            let service = matching.iter().find_map(|source| source.service.as_ref());
            format!(
                "gave no valid answer. An administrator can repair {}, or delete the \
                 configuration. The request is retried.",
                service.map_or("its server".into(), |name| format!("the Pods of Service {name}"))
            )
        }
    };
    let commands = names.iter().map(|&name| format_command(&["describe", name], command_arguments));
    Some((format!("Webhook {webhook}{location} {advice}"), commands.collect()))
}
