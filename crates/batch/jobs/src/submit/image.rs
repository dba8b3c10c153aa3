//! Fixes the version of the image of a Job made from options (docs/guide/images.md).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::FutureExt;
use k8s_openapi::api::{batch::v1::Job, core::v1::Node};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    history::{Attempt, ContainerRole},
    image_pin::{IMAGE_ANNOTATION, ImagePin},
    items::ItemIndexes,
    sweep::Continuation,
};
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure, append_query, format_warning},
};
use piecework_content::api::SHARED_NAMESPACE;
use piecework_explain::text::{neutralize, shorten};
use piecework_images::{
    Error, ImageStore,
    engine::{Engine, EngineImage, NODE_LABEL},
    host::is_reserved,
    reference::Reference,
    resolve_digest,
    server::ServerImage,
    version::select_same,
};

use crate::{
    object::{
        access::{
            find_annotation, main_container, main_container_mut, remove_annotations, set_annotation,
        },
        fields::is_single_command,
        requests::list_typed,
    },
    submit::request::SubmitRequest,
    sweep::Survey,
};

/// How long a submission to Kubernetes waits for the image's registry, and how long a comparison
/// of images stays silent.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A longer list of indexes is cut.
const MAX_LIST_BYTES: usize = 200;

/// Returns the `--image` of a Job made from options.
fn find_reference(job: &Job) -> Option<&str> {
    main_container(job)
        .image
        .as_deref()
        .filter(|image| is_command(&job.metadata) && !is_reserved(image))
}

fn find_pin(job: &Job) -> Option<&str> {
    ImagePin::find(find_annotation(job, IMAGE_ANNOTATION), find_reference(job)?)
}

/// Pins an unpinned Job to the server's current import. Nodes pin all other images, and also an
/// import if their engine might have the name.
pub(crate) async fn pin_import(client: &ApiClient, job: &mut Job) -> Result<(), Failure> {
    if let Some(pin) = build_import_pin(client, job).await?
        && let Ok(None) = find_engine(client).await
    {
        set_annotation(job, IMAGE_ANNOTATION, pin);
    }
    Ok(())
}

/// Returns the pin to the server's current import, if the Job has none yet.
async fn build_import_pin(client: &ApiClient, job: &Job) -> Result<Option<String>, Failure> {
    let (Some(reference), None) = (find_reference(job), find_pin(job)) else { return Ok(None) };
    let namespace = job.metadata.namespace.as_deref().unwrap_or(client.default_namespace());
    let image = match ServerImage::resolve(&client.kube_client(), namespace, reference).await {
        // The first node does the lookup for a user who may create Jobs but not read tags.
        Err(Error::Server(piecework_content::Error::Refused(_))) => None,
        found => found.map_err(|error| {
            Failure::usage(format!("cannot look up image {reference}: {error}"))
        })?,
    };
    Ok(image.map(|image| ImagePin { reference, exact: &image.to_string() }.to_string()))
}

/// Returns the engine from which a node of the server takes images.
async fn find_engine(client: &ApiClient) -> Result<Option<Engine>, Failure> {
    let selector = format!("{NODE_LABEL},{NODE_LABEL}!=");
    let path = append_query(&cluster_path::<Node>(), &[("labelSelector", &selector)]);
    let nodes = list_typed::<Node>(client, &path).await?;
    Ok(nodes.iter().find_map(|node| node.labels().get(NODE_LABEL)?.parse().ok()))
}

/// Returns the `--image` if each node decides by itself what it means.
fn find_unpinned_tag(job: &Job) -> Option<&str> {
    find_reference(job).filter(|reference| !reference.contains('@') && find_pin(job).is_none())
}

/// Appends the registry's digest to the image of a Job for Kubernetes, and reports the result.
pub(crate) async fn pin_registry_tag(client: &ApiClient, job: &mut Job) {
    let Some(tag) = find_unpinned_tag(job).map(str::to_owned) else { return };
    let Ok(reference) = Reference::parse(&tag) else { return };
    let cause =
        match tokio::time::timeout(RESOLVE_TIMEOUT, resolve_digest(&reference).boxed()).await {
            Ok(Ok(digest)) => {
                main_container_mut(job).image = Some(format!("{tag}@{digest}"));
                return client.inform(&format!("Using the registry's version of {tag} ({digest})"));
            }
            Ok(Err(Error::Denied { .. })) => "denied you access",
            Ok(Err(_)) => "cannot be reached from here or does not have it",
            Err(_) => "did not respond",
        };
    if !is_single_command(job) {
        client.warn(&format!(
            "each node chooses its own version of {tag}, because its registry {cause}; \
             to fix one, use --image {tag}@DIGEST"
        ));
    }
}

/// Returns the main image of a command or a manifest, if its Pods can run different versions.
pub(crate) fn find_movable_tag(job: &Job) -> Option<&str> {
    let image = main_container(job).image.as_deref();
    image.filter(|image| !is_reserved(image) && !image.contains('@') && find_pin(job).is_none())
}

