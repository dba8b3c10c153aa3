//! `piecework controllers`: runs the controllers against any Kubernetes API server.
//!
//! Leader election keeps a single instance active, unless `--leader-elect=false` is set.

use std::sync::Arc;

use anyhow::{Context, bail};
use kube::client::retry::RetryPolicy;
use piecework_client::{
    clock::SystemClock,
    throttle::{wait_until_unauthorized, with_limits},
};
use piecework_controllers::Scope;

use crate::{
    cli::ControllersOptions,
    client::{
        kubeconfig::{convert_kubeconfig, read_kubeconfig},
        retry,
    },
    host::generate_process_identity,
    process::signals,
};

/// Runs the controllers until a shutdown signal arrives.
pub async fn execute(options: ControllersOptions) -> anyhow::Result<()> {
    let mut shutdown = signals::listen_for_shutdown()?;
    let kubeconfig = read_kubeconfig(Some(&options.kubeconfig), options.context.as_deref())?;
    let config = convert_kubeconfig(kubeconfig).await.context("cannot use the kubeconfig")?;
    let unthrottled = retry::build_client(config, RetryPolicy::server_retry())?;
    let client = with_limits(unthrottled.clone());
    let scope =
        if options.all_jobs { Scope::Workloads } else { Scope::ManagedBy(options.managed_by) };
    let clock = Arc::new(SystemClock);
    let controllers =
        piecework_controllers::Options { scope, ..options.jobs.to_controller_options() };
    // Use the unthrottled client, so that Lease renewals do not queue behind Job requests.
    let elector = options.leader_elect.then(|| {
        piecework_controllers::create_elector(
            &unthrottled,
            &controllers.scope,
            clock.clone(),
            generate_process_identity(),
        )
    });
    let run = async {
        match &elector {
            Some(elector) => {
                piecework_controllers::run_elected(elector, client, clock, controllers).await
            }
            None => piecework_controllers::run(client, clock, controllers).await,
        }
    };
    tokio::select! {
        biased;
        () = signals::wait_for_shutdown(&mut shutdown) => {}
        () = wait_until_unauthorized(&unthrottled) => bail!("the API server no longer accepts the kubeconfig's credentials; \
             renew them and restart"),
        () = run => {}
    }
    let Some(elector) = elector else { return Ok(()) };
    // Release the Lease so that a successor need not wait for it to expire.
    elector.release().await.context("failed to release the leader lease")
}
