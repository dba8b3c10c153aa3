//! `piecework server`: the house until a signal.
//!
//! In: options. Out: `DIR/kubeconfig`, then one `ready` line on stdout. Never: says `ready` before a client could work.

use std::io::Write;

use piecework_apiserver::NodeLossTolerations;

use super::controller_options;
use crate::{
    cli::{ServerOptions, idle_flags},
    control_plane::{ControlPlane, config::Plan},
    data_dir,
    host::node_name,
    node::{ownership, runtime::host_is_shutting_down},
    process::signals,
};

pub async fn execute(options: ServerOptions) -> anyhow::Result<()> {
    if options.no_agent || options.no_controllers {
        idle_flags(std::env::args_os()).iter().for_each(|warning| tracing::warn!("{warning}"));
    }
    let mut shutdown = signals::shutdown()?;
    let state = data_dir::prepare(options.data_dir)?;
    let store = options.store.plan("")?;
    let kept = ownership::kept_name(&state)?.filter(|_| !options.no_agent);
    let name = options.node_name.or(kept).unwrap_or_else(node_name);
    let plan = Plan {
        images: state.join("images"),
        state,
        store,
        store_limit: options.store.store_limit,
        memory_limit: options.store.memory_limit,
        listen: options.listen,
        agent: !options.no_agent,
        controllers: (!options.no_controllers).then(|| piecework_controllers::Options {
            node_monitor_grace_period: options.node_monitor_grace_period,
            node_monitor_period: options.node_monitor_period,
            ..controller_options(&options.jobs)
        }),
        node_name: name,
        audit_log: options.audit_log,
        tokens: options.token_auth_file,
        registries: options.node.registries.to_config(),
        housekeeping: options.node.housekeeping()?,
        runtime: options.node.runtime.clone(),
        host_image: options.node.allow_host_image,
        cni: options.node.cni(),
        rlimits: options.node.default_ulimit.clone(),
        names: options.tls_san,
        node_ip: options.node_ip,
        agent_port: options.agent_port,
        tolerations: Some(NodeLossTolerations {
            not_ready: options.default_not_ready_toleration_seconds.into(),
            unreachable: options.default_unreachable_toleration_seconds.into(),
        }),
    };
    let mut house = ControlPlane::start(plan).await?;
    {
        let mut stdout = std::io::stdout().lock();
        // A closed stdout is no reason to stop serving.
        let _ = writeln!(stdout, "ready: https://{} (KUBECONFIG={})", house.address, house.kubeconfig.display());
        let _ = stdout.flush();
    }
    tokio::select! {
        biased;
        () = signals::raised(&mut shutdown) => {}
        error = house.broken() => return Err(error),
    }
    if !options.no_agent && host_is_shutting_down().await {
        house.begin_host_shutdown(options.node.shutdown_grace_period);
    }
    let left = house.stop(false).await?;
    if left > 0 {
        // Nobody may be reading any more.
        let _ = writeln!(
            std::io::stderr(),
            "{left} containers run on, and the next start finds them; to end them before: kubectl delete cronjobs,jobs,pods --all -A"
        );
    }
    Ok(())
}
