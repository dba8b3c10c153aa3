//! Warns about volumes whose driver a node has not mapped to a directory.

use piecework_api::{
    driver_volume::{DRIVERS_ANNOTATION, DriverVolume},
    meta,
};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{
    error::ApiResult,
    storage::lookup,
    strategy::{KindStrategy, PodSecurity},
};

pub(super) async fn warn(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<Vec<String>> {
    let volumes = find_new_volumes(review, object).unwrap_or_default();
    if volumes.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = lookup::list_objects(&review.admission.storage, "v1", "Node", None).await?;
    let describe = |(name, volume): (&str, DriverVolume)| {
        let node = nodes.iter().find(|node| !has_driver(&node.object, &volume.driver))?;
        Some(format!(
            "volume {name:?} needs the driver {}, which node {} lacks, so Pods that mount it will \
             wait there; {}",
            volume.driver,
            meta::name(&node.object),
            volume.suggest_mapping()
        ))
    };
    Ok(volumes.into_iter().filter_map(describe).collect())
}

/// Returns the volumes that need a driver, with their names, if a user has set or changed any.
fn find_new_volumes<'a>(
    review: &AdmissionReview<'_>,
    object: &'a Value,
) -> Option<Vec<(&'a str, DriverVolume)>> {
    let template = match KindStrategy::for_kind(review.kind).pod_security? {
        _ if meta::controller(object).is_some() => return None,
        PodSecurity::Pod => "",
        PodSecurity::Template(pointer) => pointer,
        PodSecurity::NamespaceLabels => return None,
    };
    let pointer = format!("{template}/spec/volumes");
    let volumes = object.pointer(&pointer)?.as_array()?.iter();
    let parse = |volume: &'a Value| Some((volume["name"].as_str()?, DriverVolume::parse(volume)?));
    review.changes(object, &pointer).then(|| volumes.filter_map(parse).collect())
}

fn has_driver(node: &Value, driver: &str) -> bool {
    let drivers = node["metadata"]["annotations"][DRIVERS_ANNOTATION].as_str();
    drivers.is_some_and(|drivers| drivers.split(',').any(|name| name == driver))
}
