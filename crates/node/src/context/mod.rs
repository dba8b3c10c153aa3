//! What all Pod workers share.
//!
//! In: made once by `run`. Out: handles, cheap to clone behind one `Arc`. Never: state of a Pod.

pub mod events;
pub mod permits;
pub mod root_ca;
mod shared_reads;
pub mod status_delay;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use piecework_client::clock::Clock;
use piecework_client::recorder::Recorder;
use piecework_runtime::Runtime;
use tokio::sync::watch;

use super::images::Images;
use crate::Options;
use crate::host::info::Facts;
use crate::host::paths::Paths;
use crate::host_shutdown::HostShutdown;
use crate::network::state::Network;
use crate::pod::observed::Evicted;
use crate::pressure::state::Pressures;
use crate::registration::COMPONENT;
use crate::resolve::downward::NodeFacts;
use crate::volumes::host_paths::HostPaths;
use crate::volumes::tmpfs::Memory;
use crate::volumes::token_pool::SpareVolumes;
use permits::Turns;
use root_ca::Authority;
use shared_reads::SharedReads;
use status_delay::NewPods;

pub struct Context {
    pub client: kube::Client,
    pub runtime: Arc<dyn Runtime>,
    pub images: Images,
    pub clock: Arc<dyn Clock>,
    pub recorder: Recorder,
    pub paths: Paths,
    /// Where volumes are that the API's objects fill.
    pub memory: Memory,
    pub spare_volumes: Arc<SpareVolumes>,
    /// The Pod's address is filled in per Pod.
    pub facts: NodeFacts,
    pub network: Network,
    pub config_maps: SharedReads<Option<Arc<ConfigMap>>>,
    pub authority: Authority,
    pub host_paths: HostPaths,
    pub turns: Turns,
    /// Pods that the node asks to leave, by uid: why. Their workers look.
    pub evictions: watch::Sender<BTreeMap<String, Evicted>>,
    /// New Pods of which nothing was told yet.
    pub new_pods: NewPods,
    /// What the node is short of.
    pub pressures: watch::Sender<Pressures>,
    /// Pods that the node takes.
    pub max_pods: u32,
    pub host_shutdown: HostShutdown,
}

impl Context {
    pub fn new(
        options: &Options,
        machine: &Facts,
        client: kube::Client,
        runtime: Arc<dyn Runtime>,
        images: Images,
        clock: Arc<dyn Clock>,
        network: Network,
    ) -> Self {
        let paths = Paths::new(options.data_dir.clone());
        let memory = Memory::new(paths.memory(), options.housekeeping.as_ref().is_some_and(|keeping| keeping.files_in_memory));
        let recorder = Recorder::on_host(client.clone(), COMPONENT, &options.node_name, Arc::clone(&clock));
        let facts = NodeFacts {
            node_name: options.node_name.clone(),
            pod_ip: None,
            host_ip: Some(options.registration.address),
            cpu_millis: machine.cpus.saturating_mul(1000),
            memory_bytes: machine.memory_bytes,
            ephemeral_storage_bytes: machine.storage_bytes,
        };
        Context {
            client,
            runtime,
            images,
            clock,
            recorder,
            paths,
            spare_volumes: Arc::new(SpareVolumes::new(memory.clone())),
            memory,
            facts,
            network,
            config_maps: SharedReads::default(),
            authority: Authority::default(),
            host_paths: HostPaths::default(),
            turns: Turns::default(),
            evictions: watch::Sender::default(),
            new_pods: NewPods::default(),
            pressures: watch::Sender::default(),
            max_pods: options.max_pods,
            host_shutdown: options.host_shutdown.clone(),
        }
    }

    /// The Pod has to leave this node.
    pub fn evict(&self, uid: &str, evicted: Evicted) {
        self.evictions.send_if_modified(|asked| match asked.contains_key(uid) {
            true => false,
            false => asked.insert(uid.to_owned(), evicted).is_none(),
        });
    }

    /// The Pod is over or gone.
    pub fn forget_eviction(&self, uid: &str) {
        // Nobody needs to look.
        self.evictions.send_if_modified(|asked| {
            asked.remove(uid);
            false
        });
    }
}
