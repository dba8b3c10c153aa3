//! Wakes Jobs when their ServiceAccount is created (spec/api.md 6.12).
//!
//! Pod creation fails until the account exists. This only shortens the normal retry backoff.

use k8s_openapi::api::{batch::v1::Job, core::v1::ServiceAccount};
use piecework_client::{
    informer::{Delta, object_key},
    workqueue::Workqueue,
};
use piecework_reconcile::job::conditions;

use crate::informers::Informers;

/// Index of unfinished Jobs by the `namespace/name` of their ServiceAccount.
const BY_ACCOUNT: &str = "account";

/// Registers the index and the ServiceAccount handler.
pub fn watch(informers: &mut Informers, queue: &Workqueue<String>) {
    informers.jobs.informer.add_index(BY_ACCOUNT, |job: &Job| {
        if conditions::is_finished(job) { Vec::new() } else { vec![account_key(job)] }
    });
    let queue = queue.clone();
    let jobs = informers.jobs.cache.clone();
    informers.service_accounts.informer.add_handler(move |delta: &Delta<ServiceAccount>| {
        let Delta::Added(account) = delta else { return };
        for key in jobs.keys_by_index(BY_ACCOUNT, &object_key(&account.metadata)) {
            queue.add(key);
        }
    });
}

fn account_key(job: &Job) -> String {
    let template = job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    let name = template.and_then(|pod| pod.service_account_name.as_deref()).unwrap_or("default");
    [job.metadata.namespace.as_deref().unwrap_or_default(), "/", name].concat()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use kube::{Client, api::PostParams};
    use piecework_client::{Api, backoff::RetryLimits};
    use serde_json::{Value, json};

    use super::*;
    use crate::{Tasks, job::applier_tests::start_api_server};

    #[tokio::test]
    async fn a_new_account_wakes_the_jobs_that_use_it() {
        let (router, _directory) = start_api_server().await;
        let client = Client::new(router, "default");
        let jobs: Api<Job> = Api::default_namespaced(client.clone());
        let job = |name: &str, account: Value| {
            let spec = json!({
                "restartPolicy": "Never",
                "serviceAccountName": account,
                "containers": [{"name": "c", "image": "i"}],
            });
            piecework_codec::from_value(
                json!({"metadata": {"name": name}, "spec": {"template": {"spec": spec}}}),
            )
            .unwrap()
        };
        for (name, account) in
            [("plain", Value::Null), ("waiting", json!("builder")), ("other", json!("tester"))]
        {
            jobs.create(&PostParams::default(), &job(name, account)).await.unwrap();
        }
        let queue: Workqueue<String> = Workqueue::new(RetryLimits {
            base: Duration::from_secs(1),
            cap: Duration::from_secs(1),
        });
        let mut informers = Informers::new(&client);
        let mut tasks = Tasks::default();
        watch(&mut informers, &queue);
        let cached = informers.jobs.cache.clone();
        let accounts = informers.service_accounts.cache.clone();
        informers.run(&mut tasks);
        cached.synced().await;
        accounts.synced().await;
        let api: Api<ServiceAccount> = Api::default_namespaced(client.clone());
        for name in ["builder", "tester"] {
            let account = piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap();
            api.create(&PostParams::default(), &account).await.unwrap();
        }
        // The account `default` may have been listed before the Jobs were, or after.
        let mut woken = Vec::new();
        while woken.len() < 2 {
            let key = queue.get().await;
            queue.done(&key);
            woken.extend(Some(key).filter(|key| key != "default/plain"));
        }
        assert_eq!(woken, ["default/waiting", "default/other"]);
    }
}
