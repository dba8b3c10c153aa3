//! From the Pod object to what the runtime takes: environment, process, resources, volumes, one `ContainerSpec`.
//!
//! In: the Pod, the image's config, the ConfigMaps and Secrets it names. Out: values, or the reason why a container cannot be made.
//! Never: I/O; a silent omission (what is not built is refused by `supported`).

pub mod claims;
pub mod container;
pub mod dns;
pub mod downward;
pub mod environment;
pub mod expand;
pub mod mount_options;
pub mod process;
pub mod projected;
pub mod required_volumes;
pub mod sandbox;
pub mod sources;
pub mod supported;
pub mod token;
pub mod volumes;

/// A container that cannot be made as the Pod asks: `CreateContainerConfigError` with this message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// Why there is no specification of a container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unmade {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Something that a volume is made of is not there, or not yet: upstream lets the Pod wait for it and tells of it in an Event. `step`:
    /// where upstream would notice.
    #[error("MountVolume.{step} failed for volume {volume:?} : {why}")]
    Volume { step: &'static str, volume: String, why: String },
    /// The same of a claim (with its namespace) that gives the Pod no volume.
    #[error(
        "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[], failed to process volumes=[{volume}]: \
         error processing PVC {claim}: {why}"
    )]
    Claim { volume: String, claim: String, why: String },
}

impl Unmade {
    pub fn set_up(volume: &str, why: String) -> Self {
        Unmade::Volume { step: "SetUp", volume: volume.to_owned(), why }
    }
}
