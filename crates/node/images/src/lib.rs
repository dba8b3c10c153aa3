//! A local store of container images.
//!
//! [`ImageStore`] pulls images from registries, imports OCI layouts and Docker archives, and
//! unpacks their layers for overlayfs. Images are untrusted: [`limits`] bounds what is read, and
//! nothing is written outside the store.
//!
//! # Modules
//!
//! - `store`: blobs, the reference index, import, pull and garbage collection.
//! - [`registry`]: the registry client, its configuration and credentials.
//! - [`server`]: the images in a server's content store.
//! - [`engine`]: the images of Docker and Podman.
//! - [`version`]: whether two digests are the same image.
//! - `layers`: decompression and confined unpacking of archives.
//! - `oci`: references, digests, manifests and configurations.
//! - [`host`]: the host's root filesystem as an image.
//!
//! # Examples
//!
//! ```
//! use piecework_images::reference::Reference;
//!
//! assert_eq!(Reference::parse("perl")?.to_string(), "docker.io/library/perl:latest");
//! # Ok::<(), piecework_images::Error>(())
//! ```
//!
//! ```no_run
//! # async fn example() -> Result<(), piecework_images::Error> {
//! let store = piecework_images::ImageStore::open("/var/lib/piecework/images".as_ref())?;
//! let image = store.pull("perl:5.34.0").await?;
//! println!("{} has {} layers", image.id, image.layers.len());
//! # Ok(())
//! # }
//! ```

pub mod engine;
mod error;
pub mod host;
mod image;
mod layers;
pub mod limits;
mod oci;
mod problem;
pub mod registry;
pub mod server;
mod store;
#[cfg(test)]
mod tests;
pub mod version;

pub use error::Error;
pub use image::{Image, ImageConfig};
pub use limits::Meter;
pub use oci::{document::architecture, empty_image::write_empty_layout, reference};
pub use problem::ImageProblem;
pub use store::{
    ImageStore, PinCheck, Removal,
    import::Naming,
    pull::{PullSource, resolve_digest},
};
