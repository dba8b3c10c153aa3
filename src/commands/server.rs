//! `piecework server`: runs the control plane until it receives a signal.
//!
//! Writes `DIR/kubeconfig`, and prints a `ready` line once clients can use the server.

use std::io::Write;

use piecework_apiserver::{HistoryMode, NodeLossTolerations};
use piecework_jobs::{state::notice_need::find_need, verdict::check_retirement};

use crate::{
    cli::{ServerOptions, devices::read_visible_gpus},
    control_plane::{
        ControlPlane,
        config::ControlPlaneConfig,
        content::{ContentConfig, ContentLocation},
        history::HistoryConfig,
        history_location::SharedHistory,
    },
    data_dir::{self, reserve},
    host::default_node_name,
    node::{orphans, ownership, shutdown::is_host_shutting_down},
    personal::{
        gpus, idle,
        record::{ServerRecord, ServerState},
        unit,
    },
    process::signals,
};

/// Runs the server until a shutdown signal arrives, or until a personal server is idle.
///
/// # Errors
///
/// Fails if the flags are inconsistent, or if a component fails to start, exits unexpectedly or
/// cannot be stopped.
pub async fn execute(options: ServerOptions) -> anyhow::Result<()> {
    let mut shutdown = signals::listen_for_shutdown()?;
    let state_dir = data_dir::prepare(options.data_dir)?;
    let store = options.store.to_config("")?;
    let saved_name = ownership::saved_node_name(&state_dir)?.filter(|_| !options.no_agent);
    let name = options.node_name.or(saved_name).unwrap_or_else(default_node_name);
    let shared = options.store.history_database.zip(options.store.content_store.clone());
    let shared = shared.map(|(database, bucket)| SharedHistory { database, bucket });
    let mut config = ControlPlaneConfig {
        image_dir: state_dir.join("images"),
        devices: options.node.devices.to_config(&state_dir, options.team.is_some()),
        history: Some(HistoryConfig {
            shared,
            ..options.history.to_config(&state_dir, HistoryMode::Server)
        }),
        content: ContentConfig {
            location: options
                .store
                .content_store
                .map_or(ContentLocation::DataDir, ContentLocation::Bucket),
            quota_bytes: Some(options.store.content_quota as u64),
            ..ContentConfig::new(&state_dir, HistoryMode::Server)
        },
        state_dir,
        store,
        store_limit: options.store.store_limit,
        memory_limit: options.store.memory_limit,
        listen: options.listen,
        run_agent: !options.no_agent,
        is_single_node: options.personal.is_server,
        controllers: (!options.no_controllers).then(|| piecework_controllers::Options {
            node_monitor_grace_period: options.node_monitor_grace_period,
            node_monitor_period: options.node_monitor_period,
            scheduling_order: options.scheduling_order.into(),
            fair_policy: piecework_controllers::FairPolicy {
                half_life: options.share_half_life,
                max_backfill_delay: options.max_backfill_delay,
            },
            retirement_check: options.personal.is_server.then_some(check_retirement),
            storage_class_aliases: options.storage_class_alias.clone(),
            ..options.jobs.to_controller_options()
        }),
        node_name: name,
        audit_log: options.audit_log,
        housekeeping: options.node.to_housekeeping(options.team.is_some())?,
        team: options.team,
        token_file: options.token_auth_file,
        registries: options.node.registries.to_config(),
        images_from: options.node.engine.images_from,
        runtime: options.node.runtime.clone(),
        host_image: options.node.allow_host_image,
        host_processes: options.node.allow_host_processes,
        lifetime: piecework_runtime::linux::Lifetime::Persistent,
        cni: options.node.cni_paths(),
        rlimits: options.node.default_ulimit.clone(),
        extra_sans: options.tls_san,
        node_ip: options.node_ip,
        agent_port: options.agent_port,
        tolerations: Some(NodeLossTolerations {
            not_ready: options.default_not_ready_toleration_seconds.into(),
            unreachable: options.default_unreachable_toleration_seconds.into(),
        }),
    };
    let is_personal = options.personal.is_server;
    if is_personal {
        // As in a shell, commands can use whatever space is left.
        config.housekeeping.eviction.thresholds.ignore_disks();
        if let Some(variables) = gpus::read(&config.state_dir)? {
            config.devices.visible = read_visible_gpus(|name| variables.get(name).cloned());
        }
    }
    let thresholds = &config.housekeeping.eviction.thresholds;
    config.content.thresholds = config.run_agent.then(|| thresholds.clone());
    config.content.node = config.run_agent.then(|| config.node_name.clone());
    if let Some(group) = &config.team {
        crate::team::warn_about_shared_disk(group, &config.state_dir);
    }
    let image_dir = config.image_dir.clone();
    let directory = config.state_dir.clone();
    let mut control_plane = ControlPlane::start(config).await?;
    let client = control_plane.admin_client();
    super::image::publish_imports(client.clone(), image_dir).await;
    if is_personal {
        ServerRecord::write(&directory, ServerState::Active)?;
        unit::notify_ready();
    } else if let Err(error) = ServerRecord::write(&directory, ServerState::Manual) {
        // Freeing space on a full disk needs a running server.
        tracing::warn!("{error:#}");
    }
    {
        let mut stdout = std::io::stdout().lock();
        // Keep serving even if stdout is closed.
        let _ = writeln!(
            stdout,
            "ready: https://{} (KUBECONFIG={})",
            control_plane.address,
            control_plane.kubeconfig.display()
        );
        let _ = stdout.flush();
    }
    tokio::select! {
        biased;
        () = signals::wait_for_shutdown(&mut shutdown) => {}
        error = control_plane.wait_for_failure() => return Err(error),
        never = reserve::hold(&directory, async || find_need(&client).await) => never,
        () = idle::wait(&client, &directory), if is_personal => {}
    }
    if !options.no_agent && (options.node.shutdown_on_exit || is_host_shutting_down().await) {
        control_plane.begin_host_shutdown(options.node.shutdown_grace_period);
    }
    let running = control_plane.stop(false).await?;
    // Only now can no client add work.
    if is_personal && idle::is_idle(&client).await {
        ServerRecord::write(&directory, ServerState::Idle)?;
    }
    if let Some(message) = orphans::describe(&running, &directory, &options.node.runtime) {
        tracing::warn!("{message}");
    }
    Ok(())
}
