//! Computes a Pod's QoS class from its CPU and memory resources, including init containers (API
//! reference, PodStatus `qosClass`).

use piecework_json::Value;

use crate::quantity::Quantity;

/// A Pod's quality of service class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QualityOfService {
    /// Every container has CPU and memory limits equal to its requests.
    Guaranteed,
    /// Some requests or limits are set, but the Pod is not `Guaranteed`.
    Burstable,
    /// No container has CPU or memory requests or limits.
    BestEffort,
}

/// The request and limit for one resource.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequestAndLimit {
    pub request: Option<Quantity>,
    pub limit: Option<Quantity>,
}

impl QualityOfService {
    /// Returns the value used in `status.qosClass`.
    pub fn as_str(self) -> &'static str {
        match self {
            QualityOfService::Guaranteed => "Guaranteed",
            QualityOfService::Burstable => "Burstable",
            QualityOfService::BestEffort => "BestEffort",
        }
    }

    /// Classifies a Pod by its Pod-level CPU and memory if any are set, and otherwise by those of
    /// its containers.
    pub fn from_resources(
        pod: [RequestAndLimit; 2],
        containers: impl IntoIterator<Item = RequestAndLimit>,
    ) -> Self {
        if pod.iter().any(|amounts| amounts.request.or(amounts.limit).is_some()) {
            Self::classify(pod)
        } else {
            Self::classify(containers)
        }
    }

    fn classify(resources: impl IntoIterator<Item = RequestAndLimit>) -> Self {
        let mut has_resources = false;
        let mut guaranteed = true;
        for RequestAndLimit { request, limit } in resources {
            // A missing request defaults to the limit. Zero counts as unset.
            let [request, limit] =
                [request.or(limit), limit].map(|amount| amount.filter(|amount| amount.nano > 0));
            has_resources |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request == limit;
        }
        match (has_resources, guaranteed) {
            (false, _) => QualityOfService::BestEffort,
            (true, true) => QualityOfService::Guaranteed,
            (true, false) => QualityOfService::Burstable,
        }
    }

    /// Classifies a Pod from its `spec`.
    pub fn from_spec(spec: &Value) -> Self {
        let containers = ["initContainers", "containers"]
            .into_iter()
            .flat_map(|list| spec[list].as_array().into_iter().flatten());
        let amount = |container: &Value, list: &str, resource: &str| {
            container["resources"][list][resource]
                .as_str()
                .and_then(|text| Quantity::parse(text).ok())
        };
        let amounts = |container, resource| RequestAndLimit {
            request: amount(container, "requests", resource),
            limit: amount(container, "limits", resource),
        };
        let cpu_and_memory = |holder| ["cpu", "memory"].map(|resource| amounts(holder, resource));
        Self::from_resources(cpu_and_memory(spec), containers.flat_map(cpu_and_memory))
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn classes() {
        for (resources, class) in [
            (json!([{}]), "BestEffort"),
            (json!([{"limits": {"cpu": "0", "memory": "0"}}]), "BestEffort"),
            (json!([{"requests": {"cpu": "1"}}]), "Burstable"),
            (json!([{"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}]), "Burstable"),
            (json!([{"limits": {"cpu": "1", "memory": "1Gi"}}]), "Guaranteed"),
            (
                json!([{
                    "limits": {"cpu": "1", "memory": "1Gi"},
                    "requests": {"cpu": "1000m", "memory": "1024Mi"},
                }]),
                "Guaranteed",
            ),
            (
                json!([
                    {
                        "limits": {"cpu": "1", "memory": "1Gi"},
                        "requests": {"cpu": "1", "memory": "1Gi"},
                    },
                    {}
                ]),
                "Burstable",
            ),
            (
                json!([{
                    "limits": {"cpu": "2", "memory": "1Gi"},
                    "requests": {"cpu": "1", "memory": "1Gi"},
                }]),
                "Burstable",
            ),
            (
                json!([{"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "0"}}]),
                "Burstable",
            ),
        ] {
            let containers: Vec<Value> = resources
                .as_array()
                .into_iter()
                .flatten()
                .map(|r| json!({"resources": r}))
                .collect();
            assert_eq!(
                QualityOfService::from_spec(&json!({"containers": containers})).as_str(),
                class,
                "{resources}"
            );
        }
        let pod_level =
            json!({"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}, "containers": [{}]});
        assert_eq!(QualityOfService::from_spec(&pod_level), QualityOfService::Guaranteed);
    }
}
