//! Tells whether two digests are one version of an image.
//!
//! The digest of an index also covers its attestations, which differ after every build. Pins keep
//! that digest, because it is the one by which every platform can fetch the image.

use tokio::time::timeout;

use crate::{
    ImageStore,
    engine::EngineImage,
    limits::COMPARISON_TIMEOUT,
    reference::Reference,
    server::ServerImage,
    store::pull::{list_platform_manifests, read_engine_id},
};

/// Returns those of the `earlier` exact names that mean the same image as `current`. What cannot be
/// looked up counts as different.
///
/// With the `store` of the node that runs them, only its platform matters. Otherwise all do.
pub async fn select_same<'a>(
    store: Option<&ImageStore>,
    current: &str,
    earlier: &[&'a str],
) -> Vec<&'a str> {
    let own_id = tokio::sync::OnceCell::new();
    let own_manifests = tokio::sync::OnceCell::new();
    let mut same = Vec::new();
    for &name in earlier {
        let is_same = if let Some(id) = find_id(store, name).await
            && let Some(own) = own_id.get_or_init(|| find_id(store, current)).await
        {
            id == *own
        } else if is_from_registry(store, name).await
            && is_from_registry(store, current).await
            && let Some(own) = own_manifests.get_or_init(|| list_manifests(current)).await
        {
            list_manifests(name).await.as_ref() == Some(own)
        } else {
            false
        };
        same.extend(is_same.then_some(name));
    }
    same
}

/// Returns the digest of the image's configuration, which covers its layers.
async fn find_id(store: Option<&ImageStore>, exact: &str) -> Option<String> {
    match store?.get(exact).await {
        Ok(Some(image)) => Some(image.id),
        _ => read_engine_id(&store?.content, &EngineImage::parse(exact)?).await.ok(),
    }
}

async fn is_from_registry(store: Option<&ImageStore>, exact: &str) -> bool {
    let stored = async { store?.get(exact).await.ok()? }.await;
    stored.is_none_or(|image| image.pulled)
        && exact.contains('@')
        && EngineImage::parse(exact).is_none()
        && ServerImage::parse(exact).is_none()
}

async fn list_manifests(exact: &str) -> Option<Vec<String>> {
    let reference = Reference::parse(exact).ok()?;
    timeout(COMPARISON_TIMEOUT, list_platform_manifests(&reference)).await.ok()?.ok()
}
