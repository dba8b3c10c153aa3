//! The quality of service class of a Pod (API reference, PodStatus `qosClass`).
//!
//! In: what each container asks of CPU and memory. Out: the class. Never: a container passed over; init containers count too.

use crate::quantity::Quantity;
use piecework_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QualityOfService {
    /// Every container limits both and requests as much.
    Guaranteed,
    Burstable,
    /// No container asks for either.
    BestEffort,
}

/// What a container says of one resource.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked {
    pub request: Option<Quantity>,
    pub limit: Option<Quantity>,
}

impl QualityOfService {
    pub fn as_str(self) -> &'static str {
        match self {
            QualityOfService::Guaranteed => "Guaranteed",
            QualityOfService::Burstable => "Burstable",
            QualityOfService::BestEffort => "BestEffort",
        }
    }

    /// CPU and memory of the Pod as a whole, which decide if it names any, and those of each container.
    pub fn of(pod: [Asked; 2], containers: impl IntoIterator<Item = Asked>) -> Self {
        if pod.iter().any(|asked| asked.request.or(asked.limit).is_some()) { Self::of_all(pod) } else { Self::of_all(containers) }
    }

    fn of_all(all: impl IntoIterator<Item = Asked>) -> Self {
        let (mut any, mut guaranteed) = (false, true);
        for Asked { request, limit } in all {
            // A missing request is as high as the limit; one of 0 is a request for nothing.
            let [request, limit] = [request.or(limit), limit].map(|amount| amount.filter(|amount| amount.nano > 0));
            any |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request == limit;
        }
        match (any, guaranteed) {
            (false, _) => QualityOfService::BestEffort,
            (true, true) => QualityOfService::Guaranteed,
            (true, false) => QualityOfService::Burstable,
        }
    }

    /// Of a Pod's `spec`.
    pub fn of_spec(spec: &Value) -> Self {
        let containers = ["initContainers", "containers"].into_iter().flat_map(|list| spec[list].as_array().into_iter().flatten());
        let amount = |container: &Value, list: &str, resource: &str| {
            container["resources"][list][resource].as_str().and_then(|text| Quantity::parse(text).ok())
        };
        let asked =
            |container, resource| Asked { request: amount(container, "requests", resource), limit: amount(container, "limits", resource) };
        let both = |holder| ["cpu", "memory"].map(|resource| asked(holder, resource));
        Self::of(both(spec), containers.flat_map(both))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    #[test]
    fn classes() {
        for (resources, class) in [
            (json!([{}]), "BestEffort"),
            (json!([{"limits": {"cpu": "0", "memory": "0"}}]), "BestEffort"),
            (json!([{"requests": {"cpu": "1"}}]), "Burstable"),
            (json!([{"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}]), "Burstable"),
            (json!([{"limits": {"cpu": "1", "memory": "1Gi"}}]), "Guaranteed"),
            (json!([{"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}}]), "Guaranteed"),
            (json!([{"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}}, {}]), "Burstable"),
            (json!([{"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "1", "memory": "1Gi"}}]), "Burstable"),
            (json!([{"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "0"}}]), "Burstable"),
        ] {
            let containers: Vec<Value> = resources.as_array().into_iter().flatten().map(|r| json!({"resources": r})).collect();
            assert_eq!(QualityOfService::of_spec(&json!({"containers": containers})).as_str(), class, "{resources}");
        }
        let whole = json!({"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}, "containers": [{}]});
        assert_eq!(QualityOfService::of_spec(&whole), QualityOfService::Guaranteed);
    }
}
