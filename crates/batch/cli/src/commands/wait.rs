//! The `wait` command: watches objects until they meet a condition, are created or are deleted.

use std::{pin::pin, time::Duration};

use futures::StreamExt;
use piecework_api::jsonpath::Template;
use piecework_client::untyped::{
    Failure,
    discovery::Resources,
    object::{SelectedObject, wait_for_deletion},
    watcher::{Change, follow},
};
use piecework_jobs::command::duration::parse_duration;
use serde_json::Value;

use super::select::{Selection, select};
use crate::{Context, options::WaitOptions, target};

/// The default timeout with `--for`, as in kubectl.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// A negative timeout means a week, as in kubectl.
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// A parsed `--for` argument.
#[derive(Debug, Clone, PartialEq)]
pub enum WaitGoal {
    /// A condition type and status, both case-insensitive.
    Condition(String, String),
    /// A JSONPath and its expected first value. `None` accepts any value.
    Path(Template, Option<String>),
    Create,
    Delete,
}

impl WaitGoal {
    /// Parses the value of `--for`.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Usage`] if the condition or its JSONPath is malformed.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        match text.split_once('=') {
            None if text.eq_ignore_ascii_case("delete") => Ok(Self::Delete),
            None if text.eq_ignore_ascii_case("create") => Ok(Self::Create),
            Some(("condition", rest)) if !rest.is_empty() => {
                let (name, value) = rest.split_once('=').unwrap_or((rest, "true"));
                Ok(Self::Condition(name.to_string(), value.to_string()))
            }
            Some(("jsonpath", rest)) if !rest.is_empty() => {
                // The value starts after the path's closing brace, or at the first = outside
                // brackets.
                let end = if rest.starts_with('{') {
                    rest.rfind('}').map(|index| index + 1).ok_or_else(|| {
                        Failure::usage(format!("jsonpath {rest:?} is missing a closing brace"))
                    })?
                } else {
                    rest.find('=').unwrap_or(rest.len())
                };
                let (path, value) = rest.split_at(end);
                let value = match value.strip_prefix('=') {
                    Some("") => {
                        return Err(Failure::usage("jsonpath wait condition has an empty value"));
                    }
                    Some(value) => Some(value.trim_matches(['\'', '"']).to_string()),
                    None if value.is_empty() => None,
                    None => return Err(Failure::usage(format!("unrecognized condition {text:?}"))),
                };
                Ok(Self::Path(Template::parse_relaxed(path)?, value))
            }
            _ => Err(Failure::usage(format!(
                "unrecognized condition {text:?}: use condition=NAME[=VALUE], delete, create or \
                 jsonpath={{PATH}}[=VALUE]"
            ))),
        }
    }

    /// Returns `true` if an existing object meets the goal.
    ///
    /// # Errors
    ///
    /// Fails if the JSONPath cannot be evaluated, or if it selects an object or list for
    /// comparison.
    pub fn is_met(&self, object: &Value) -> Result<bool, Failure> {
        match self {
            Self::Create => Ok(true),
            Self::Delete => Ok(false),
            Self::Condition(name, expected) => {
                let generation = object["metadata"]["generation"].as_i64();
                let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
                Ok(conditions
                    .filter(|c| c["type"].as_str().is_some_and(|t| t.eq_ignore_ascii_case(name)))
                    // Ignore conditions from an older generation.
                    .filter(|c| {
                        !matches!(
                            (c["observedGeneration"].as_i64(), generation),
                            (Some(observed), Some(current)) if observed < current
                        )
                    })
                    .any(|c| {
                        c["status"].as_str().is_some_and(|s| s.eq_ignore_ascii_case(expected))
                    }))
            }
            Self::Path(template, expected) => {
                let object = object.clone().into();
                let values = template.select_values(&object, usize::MAX)?;
                let first = values.first().map(|value| Value::from(*value));
                Ok(match (&first, expected) {
                    (None | Some(Value::Null), _) => false,
                    (Some(_), None) => true,
                    (Some(Value::String(text)), Some(expected)) => text == expected,
                    (Some(Value::Object(_) | Value::Array(_)), Some(_)) => {
                        return Err(Failure::usage(
                            "jsonpath selects an object or a list, which cannot be compared with \
                             a value",
                        ));
                    }
                    (Some(value), Some(expected)) => {
                        *value == **expected
                            || serde_json::from_str::<Value>(expected)
                                .is_ok_and(|expected| expected == *value)
                    }
                })
            }
        }
    }
}

/// Parses the value of `--timeout`.
///
/// # Errors
///
/// Fails if it is not a duration.
pub fn parse_timeout(text: &str) -> Result<Duration, Failure> {
    let parse = |magnitude| {
        parse_duration(magnitude)
            .map_err(|error| Failure::usage(format!("invalid --timeout {text:?}: {error}")))
    };
    Ok(match text.strip_prefix('-') {
        Some(magnitude) => parse(magnitude).map(|_| WEEK)?,
        None => parse(text)?,
    })
}

