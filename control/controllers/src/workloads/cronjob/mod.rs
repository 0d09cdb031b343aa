//! CronJob: creates Jobs on a schedule and deletes old ones.
//!
//! A Job's name and an annotation record the time it was scheduled for, so a leader that dies between
//! creating a Job and writing the status does not cause a second run.

mod plan;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, sync::Arc};

use k8s_openapi::api::batch::v1::{CronJob, Job};
use parking_lot::Mutex;
use skiff_protocol::messages::UnexpectedJob;

use crate::{
    DeleteOptions,
    machinery::{
        self, Client, Error, Key, Object, Outcome, Queue, Severity, Worker, listen, podcontrol::api_message,
    },
};
use plan::{Notice, Plan, plan};

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The last notice of each CronJob, so that one missed run yields one event.
    notices: Mutex<HashMap<Key, Notice>>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.client.caches.cron_jobs.keys();
        worker
            .process(&self.queue, 8, all, |key| self.reconcile(key))
            .await;
    }
}

impl Controller {
    pub fn new(client: Client) -> Self {
        let queue = Arc::new(Queue::default());
        listen::own_keys::<CronJob>(&client.caches, &queue);
        listen::related::<Job>(&client.caches, &queue, |_, old, new| {
            let owner = |job: &Job| {
                Some(Key::new(
                    job.namespace(),
                    &job.controller().filter(|o| o.kind == "CronJob")?.name,
                ))
            };
            old.into_iter().chain(new).filter_map(owner).collect()
        });
        Self {
            client,
            queue,
            notices: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let Some(cron) = caches.cron_jobs.get_key(&key) else {
            self.notices.lock().remove(&key);
            return Ok(None);
        };
        let mut jobs = caches.jobs.owned_by(cron.namespace(), cron.uid());
        // A Job that this controller has deleted is gone, even if the watch has not shown that yet.
        jobs.retain(|job| job.is_terminating() || !caches.jobs.is_deleting(job));
        self.act(&cron, plan(&cron, &jobs, self.client.now())).await
    }

    async fn act(&self, cron: &CronJob, mut plan: Plan) -> Outcome {
        if let Some(notice) = plan.notice
            && self.notices.lock().insert(cron.key(), notice.clone()).as_ref() != Some(&notice)
        {
            self.client
                .event(cron, notice.type_, notice.reason, notice.message);
        }
        self.delete(cron, &plan.replace).await?;
        let mut outcome = Ok(plan.again);
        if let Some(job) = &plan.create {
            match self.client.create(job).await {
                Ok(job) => {
                    let message = format!("Created job {}", job.name());
                    self.client
                        .event(cron, Severity::Normal, "SuccessfulCreate", message);
                    plan::add_active(&mut plan.status, &job);
                }
                Err(error) if error.is_namespace_terminating() => {}
                Err(error) => {
                    let message = format!("Error creating job: {}", api_message(&error));
                    self.client
                        .event(cron, Severity::Warning, "FailedCreate", message);
                    outcome = Err(error);
                }
            }
        }
        let updated = CronJob {
            status: Some(plan.status),
            ..cron.clone()
        };
        match self.client.patch(cron, &updated, "status").await {
            Err(error) if error.is_not_found() => return Ok(None),
            written => written?,
        };
        for (reason, message) in plan.ended {
            self.client.event(cron, Severity::Normal, reason, message);
        }
        for name in plan.unexpected {
            let message = UnexpectedJob(&name).to_string();
            self.client
                .event(cron, Severity::Warning, "UnexpectedJob", message);
        }
        // Only now: until the status is written, these Jobs are the only record of their runs.
        self.delete(cron, &plan.prune).await?;
        outcome
    }

    async fn delete(&self, cron: &CronJob, jobs: &[Arc<Job>]) -> Result<(), Error> {
        for job in jobs {
            let options = DeleteOptions {
                propagation: Some("Background"),
                ..DeleteOptions::default()
            };
            if let Err(error) = self.client.delete(&**job, options).await {
                let message = format!("Error deleting job: {}", api_message(&error));
                self.client
                    .event(cron, Severity::Warning, "FailedDelete", message);
                return Err(error);
            }
            let message = format!("Deleted job {}", job.name());
            self.client
                .event(cron, Severity::Normal, "SuccessfulDelete", message);
        }
        Ok(())
    }
}
