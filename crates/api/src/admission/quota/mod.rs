//! ResourceQuota: what an object uses, which quotas count it, and whether there is room.
//!
//! In: quotas of the namespace, the object before and after a write. Out: the quota's next `status.used`, or why the write is refused.
//! Never: a count of other objects (the caller sums `usage` where a quota was never counted).

use super::pod_resources::{self, Amounts};
use crate::{
    kind::{Kind, QuotaEvaluator},
    meta,
    quality_of_service::QualityOfService,
    quantity::{self, Quantity},
};
use jiff::{SignedDuration, Timestamp};
use piecework_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Kinds of the core group that a quota may name without `count/`.
const PLAIN_COUNTS: &[&str] = &["configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services"];
/// Amounts that each container of a Pod must state when a quota limits them.
const REQUIRED: &[&str] = &["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];
/// Annotation of a quota: UIDs, with commas between, of Pods that are still there and use nothing any more.
pub const WRITTEN_OFF: &str = "piecework.dev/written-off";
/// Pods that a quota writes off at the same time: their UIDs must fit into an annotation.
pub const MAX_WRITTEN_OFF: usize = 4000;

pub(crate) const CLAIM: QuotaEvaluator = QuotaEvaluator {
    add_usage: add_claim_usage,
    is_measured: |name| name == "requests.storage" || name.contains(".storageclass.storage.k8s.io/"),
    has_pod_scopes: false,
};
pub(crate) const SERVICE: QuotaEvaluator =
    QuotaEvaluator { add_usage: add_service_usage, is_measured: |name| name.starts_with("services."), has_pod_scopes: false };
pub(crate) const POD: QuotaEvaluator = QuotaEvaluator {
    add_usage: add_pod_usage,
    is_measured: |name| !name.starts_with("count/") && !PLAIN_COUNTS.contains(&name),
    has_pod_scopes: true,
};

/// The reason a ResourceQuota rejects a write.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    /// The write would exceed a hard limit. Amounts are comma-separated `resource=quantity` pairs.
    #[error("exceeded quota: {quota}, requested: {requested}, used: {used}, limited: {limited}")]
    Exceeded { quota: String, requested: String, used: String, limited: String },
    /// Containers omit a request or limit that the quota restricts.
    #[error("failed quota: {quota}: must specify {}", .missing.join("; "))]
    MissingResources { quota: String, missing: Vec<String> },
}

/// Everything that the object uses, by the names that quotas know.
pub fn usage(kind: &Kind, object: &Value) -> Amounts {
    let mut used = Amounts::from([(format!("count/{}", kind.qualified_resource()), one())]);
    if kind.group.is_empty() && PLAIN_COUNTS.contains(&kind.plural) {
        used.insert(kind.plural.to_owned(), one());
    }
    (kind.strategy.quota.add_usage)(object, &mut used);
    used
}

fn one() -> Quantity {
    Quantity::from_value(1)
}

/// A Pod that has ended uses nothing but its own name.
fn add_pod_usage(pod: &Value, used: &mut Amounts) {
    if crate::pod::says_ended(pod) {
        return;
    }
    used.insert("pods".to_owned(), one());
    for (name, amount) in pod_resources::effective(&pod["spec"], "requests") {
        if matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage") || name.starts_with("hugepages-") {
            used.insert(name.clone(), amount);
        }
        used.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in pod_resources::effective(&pod["spec"], "limits") {
        used.insert(format!("limits.{name}"), amount);
    }
}

fn add_service_usage(service: &Value, used: &mut Amounts) {
    let spec = &service["spec"];
    let ports = spec["ports"].as_array().into_iter().flatten();
    let node_ports = match spec["type"].as_str() {
        // It still gets those that it names.
        Some("LoadBalancer") if spec["allocateLoadBalancerNodePorts"] == false => ports.filter_map(crate::node_port::number).count(),
        Some("NodePort" | "LoadBalancer") => ports.count(),
        _ => return,
    };
    used.insert("services.nodeports".to_owned(), Quantity::from_value(i64::try_from(node_ports).unwrap_or(i64::MAX)));
    if spec["type"] == "LoadBalancer" {
        used.insert("services.loadbalancers".to_owned(), one());
    }
}

fn add_claim_usage(claim: &Value, used: &mut Amounts) {
    let storage = pod_resources::amounts(&claim["spec"]["resources"]["requests"]).get("storage").copied().unwrap_or_default();
    // Whole bytes: a quota with a part of one would not be valid any more.
    let storage = Quantity::from_value(storage.value());
    used.insert("requests.storage".to_owned(), storage);
    if let Some(class) = super::storage_class::named(claim).filter(|class| !class.is_empty()) {
        used.insert(format!("{class}.storageclass.storage.k8s.io/requests.storage"), storage);
        used.insert(format!("{class}.storageclass.storage.k8s.io/persistentvolumeclaims"), one());
    }
}