/// Waits until all selected objects meet the goal.
///
/// # Errors
///
/// Fails if the options are invalid, nothing matches, a request fails or the timeout expires.
pub async fn wait(
    context: &Context,
    condition: &str,
    options: &WaitOptions,
) -> Result<(), Failure> {
    let goal = WaitGoal::parse(condition)?;
    let timeout = options.timeout.as_deref().map_or(Ok(DEFAULT_TIMEOUT), parse_timeout)?;
    let resources = Resources::discover(&context.client).await?;
    // The condition of one Job says nothing about the items of its reruns.
    if let Some(name) = target::find_bare_name(&resources, &options.targets) {
        return Err(Failure::usage(format!(
            "{name:?} is not a resource type; remove --for to wait for a Job and its reruns, or write \
             job/{name} for exactly that object"
        )));
    }
    let selection = Selection {
        targets: &options.targets,
        objects: options.objects.as_deref(),
        selector: options.selector.as_deref(),
        all: options.all,
        all_namespaces: options.all_namespaces,
    };
    let selected = select(context, &resources, &options.scope, selection).await?;
    if selected.is_empty() {
        if goal == WaitGoal::Delete {
            return Ok(());
        }
        return Err(Failure::usage("no matching resources found"));
    }
    let mut failures = Vec::new();
    let start = tokio::time::Instant::now();
    for object in &selected {
        let title = format!("{}/{}", object.resource.plural, object.name);
        let result = if timeout.is_zero() {
            check_once(context, object, &goal).await
        } else {
            match tokio::time::timeout(
                timeout.saturating_sub(start.elapsed()),
                wait_until(context, object, &goal),
            )
            .await
            {
                Ok(result) => result,
                Err(_) => {
                    Err(Failure::usage(format!("timed out waiting for the condition on {title}")))
                }
            }
        };
        match result {
            Ok(WaitOutcome::Met) => context
                .terminal
                .write_result(&format!("{} condition met\n", object.qualified_name()))?,
            Ok(WaitOutcome::Absent) => {}
            Ok(WaitOutcome::NotMet) => {
                failures.push(Failure::usage(format!("condition not met for {title}")))
            }
            Err(failure) => failures.push(failure),
        }
    }
    Failure::combine(failures)
}

/// The result of waiting for one object.
enum WaitOutcome {
    Met,
    NotMet,
    /// The object was already absent with `--for=delete`. kubectl prints nothing in this case.
    Absent,
}

async fn check_once(
    context: &Context,
    object: &SelectedObject,
    goal: &WaitGoal,
) -> Result<WaitOutcome, Failure> {
    match context.client.get(&object.path()).await {
        Ok(found) => Ok(if goal.is_met(&found)? { WaitOutcome::Met } else { WaitOutcome::NotMet }),
        Err(failure) if failure.is_not_found() && *goal == WaitGoal::Delete => {
            Ok(WaitOutcome::Absent)
        }
        Err(failure) if failure.is_not_found() && *goal == WaitGoal::Create => {
            Ok(WaitOutcome::NotMet)
        }
        Err(failure) => Err(failure),
    }
}

async fn wait_until(
    context: &Context,
    object: &SelectedObject,
    goal: &WaitGoal,
) -> Result<WaitOutcome, Failure> {
    if *goal == WaitGoal::Delete {
        return match context.client.get(&object.path()).await {
            Ok(found) => {
                let uid = found["metadata"]["uid"].as_str().unwrap_or_default();
                wait_for_deletion(&context.client, object, uid).await.map(|()| WaitOutcome::Met)
            }
            Err(failure) if failure.is_not_found() => Ok(WaitOutcome::Absent),
            Err(failure) => Err(failure),
        };
    }

    let mut changes = pin!(follow(&context.client, &object.watch_path()));
    while let Some(change) = changes.next().await {
        let present = match change? {
            Change::Listed(items) => {
                items.into_iter().find(|item| item["metadata"]["name"] == *object.name)
            }
            Change::Changed(item) => Some(item),
            Change::Deleted(_) => None,
        };
        match present {
            Some(item) if goal.is_met(&item)? => return Ok(WaitOutcome::Met),
            Some(_) => {}
            None if *goal == WaitGoal::Create => {}
            // This request fails with the server's own NotFound message.
            None => drop(context.client.get(&object.path()).await?),
        }
    }
    Ok(WaitOutcome::NotMet)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_and_evaluates_goals() {
        let job = json!({
            "metadata": {"generation": 2},
            "status": {
                "succeeded": 1,
                "conditions": [
                    {"type": "Complete", "status": "True"},
                    {"type": "Suspended", "status": "False"},
                    {"type": "Old", "status": "True", "observedGeneration": 1}
                ],
            },
        });
        for (text, expected) in [
            ("condition=complete", Some(true)),
            ("condition=Complete=true", Some(true)),
            ("condition=suspended", Some(false)),
            ("condition=Suspended=False", Some(true)),
            ("condition=old", Some(false)),
            ("condition=failed", Some(false)),
            ("jsonpath={.status.succeeded}=1", Some(true)),
            ("jsonpath={.status.succeeded}=2", Some(false)),
            ("jsonpath=.status.succeeded=1", Some(true)),
            ("jsonpath={.status.succeeded}", Some(true)),
            ("jsonpath={.status.failed}", Some(false)),
            ("jsonpath={.status.conditions[?(@.type==\"Complete\")].status}=True", Some(true)),
            ("jsonpath={.status.conditions[7].status}=True", Some(false)),
            ("jsonpath={.status.conditions}=x", None),
            ("create", Some(true)),
            ("delete", Some(false)),
            ("", None),
            ("condition=", None),
            ("jsonpath={.a", None),
            ("jsonpath={.a}=", None),
            ("nonsense", None),
        ] {
            let met = WaitGoal::parse(text).and_then(|goal| goal.is_met(&job)).ok();
            assert_eq!(met, expected, "{text}");
        }
    }
}
