//! Fetches the ConfigMaps, Secrets and tokens that a container or a volume needs.
//!
//! In: names. Out: their data; what does not exist is left out (whether that is an error, `resolve` decides).
//! Never: a cache (values are read at the start of a container, and again when a volume is renewed), but for `authority`; data in a log.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use kube::api::PostParams;
use piecework_api::volume_binding::{not_made_for, own_claim_name};
use piecework_client::Api;
use piecework_client::path::find;

use crate::context::Context;
use crate::context::root_ca;
use crate::resolve::claims;
use crate::resolve::sources::{Sources, Wanted, WantedToken};
use crate::resolve::token::renewal;
use crate::volumes::atomic_writer;

/// The account of a Pod that names none.
const DEFAULT_ACCOUNT: &str = "default";

/// The data of everything wanted, from the Pod's namespace.
pub async fn fetch(context: &Context, pod: &Pod, wanted: &Wanted) -> Result<Sources, kube::Error> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut sources = Sources::default();
    for name in &wanted.config_maps {
        if let Some(found) = config_map(context, namespace, name).await? {
            let mut data: BTreeMap<String, Vec<u8>> =
                found.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone().into_bytes())).collect();
            let binary = found.binary_data.iter().flatten();
            sources.binary.extend(binary.clone().map(|(key, _)| (name.clone(), key.clone())));
            data.extend(binary.map(|(key, value)| (key.clone(), value.0.clone())));
            sources.config_maps.insert(name.clone(), data);
        }
    }
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), namespace);
    for name in &wanted.secrets {
        if let Some(found) = find(&secrets, name).await? {
            let data = found.data.unwrap_or_default().into_iter().map(|(key, value)| (key, value.0)).collect();
            sources.secrets.insert(name.clone(), data);
        }
    }
    for name in &wanted.claims {
        sources.volumes.insert(name.clone(), volume(context, namespace, name, None).await?);
    }
    for name in wanted.own_claims.iter().map(|volume| own_claim_name(pod.metadata.name.as_deref().unwrap_or_default(), volume)) {
        let found = volume(context, namespace, &name, Some(pod)).await?;
        sources.volumes.insert(name, found);
    }
    let is_somewhere = |volume: &PersistentVolume| volume.spec.as_ref().is_some_and(|spec| spec.node_affinity.is_some());
    if sources.volumes.values().flatten().any(is_somewhere) {
        let nodes: Api<Node> = Api::all(context.client.clone());
        sources.node = nodes.get_opt(&context.facts.node_name).await?.unwrap_or_default();
    }
    let may_be_there = !wanted.has_no_tokens_yet;
    for wanted in &wanted.tokens {
        let content = match may_be_there.then(|| good(context, pod, wanted)).flatten() {
            Some(content) => content,
            None => token(context, pod, wanted).await?,
        };
        sources.tokens.insert((wanted.volume.clone(), wanted.path.clone()), content);
    }
    Ok(sources)
}

/// The volume behind a claim, or why there is none for the Pod. `owner`: whom the claim must have been made for.
async fn volume(
    context: &Context,
    namespace: &str,
    claim: &str,
    owner: Option<&Pod>,
) -> Result<Result<PersistentVolume, String>, kube::Error> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), namespace);
    let Some(found) = find(&claims, claim).await? else {
        return Ok(Err(format!("failed to fetch PVC from API server: persistentvolumeclaims {claim:?} not found")));
    };
    if let Some(why) = owner.and_then(|pod| not_made_for(&found, pod)) {
        return Ok(Err(why));
    }
    // That of a claim that is not bound may be none of this node's business.
    let name = match claims::volume_name(&found) {
        Ok(name) => name,
        Err(why) => return Ok(Err(why)),
    };
    let volumes: Api<PersistentVolume> = Api::all(context.client.clone());
    Ok(match find(&volumes, name).await? {
        Some(volume) => claims::bound(&found, volume),
        None => Err(format!("failed to fetch PV {name} from API server: persistentvolumes {name:?} not found")),
    })
}

async fn config_map(context: &Context, namespace: &str, name: &str) -> Result<Option<Arc<ConfigMap>>, kube::Error> {
    let of_authority = name == root_ca::NAME;
    if of_authority && let Some(known) = context.authority.known(namespace) {
        return Ok(Some(known));
    }
    let config_maps: Api<ConfigMap> = Api::namespaced(context.client.clone(), namespace);
    let read = async { Ok::<_, kube::Error>(find(&config_maps, name).await?.map(Arc::new)) };
    let found = context.config_maps.get(&format!("{namespace}/{name}"), read).await?;
    if let Some(found) = found.as_ref().filter(|_| of_authority) {
        context.authority.remember(namespace, found);
    }
    Ok(found)
}

/// The token that is in the file already, while it need not be replaced.
fn good(context: &Context, pod: &Pod, wanted: &WantedToken) -> Option<Vec<u8>> {
    // Not handed to another thread: the file lies in memory, and is not there before the Pod's first start.
    let path = context.paths.files(pod.metadata.uid.as_deref().unwrap_or_default()).join(&wanted.volume);
    let content = atomic_writer::read(&path, &wanted.path)?;
    let now = context.clock.now();
    (renewal(&content, now)? > now).then_some(content)
}

/// A new token of the Pod's account, bound to the Pod.
async fn token(context: &Context, pod: &Pod, wanted: &WantedToken) -> Result<Vec<u8>, kube::Error> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).filter(|name| !name.is_empty());
    let accounts: Api<ServiceAccount> = Api::namespaced(context.client.clone(), namespace);
    let request = TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: wanted.audience.clone().map(|audience| vec![audience]),
            expiration_seconds: wanted.expiration_seconds,
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Pod".to_owned()),
                name: pod.metadata.name.clone(),
                uid: pod.metadata.uid.clone(),
            }),
            ..TokenRequestSpec::default()
        }),
        ..TokenRequest::default()
    };
    let answer = accounts.create_token_request(account.unwrap_or(DEFAULT_ACCOUNT), &PostParams::default(), &request).await?;
    Ok(answer.status.and_then(|status| status.token).map(String::into_bytes).unwrap_or_default())
}