/// Whether the quota counts this object: without scopes any, with scopes only Pods that fit all of them.
pub fn counts(quota: &Value, kind: &Kind, object: &Value) -> bool {
    let scopes =
        quota["spec"]["scopes"].as_array().into_iter().flatten().map(|scope| (scope.as_str().unwrap_or_default(), "Exists", &Value::Null));
    let selected = quota["spec"]["scopeSelector"]["matchExpressions"].as_array().into_iter().flatten();
    let selected = selected
        .map(|term| (term["scopeName"].as_str().unwrap_or_default(), term["operator"].as_str().unwrap_or_default(), &term["values"]));
    let is_pod = kind.strategy.quota.has_pod_scopes;
    scopes.chain(selected).all(|(scope, operator, values)| is_pod && in_scope(&object["spec"], scope, operator, values))
}

fn in_scope(spec: &Value, scope: &str, operator: &str, values: &Value) -> bool {
    let holds = match scope {
        "Terminating" => !spec["activeDeadlineSeconds"].is_null(),
        "NotTerminating" => spec["activeDeadlineSeconds"].is_null(),
        "BestEffort" => QualityOfService::of_spec(spec) == QualityOfService::BestEffort,
        "NotBestEffort" => QualityOfService::of_spec(spec) != QualityOfService::BestEffort,
        "CrossNamespacePodAffinity" => crosses_namespaces(spec),
        "PriorityClass" => {
            let class = spec["priorityClassName"].as_str().filter(|class| !class.is_empty());
            let listed = class.is_some_and(|class| values.as_array().is_some_and(|values| values.iter().any(|value| value == class)));
            return match operator {
                "In" => listed,
                "NotIn" => !listed,
                "DoesNotExist" => class.is_none(),
                _ => class.is_some(),
            };
        }
        _ => false,
    };
    if operator == "DoesNotExist" { !holds } else { holds }
}

fn crosses_namespaces(spec: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let terms = |list: &str| spec["affinity"][kind][list].as_array().cloned().unwrap_or_default();
        let required = terms("requiredDuringSchedulingIgnoredDuringExecution");
        let preferred = terms("preferredDuringSchedulingIgnoredDuringExecution").into_iter().map(|term| term["podAffinityTerm"].clone());
        required
            .into_iter()
            .chain(preferred)
            .any(|term| !term["namespaceSelector"].is_null() || term["namespaces"].as_array().is_some_and(|list| !list.is_empty()))
    })
}

/// Whether an object of this kind can matter to the quota.
pub fn may_count(quota: &Value, kind: &Kind) -> bool {
    let counted = usage(kind, &Value::Null);
    kind.namespaced() && hard(quota).keys().any(|name| counted.contains_key(name) || (kind.strategy.quota.is_measured)(name))
}

/// Whether Pods that have ended matter to the quota.
pub fn counts_ended(quota: &Value) -> bool {
    hard(quota).contains_key("count/pods")
}

/// The resources that the quota limits.
pub fn hard(quota: &Value) -> Amounts {
    pod_resources::amounts(&quota["spec"]["hard"])
}

/// Whether `status` says how much of everything limited is in use.
pub fn counted(quota: &Value) -> bool {
    let used = &quota["status"]["used"];
    hard(quota).keys().all(|name| !used[name.as_str()].is_null())
}

/// The object's share of what the quota limits; nothing for one that it does not count.
pub fn share(quota: &Value, kind: &Kind, object: Option<&Value>) -> Amounts {
    let Some(object) = object.filter(|object| counts(quota, kind, object)) else { return Amounts::new() };
    let hard = hard(quota);
    // As one that has ended, it still uses its own name.
    let written_off = is_written_off(quota, object);
    usage(kind, object).into_iter().filter(|(name, _)| hard.contains_key(name) && (!written_off || name == "count/pods")).collect()
}

/// Notes which of the namespace's Pods do not count any more, as upstream: those that should have been gone for longer than their grace
/// period. Mostly their node is lost, and whoever replaces them needs the room. The note keeps the rest exact: what such a Pod used is
/// given back now, and not once more when it goes.
pub fn write_off(quota: &mut Value, pods: &[Value], now: Timestamp) {
    let overdue = pods.iter().filter(|pod| !crate::pod::says_ended(pod) && is_overdue(pod, now)).map(meta::uid);
    let uids: Vec<&str> = overdue.take(MAX_WRITTEN_OFF).collect();
    if !uids.is_empty() {
        quota["metadata"]["annotations"][WRITTEN_OFF] = json!(uids.join(","));
    } else if let Some(annotations) = quota.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(WRITTEN_OFF);
    }
}

fn is_overdue(pod: &Value, now: Timestamp) -> bool {
    let metadata = &pod["metadata"];
    let end: Option<Timestamp> = metadata["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
    let grace = SignedDuration::from_secs(metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0));
    end.is_some_and(|end| now.duration_since(end) > grace)
}

fn is_written_off(quota: &Value, object: &Value) -> bool {
    let noted = quota["metadata"]["annotations"][WRITTEN_OFF].as_str().filter(|noted| !noted.is_empty());
    noted.is_some_and(|noted| noted.split(',').any(|uid| uid == meta::uid(object)))
}

