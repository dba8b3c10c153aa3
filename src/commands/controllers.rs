//! `piecework controllers`: the same controllers, pointed at any Kubernetes API server.
//!
//! In: the options, among them a kubeconfig. Out: controllers that work until a signal comes. Never: two processes at work on the same
//! Jobs, unless `--leader-elect=false` allows it.

use std::sync::Arc;

use anyhow::{Context, bail};
use kube::client::retry::RetryPolicy;
use piecework_client::{
    clock::SystemClock,
    throttle::{considerate, unauthorized},
};
use piecework_controllers::Scope;

use super::controller_options;
use crate::{
    cli::ControllersOptions,
    client::{kubeconfig::cluster_of, retry},
    host::process_identity,
    process::signals,
};

pub async fn execute(options: ControllersOptions) -> anyhow::Result<()> {
    let mut shutdown = signals::shutdown()?;
    let direct = retry::client(cluster_of(&options.kubeconfig).await?, RetryPolicy::server_retry())?;
    let client = considerate(direct.clone());
    let scope = if options.all_jobs { Scope::Workloads } else { Scope::ManagedBy(options.managed_by) };
    let clock = Arc::new(SystemClock);
    let controllers = piecework_controllers::Options { scope, ..controller_options(&options.jobs) };
    // The Lease does not wait behind the Jobs.
    let elector =
        options.leader_elect.then(|| piecework_controllers::candidate(&direct, &controllers.scope, clock.clone(), process_identity()));
    let run = async {
        match &elector {
            Some(elector) => piecework_controllers::run_elected(elector, client, clock, controllers).await,
            None => piecework_controllers::run(client, clock, controllers).await,
        }
    };
    tokio::select! {
        biased;
        () = signals::raised(&mut shutdown) => {}
        () = unauthorized(&direct) => bail!("the API server no longer accepts the credentials of the kubeconfig: renew them and start again"),
        () = run => {}
    }
    let Some(elector) = elector else { return Ok(()) };
    // The next one need not wait until the Lease has grown old.
    elector.release().await.context("release the lease")
}