/// The indexes that succeeded with each version of an unpinned image.
#[derive(Default)]
pub struct ImageVersions(BTreeMap<String, BTreeSet<u32>>);

impl ImageVersions {
    /// Notes the image of an attempt of `job` or of one of its reruns.
    pub fn add(&mut self, job: &Job, attempt: &Attempt) {
        if let Some(image) = &attempt.image
            && attempt.container_role == ContainerRole::Main
            && attempt.container == main_container(job).name
            && attempt.exit_code == Some(0)
            && find_movable_tag(job).is_some()
        {
            // Nodes can know one digest under different repositories.
            self.0.entry(strip_repository(image).to_owned()).or_default().extend(attempt.index);
        }
    }

    /// Returns a warning that lists the items by version, if there are several.
    pub fn describe_mixture(&self, job: &Job) -> Option<String> {
        let tag = find_movable_tag(job).filter(|_| self.0.len() > 1)?;
        let mut text = format_warning(format!(
            "the items of job/{} ran different versions of {}:",
            Continuation::from_job(job).name,
            neutralize(tag)
        ));
        for (version, indexes) in &self.0 {
            text.push_str(&format!("\n  {}", neutralize(version)));
            if !indexes.is_empty() {
                let indexes: ItemIndexes = indexes.iter().copied().collect();
                text.push_str(&format!(": {}", shorten(&indexes.to_string(), MAX_LIST_BYTES)));
            }
        }
        Some(text)
    }
}

/// Returns the exact version to which the Job's image is fixed, by a pin or by its name.
fn find_exact(job: &Job) -> Option<&str> {
    find_pin(job).or(find_reference(job).filter(|reference| reference.contains('@')))
}

pub(crate) fn strip_repository(exact: &str) -> &str {
    exact.rsplit('@').next().unwrap_or_default()
}

/// The version of an image that a new Job would run.
pub(crate) struct CurrentImage {
    /// An import has one as a server's content and another on a node, and each build of the same
    /// image can have its own.
    digests: Vec<String>,
    /// The exact name that an earlier build of the same image has in the same place.
    earlier_name: Option<String>,
}

impl CurrentImage {
    /// Finds the image of `job`, and those digests of the runs in `survey` that mean the same.
    pub async fn find(
        client: &ApiClient,
        request: &SubmitRequest,
        job: &Job,
        survey: &Survey,
    ) -> Result<Self, Failure> {
        let directory = request.image_dir.as_deref();
        let store = directory.and_then(|directory| ImageStore::open(directory).ok());
        let names = Self::list_names(client, request, job, store.as_ref()).await?;
        let mut digests = Vec::from_iter(names.iter().map(|name| strip_repository(name)));
        // The oldest comes last, which keeps the evidence of an accepted change the same.
        let mut earlier =
            Vec::from_iter(survey.iter().filter_map(|(it, _)| find_exact(&it.run.job)));
        earlier.dedup();
        let mut earlier_name = None;
        for name in &names {
            earlier.retain(|exact| !digests.contains(&strip_repository(exact)));
            let mut comparing = select_same(store.as_ref(), name, &earlier).boxed();
            let same = match tokio::time::timeout(RESOLVE_TIMEOUT, &mut comparing).await {
                Ok(same) => same,
                Err(_) => {
                    client.inform(&format!("Comparing {name} with the image of earlier results"));
                    comparing.await
                }
            };
            let place = names[0].split('@').next();
            let is_beside = |exact: &&&str| exact.split('@').next() == place;
            earlier_name = same.iter().rfind(is_beside).map(|it| (*it).to_owned()).or(earlier_name);
            digests.extend(same.into_iter().map(strip_repository));
        }
        Ok(Self { digests: digests.into_iter().map(str::to_owned).collect(), earlier_name })
    }

    /// Asks the server or the registry, and the node if that is on this machine. If the node takes
    /// images from an engine, that of this machine comes first.
    async fn list_names(
        client: &ApiClient,
        request: &SubmitRequest,
        job: &Job,
        store: Option<&ImageStore>,
    ) -> Result<Vec<String>, Failure> {
        let mut job = job.clone();
        job.metadata.namespace = Some(request.namespace.clone());
        if !client.is_piecework().await? {
            pin_registry_tag(&client.silence(), &mut job).await;
        } else if let Some(image) = find_in_engine(client, request, &job).await? {
            return Ok(vec![image.to_string()]);
        } else if let Some(pin) = build_import_pin(client, &job).await? {
            set_annotation(&mut job, IMAGE_ANNOTATION, pin);
        }
        let exact = find_exact(&job);
        let mut names = Vec::from_iter(exact.map(str::to_owned));
        // The import of a namespace hides the node's image of that name.
        if exact
            .and_then(ServerImage::parse)
            .is_none_or(|image| image.namespace == SHARED_NAMESPACE)
            && let Some(reference) = find_reference(&job)
            && let Some(store) = store
            && let Ok(Some(exact)) = store.find_exact_name(reference).await
        {
            names.push(exact);
        }
        Ok(names)
    }