/// The whole `status` of a quota for these amounts in use.
pub fn status(quota: &Value, used: &Amounts) -> Value {
    let used = hard(quota).into_keys().map(|name| {
        let amount = used.get(&name).copied().unwrap_or_default();
        let text = print(&name, amount);
        (name, json!(text))
    });
    json!({"hard": quota["spec"]["hard"], "used": used.collect::<Map>()})
}

/// What `status.used` becomes when an object changes from `old` to `new` (None: it is not there). `Ok(None)` when the quota is not
/// concerned.
///
/// # Errors
/// Why there is no room, as the message of a 403 says it.
pub fn charge(quota: &Value, kind: &Kind, old: Option<&Value>, new: Option<&Value>) -> Result<Option<Amounts>, QuotaError> {
    let (before, after) = (share(quota, kind, old), share(quota, kind, new));
    let mut used = pod_resources::amounts(&quota["status"]["used"]);
    let hard = hard(quota);
    let (mut changed, mut exceeded) = (false, Vec::new());
    for name in hard.keys() {
        let amount = |amounts: &Amounts| amounts.get(name).copied().unwrap_or_default();
        let more = Quantity { nano: amount(&after).nano - amount(&before).nano };
        if more.nano == 0 {
            continue;
        }
        changed = true;
        let in_use = amount(&used);
        let sum = Quantity { nano: in_use.plus(more).nano.max(0) };
        if more.nano > 0 && sum > amount(&hard) {
            exceeded.push((name.as_str(), more, in_use, amount(&hard)));
        }
        used.insert(name.clone(), sum);
    }
    if !exceeded.is_empty() {
        let list = |which: fn(&(&str, Quantity, Quantity, Quantity)) -> Quantity| {
            exceeded.iter().map(|row| format!("{}={}", row.0, print(row.0, which(row)))).collect::<Vec<_>>().join(",")
        };
        let (requested, in_use, limited) = (list(|row| row.1), list(|row| row.2), list(|row| row.3));
        return Err(QuotaError::Exceeded { quota: meta::name(quota).to_owned(), requested, used: in_use, limited });
    }
    Ok(changed.then_some(used))
}

/// Refuses a Pod, new to the quota, that the quota counts and whose containers do not state the cpu and memory that it limits: nobody could
/// tell what the Pod uses.
///
/// # Errors
/// What is not stated, and by whom, as the message of a 403 says it.
pub fn stated(quota: &Value, kind: &Kind, pod: &Value) -> Result<(), QuotaError> {
    if !kind.strategy.quota.has_pod_scopes || !counts(quota, kind, pod) {
        return Ok(());
    }
    let spec = &pod["spec"];
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let hard = hard(quota);
    for name in REQUIRED.iter().filter(|name| hard.contains_key(**name)) {
        let (list, resource) = name.split_once('.').unwrap_or(("requests", name));
        if pod_resources::amounts(&spec["resources"][list]).contains_key(resource) {
            continue;
        }
        for field in ["containers", "initContainers"] {
            for container in spec[field].as_array().into_iter().flatten() {
                if container["resources"][list][resource].is_null() {
                    missing.entry(name).or_default().insert(container["name"].as_str().unwrap_or_default());
                }
            }
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let named = |containers: &BTreeSet<&str>| containers.iter().copied().collect::<Vec<_>>().join(",");
    let list: Vec<String> = missing.iter().map(|(name, containers)| format!("{name} for: {}", named(containers))).collect();
    Err(QuotaError::MissingResources { quota: meta::name(quota).to_owned(), missing: list })
}

/// Whether a creation that `before` refused may succeed under `after` (None: the quota is gone): something has become free.
pub fn has_more_room(before: &Value, after: Option<&Value>) -> bool {
    let Some(after) = after else { return true };
    if before["spec"]["scopes"] != after["spec"]["scopes"] || before["spec"]["scopeSelector"] != after["spec"]["scopeSelector"] {
        return true;
    }
    let room = |quota: &Value, name: &str| {
        let used = pod_resources::amounts(&quota["status"]["used"]).get(name).copied().unwrap_or_default();
        hard(quota).get(name).map(|hard| hard.nano - used.nano)
    };
    hard(before).keys().any(|name| match (room(before, name), room(after, name)) {
        (Some(before), Some(after)) => after > before,
        (Some(_), None) => true,
        (None, _) => false,
    })
}

/// Bytes in the binary spelling where that is exact and no longer than the decimal one (a sum does not remember how its parts were
/// written), everything else decimal.
pub(crate) fn print(name: &str, amount: Quantity) -> String {
    let decimal = amount.to_string();
    let bytes = ["memory", "storage", "hugepages-"].iter().any(|part| name.contains(part)) && !name.contains("claims");
    let value = amount.value();
    if !bytes || !amount.whole() || value == 0 || value % 1024 != 0 {
        return decimal;
    }
    let binary = quantity::canonical(&format!("{}Ki", value / 1024)).unwrap_or_else(|_| decimal.clone());
    let digits = |text: &str| text.bytes().filter(u8::is_ascii_digit).count();
    if digits(&binary) <= digits(&decimal) { binary } else { decimal }
}

#[cfg(test)]
mod tests;
