//! State shared by all Pod workers. It is created once at startup and held in an `Arc`.

pub mod events;
pub mod permits;
pub mod root_ca;
pub mod server_latency;
mod shared_reads;
pub mod status_delay;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use permits::Permits;
use piecework_api::node_labels::TEMPORARY_LABEL;
use piecework_client::{clock::Clock, informer::Cache, recorder::Recorder};
use piecework_images::{engine::EngineImage, server::ServerImage};
use piecework_runtime::{Runtime, account::PodAccount};
use root_ca::RootCaCache;
use server_latency::ServerLatency;
use shared_reads::SharedReads;
use status_delay::NewPods;
use tokio::sync::{OnceCell, watch};

use super::{host::stats::DiskSpace, images::Images};
use crate::{
    Options,
    batch::{
        charges::Charges,
        files::{item_cache::ItemCaches, upload_cache::UploadCache},
        history::reporter::Reporter,
        holds::Holds,
    },
    devices::{manager::DeviceManager, meter::GpuMeter},
    eviction::runaways::RunawayChecks,
    host::{info::HostInfo, paths::Paths},
    host_shutdown::HostShutdown,
    network::state::Network,
    pod::observed::PodEviction,
    pressure::state::Pressures,
    registration::COMPONENT,
    resolve::{allocation::Variables, downward::NodeFacts},
    volumes::{host_paths::HostPathChecker, tmpfs::Tmpfs},
};

/// Clients, caches and limits shared by all Pod workers.
pub struct Context {
    pub client: kube::Client,
    /// The Pods of this node.
    pub pods: Cache<Pod>,
    pub runtime: Arc<dyn Runtime>,
    pub images: Images,
    pub uploads: UploadCache,
    pub item_caches: ItemCaches,
    pub charges: Charges,
    pub holds: Arc<Holds>,
    pub devices: DeviceManager,
    pub gpu_meter: GpuMeter,
    pub clock: Arc<dyn Clock>,
    pub recorder: Recorder,
    pub history: Reporter,
    /// The command that starts the runner in a container. It is installed on first use.
    pub runner_command: OnceCell<Vec<String>>,
    pub runner_cache: Option<PathBuf>,
    pub paths: Paths,
    /// Backing storage for volumes populated from API objects.
    pub tmpfs: Tmpfs,
    /// Node values for the downward API. `pod_ip` is filled in per Pod.
    pub facts: NodeFacts,
    pub network: Network,
    pub config_maps: SharedReads<Option<Arc<ConfigMap>>>,
    pub image_tags: SharedReads<Option<ServerImage>>,
    pub engine_images: SharedReads<Option<EngineImage>>,
    pub root_ca: RootCaCache,
    pub host_paths: HostPathChecker,
    /// The name service's last answers, by `NAME:UID`.
    pub accounts: parking_lot::Mutex<BTreeMap<String, PodAccount>>,
    pub permits: Permits,
    /// Pending evictions by Pod UID, watched by the workers.
    pub evictions: watch::Sender<BTreeMap<String, PodEviction>>,
    /// The data disk when each Pod last started a container, which excludes its images.
    pub disk_at_start: parking_lot::Mutex<BTreeMap<String, DiskSpace>>,
    /// Number of new Pods with no status update yet.
    pub new_pods: NewPods,
    pub server_latency: ServerLatency,
    /// Current node pressure conditions.
    pub pressures: watch::Sender<Pressures>,
    /// Maximum number of Pods on the node.
    pub max_pods: u32,
    /// See [`Options::restart_delay_cap`]. In whole seconds, and at least one.
    pub restart_cap_seconds: Option<i64>,
    /// See [`HostInfo::allocatable_memory_bytes`].
    pub allocatable_memory_bytes: i64,
    pub runaway_checks: RunawayChecks,
    /// See [`HostInfo::huge_pages`].
    pub huge_pages: BTreeMap<u64, u64>,
    /// See [`crate::Housekeeping::max_log_bytes`].
    pub max_log_bytes: Option<u64>,
    pub host_shutdown: HostShutdown,
    /// Set for the node of a temporary server, which has no other.
    pub is_only_node: bool,
    /// The agent's own environment, which may describe an allocation.
    pub variables: Variables,
}

