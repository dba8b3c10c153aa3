//! Fixes the version of the image of a Job made from options (docs/images.md).

use k8s_openapi::api::batch::v1::Job;
use piecework_api::image_pin::{IMAGE_ANNOTATION, ImagePin};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_images::{Error, host::is_reserved, reference::Reference, server::ServerImage};

use crate::{
    access::{
        find_annotation, main_container, main_container_mut, remove_annotations, set_annotation,
    },
    fields::is_command_job,
};

/// Returns the `--image` of a Job made from options.
fn find_reference(job: &Job) -> Option<&str> {
    main_container(job).image.as_deref().filter(|image| is_command_job(job) && !is_reserved(image))
}

fn find_pin(job: &Job) -> Option<&str> {
    ImagePin::find(find_annotation(job, IMAGE_ANNOTATION), find_reference(job)?)
}

/// Pins an unpinned Job to the server's current import. Nodes pin all other images.
pub(crate) async fn pin_import(client: &ApiClient, job: &mut Job) -> Result<(), Failure> {
    let (Some(reference), None) = (find_reference(job), find_pin(job)) else { return Ok(()) };
    let namespace = job.metadata.namespace.as_deref().unwrap_or(client.default_namespace());
    let image = match ServerImage::resolve(&client.kube_client(), namespace, reference).await {
        // The first node does the lookup for a user who may create Jobs but not read tags.
        Err(Error::Server(piecework_content::Error::Refused(_))) => None,
        found => found.map_err(|error| {
            Failure::usage(format!("cannot look up image {reference}: {error}"))
        })?,
    };
    if let Some(image) = image {
        let pin = ImagePin { reference, exact: &image.to_string() }.to_string();
        set_annotation(job, IMAGE_ANNOTATION, pin);
    }
    Ok(())
}

/// Gives a rerun the current version of `image`, if set, and reports which version it runs.
pub(crate) fn choose_for_rerun(
    client: &ApiClient,
    job: &mut Job,
    image: Option<&str>,
) -> Result<(), Failure> {
    if let Some(image) = image {
        if find_reference(job).is_none() || is_reserved(image) {
            return Err(Failure::usage("--image can only replace the --image of the earlier Job"));
        }
        Reference::parse(image).map_err(|error| Failure::usage(error.to_string()))?;
        main_container_mut(job).image = Some(image.to_owned());
        remove_annotations(job, &[IMAGE_ANNOTATION]);
    }
    match (find_reference(job), find_pin(job)) {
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