    /// Returns `false` if only a node could tell the current version.
    pub fn is_known(&self) -> bool {
        !self.digests.is_empty()
    }

    /// Returns the description and the evidence of a change since the `earlier` Job. If only a node
    /// could tell the current version, or if that is the same image, `job` gets the earlier one.
    pub fn compare(&mut self, earlier: &Job, job: &mut Job) -> Option<(String, String)> {
        let (old, new) = (find_reference(earlier)?, find_reference(job)?.to_owned());
        let before = find_exact(earlier).unwrap_or(old);
        // An image that came from an engine is likely to have been rebuilt.
        let is_built_here = EngineImage::parse(before).is_some();
        let is_rebuilt = self.earlier_name.as_deref() == Some(before);
        if (is_rebuilt || !(self.is_known() || is_built_here))
            && old.split('@').next() == Some(&new)
        {
            main_container_mut(job).image = Some(old.into());
            if let Some(exact) = find_pin(earlier) {
                set_annotation(
                    job,
                    IMAGE_ANNOTATION,
                    ImagePin { reference: old, exact }.to_string(),
                );
            }
            self.digests.push(strip_repository(before).into());
        }
        let is_same = self.digests.iter().any(|digest| digest == strip_repository(before));
        (!is_same).then(|| {
            (format!("the image {new} has changed"), format!("{before} {:?}", self.digests.last()))
        })
    }
}

async fn find_in_engine(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &Job,
) -> Result<Option<EngineImage>, Failure> {
    let Some(reference) = find_reference(job) else { return Ok(None) };
    let engine = match request.images_from {
        // Not every user may list nodes.
        None => find_engine(client).await.ok().flatten(),
        given => given,
    };
    let Some(engine) = engine else { return Ok(None) };
    engine.find(reference).await.map_err(|error| Failure::usage(error.to_string()))
}

/// Gives a rerun the current version of `image`, if set, and reports which version it runs.
pub(crate) fn choose_for_rerun(
    client: &ApiClient,
    job: &mut Job,
    image: Option<&str>,
) -> Result<(), Failure> {
    if let Some(image) = image {
        if find_reference(job).is_none() || is_reserved(image) {
            return Err(Failure::usage(
                "--image can only replace the --image of a command; for a manifest, edit it and use \
                 `piecework run`",
            ));
        }
        Reference::parse(image).map_err(|error| Failure::usage(error.to_string()))?;
        main_container_mut(job).image = Some(image.to_owned());
        remove_annotations(job, &[IMAGE_ANNOTATION]);
    }
    let version = match find_reference(job).and_then(|reference| reference.split_once('@')) {
        Some(_) if image.is_some() => return Ok(()),
        Some((tag, digest)) => (Some(tag), Some(digest)),
        None => (find_reference(job), find_pin(job)),
    };
    match version {
        (Some(reference), Some(exact)) => client.report(&format!(
            "Using the same version of {reference} as before ({exact}); for the current one, add \
             --image {reference}"
        )),
        (Some(reference), None) => {
            client.report(&format!("Using the current version of {reference}"))
        }
        (None, _) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::extensions::COMMAND_ANNOTATION;
    use piecework_client::untyped::Silent;
    use tokio::net::TcpListener;

    use super::*;

    fn build_job(image: &str) -> Job {
        let mut job = Job::default();
        set_annotation(&mut job, COMMAND_ANNOTATION, "true");
        main_container_mut(&mut job).image = Some(image.to_owned());
        job
    }

    #[tokio::test]
    async fn a_tag_gets_its_digest_only_if_the_registry_has_it() {
        let digest = format!("sha256:{}", "1".repeat(64));
        let headers = [("docker-content-digest", digest.clone())];
        let manifest = axum::routing::get(move || std::future::ready(headers.clone()));
        let registry = axum::Router::new().route("/v2/sim/manifests/1", manifest);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = format!("{}/sim", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, registry).await });
        let client = ApiClient::new(kube::Client::new(axum::Router::new(), "default"), Silent);
        for (tag, expected) in [(1, format!("{name}:1@{digest}")), (2, format!("{name}:2"))] {
            let mut job = build_job(&format!("{name}:{tag}"));
            pin_registry_tag(&client, &mut job).await;
            assert_eq!(main_container(&job).image, Some(expected));
        }
    }

    #[test]
    fn names_the_items_of_each_version() {
        let job = build_job("sim:1");
        let mut versions = ImageVersions::default();
        for (index, image) in [(1, "sim@sha256:a"), (3, "alias@sha256:a"), (2, "sim@sha256:b")] {
            assert_eq!(versions.describe_mixture(&job), None);
            let index = Some(index);
            let image = Some(image.to_owned());
            versions.add(&job, &Attempt { index, image, exit_code: Some(0), ..Attempt::default() });
        }
        let warning = versions.describe_mixture(&job).unwrap();
        assert!(warning.ends_with("sim:1:\n  sha256:a: 1,3\n  sha256:b: 2"), "{warning}");
    }
}