impl Context {
    /// Creates the context with empty caches and no pending evictions.
    pub fn new(
        options: &Options,
        host_info: &HostInfo,
        (client, pods): (kube::Client, Cache<Pod>),
        runtime: Arc<dyn Runtime>,
        images: Images,
        clock: Arc<dyn Clock>,
        network: Network,
    ) -> Self {
        let paths = Paths::new(options.data_dir.clone());
        let tmpfs = Tmpfs::new(
            paths.tmpfs_root(),
            options.housekeeping.as_ref().is_some_and(|housekeeping| housekeeping.files_in_memory),
        );
        let recorder =
            Recorder::with_host(client.clone(), COMPONENT, &options.node_name, Arc::clone(&clock));
        let facts = NodeFacts {
            node_name: options.node_name.clone(),
            pod_ip: None,
            host_ip: Some(options.registration.address),
            cpu_millis: host_info.cpus.saturating_mul(1000),
            memory_bytes: host_info.memory_bytes,
            ephemeral_storage_bytes: host_info.storage_bytes,
            volume_drivers: options
                .housekeeping
                .as_ref()
                .map(|housekeeping| housekeeping.volume_drivers.clone())
                .unwrap_or_default(),
        };
        Context {
            pods,
            disk_at_start: Default::default(),
            history: Reporter::open(client.clone(), &paths),
            uploads: UploadCache::open(paths.uploads()),
            item_caches: ItemCaches::new(paths.clone()),
            charges: Charges::default(),
            holds: Arc::clone(&options.holds),
            runner_command: OnceCell::new(),
            runner_cache: options.runner_cache.clone(),
            devices: DeviceManager::new(paths.clone(), options.devices.clone()),
            gpu_meter: GpuMeter::new(clock.now()),
            client,
            runtime,
            images,
            clock,
            recorder,
            paths,
            tmpfs,
            facts,
            network,
            config_maps: SharedReads::default(),
            image_tags: SharedReads::default(),
            engine_images: SharedReads::default(),
            root_ca: RootCaCache::default(),
            host_paths: HostPathChecker::default(),
            accounts: parking_lot::Mutex::default(),
            permits: Permits::default(),
            evictions: watch::Sender::default(),
            new_pods: NewPods::default(),
            server_latency: ServerLatency::default(),
            pressures: watch::Sender::default(),
            max_pods: options.max_pods,
            restart_cap_seconds: options
                .restart_delay_cap
                .map(|cap| i64::try_from(cap.as_secs()).unwrap_or(i64::MAX).max(1)),
            allocatable_memory_bytes: host_info.allocatable_memory_bytes(),
            runaway_checks: RunawayChecks::default(),
            huge_pages: host_info.huge_pages.clone(),
            max_log_bytes: options.housekeeping.as_ref().and_then(|limits| limits.max_log_bytes),
            host_shutdown: options.host_shutdown.clone(),
            is_only_node: options.devices.is_temporary
                && !options.registration.labels.contains_key(TEMPORARY_LABEL),
            variables: std::env::vars_os()
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
                .collect(),
        }
    }

    /// Requests the eviction of a Pod, unless one is already pending.
    pub fn evict(&self, uid: &str, eviction: PodEviction) {
        self.evictions.send_if_modified(|evictions| match evictions.contains_key(uid) {
            true => false,
            false => evictions.insert(uid.to_owned(), eviction).is_none(),
        });
    }

    /// Clears the hold and the pending eviction of a finished or deleted Pod, and what would decide
    /// its blame.
    pub fn forget_pod(&self, uid: &str) {
        self.holds.forget(uid);
        self.gpu_meter.forget(uid);
        self.disk_at_start.lock().remove(uid);
        // No need to wake the workers.
        self.evictions.send_if_modified(|evictions| {
            evictions.remove(uid);
            false
        });
    }
}
