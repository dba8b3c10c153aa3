//! Creates the Jobs that run `--on-failure` commands, and records how they end. Then deletes the
//! variables that a Job and its notice have run with.

use k8s_openapi::api::{batch::v1::Job, core::v1::Secret};
use kube::api::PropagationPolicy;
use piecework_batch_api::extensions::{NOTICE_FINALIZER, Notice};
use piecework_client::{
    Api,
    informer::{Delta, object_key},
    metadata_only,
    path::find,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    batch::{
        notice::{self, NoticeAction, NoticeState},
        variables,
    },
    job::is_managed,
    ownership::{self, ObjectRef},
};

use super::{WebhookController, add_finalizer};
use crate::{
    informers::Informers,
    worker::Requeue,
    writes::{self, FIELD_MANAGER},
};

pub(super) fn watch(informers: &mut Informers, queue: &Workqueue<String>) {
    let queue = queue.clone();
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        let job = delta.object();
        if ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER)
            || notice::needs_finalizer(job)
            || !variables::list_expired(job).is_empty()
        {
            queue.add(object_key(&job.metadata));
        }
        if let Some(owner) = ownership::controller(&job.metadata).filter(|all| all.kind == "Job") {
            let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
            queue.add(format!("{namespace}/{}", owner.name));
        }
    });
}

impl WebhookController {
    pub(super) async fn sync_notice(&self, key: String) -> kube::Result<Requeue> {
        let cached = self.jobs.get(&key).filter(|job| is_managed(job, &self.settings));
        let Some(mut job) = cached else { return Ok(Requeue::No) };
        let (namespace, name) = key.split_once('/').unwrap_or_default();
        let api: Api<Job> = Api::namespaced(self.client.clone(), namespace);
        let mut named = None;
        if notice::is_due(&job) {
            // The cache may not show the previous step yet.
            let current = find(&api, name).await?;
            let Some(current) = current.filter(|found| found.metadata.uid == job.metadata.uid)
            else {
                return Ok(Requeue::No);
            };
            job = current.into();
            named = find(&api, &notice::format_name(&job)).await?;
        }
        let object = ObjectRef::from_meta(&job.metadata);
        let state = match notice::decide(&job, named.as_ref()) {
            None => return self.delete_variables(&job).await.map(|()| Requeue::No),
            Some(NoticeAction::AddFinalizer) => {
                add_finalizer(&api, &object, NOTICE_FINALIZER).await?;
                return Ok(Requeue::No);
            }
            Some(NoticeAction::RemoveFinalizer) => {
                writes::remove_finalizer(&api, &object, NOTICE_FINALIZER, true).await?;
                return Ok(Requeue::No);
            }
            Some(NoticeAction::Create(notice)) => self.create_notice(&api, &job, &notice).await?,
            Some(NoticeAction::Record(state)) => state,
        };
        self.record(&api, &job, notice::build_condition(&job, &state, self.clock.now())).await?;
        Ok(Requeue::No)
    }

    /// Against other API servers, the controllers have no permission for Secrets.
    async fn delete_variables(&self, job: &Job) -> kube::Result<()> {
        let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        for name in variables::list_expired(job).iter().filter(|_| self.creates_notices) {
            if let Some(secret) = find(&secrets, name).await?
                && variables::is_own(job, &secret.metadata)
            {
                let object = ObjectRef::from_meta(&secret.metadata);
                writes::delete(&secrets, &object, PropagationPolicy::Background).await?;
            }
        }
        Ok(())
    }

    /// Fails only if a retry may help.
    async fn create_notice(
        &self,
        api: &Api<Job>,
        failed: &Job,
        notice: &Notice,
    ) -> kube::Result<NoticeState> {
        if !self.creates_notices {
            return Ok(NoticeState::Refused("it needs a piecework server".into()));
        }
        let namespace = failed.metadata.namespace.as_deref().unwrap_or_default();
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        if let Some(name) = &notice.secret
            && find(&secrets, name).await?.is_none()
        {
            // Its Pod would wait forever.
            return Ok(NoticeState::Refused(format!("its variables (Secret {name}) are gone")));
        }
        let report = (self.options.read_failure)(self.client.clone(), failed.clone()).await;
        let job = notice::build_job(failed, notice, &report.text);
        let job = piecework_codec::from_value(job).map_err(kube::Error::SerdeError)?;
        match metadata_only::create(api, FIELD_MANAGER, &job).await {
            Ok(_) => Ok(NoticeState::Running),
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 413 | 422) => {
                Ok(NoticeState::Refused(status.message))
            }
            Err(error) => Err(error),
        }
    }
}
