//! Keeps the plan current, and reconciles each namespace when it is due.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::StreamExt as _;
use serde::Deserialize;
use skiff_control_client::{Api, WatchEvent};
use tokio::{
    sync::watch,
    task::{self, JoinError, JoinSet},
    time::{Instant, sleep_until},
};
use tracing::Instrument as _;

use crate::{
    Settings,
    error::Error,
    issuer::{Issuer, challenges},
    objects::{SECRETS, STATE_TYPE},
    plan::{Inputs, Plan, plan},
    renewals,
};

/// The delay before a new plan, so that objects which are applied together share a plan and an order.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The most namespaces that are reconciled at once.
const MAX_RECONCILES: usize = 8;
/// The delay before a namespace's next reconcile after an error of the API server.
const RETRY_DELAY: Duration = Duration::from_secs(10);

type Outcome = Result<Option<Duration>, Error>;

/// Orders and renews certificates until it is dropped. Only the leader may run it.
pub async fn run(api: Arc<dyn Api>, settings: Arc<Settings>) {
    let mut inputs = Inputs::new(api.clone());
    let mut secrets = api
        .watch(SECRETS, |json| {
            json.contains("kubernetes.io/tls") || json.contains(STATE_TYPE)
        })
        .fuse();
    let current = watch::Sender::new(Plan::new());
    let issuer = Arc::new(Issuer::new(api.clone(), settings.clone(), current.subscribe()));
    let mut queue = Queue::default();
    // The former leader may have left challenges for a namespace that is gone by now.
    match challenges::namespaces(&*api).await {
        Ok(namespaces) => {
            for namespace in namespaces {
                queue.schedule(&namespace, Duration::ZERO);
            }
        }
        Err(error) => tracing::warn!(%error, "cannot look for abandoned ACME challenges"),
    }
    let mut plan_at = None;
    let mut has_plan = false;
    loop {
        let next = queue.next();
        tokio::select! {
            () = inputs.changed() => {
                plan_at.get_or_insert_with(|| Instant::now() + SETTLE_TIME);
            }
            Some(()) = at(plan_at.map(|time| (time, ()))) => {
                let new = inputs.complete().map(|inputs| plan(&inputs, &settings.config.domains));
                plan_at = None;
                has_plan = new.is_some();
                if let Some(new) = new {
                    let old = current.send_replace(new);
                    queue.schedule_differences(&old, &current.borrow());
                }
            }
            Some(events) = secrets.next() => {
                for event in &events {
                    queue.schedule_secret(event, &current.borrow());
                }
            }
            Some(namespace) = at(next), if has_plan => queue.start(namespace, issuer.clone()),
            Some(ended) = queue.reconciles.join_next_with_id() => queue.finish(ended),
        }
    }
}

/// Sleeps until the timer's instant, and returns its value. Returns `None` at once without a timer.
async fn at<T>(timer: Option<(Instant, T)>) -> Option<T> {
    let (time, value) = timer?;
    sleep_until(time).await;
    Some(value)
}

#[derive(Default)]
struct Queue {
    due: HashMap<String, Instant>,
    running: HashMap<task::Id, String>,
    reconciles: JoinSet<Outcome>,
}

impl Queue {
    fn schedule(&mut self, namespace: &str, delay: Duration) {
        let time = Instant::now() + delay;
        let due = self.due.entry(namespace.to_owned()).or_insert(time);
        *due = time.min(*due);
    }

    fn schedule_differences(&mut self, old: &Plan, new: &Plan) {
        for namespace in old.keys().chain(new.keys()) {
            if old.get(namespace) != new.get(namespace) {
                self.schedule(namespace, Duration::ZERO);
            }
        }
    }

    fn schedule_secret(&mut self, event: &WatchEvent, plan: &Plan) {
        #[derive(Deserialize)]
        struct Secret {
            metadata: Metadata,
        }
        #[derive(Deserialize)]
        struct Metadata {
            namespace: String,
            name: String,
        }
        match event {
            WatchEvent::Listing => {}
            // A list does not tell which Secrets were deleted.
            WatchEvent::Synced => self.schedule_differences(&Plan::new(), plan),
            WatchEvent::Applied(json) | WatchEvent::Deleted(json) => {
                // A Secret that cannot be decoded here is examined at the next recheck.
                let Ok(Secret { metadata }) = serde_json::from_slice(json) else {
                    return;
                };
                if let Some(requests) = plan.get(&metadata.namespace)
                    && requests.by_secret.contains_key(&metadata.name)
                {
                    self.schedule(&metadata.namespace, SETTLE_TIME);
                }
                // A namespace may have ended its requests while no controller ran. Without a reconcile, its
                // order history would go on saying that certificates are due.
                if metadata.namespace == renewals::NAMESPACE
                    && let Some(namespace) = metadata.name.strip_prefix(renewals::HISTORY_PREFIX)
                    && !plan.contains_key(namespace)
                {
                    self.schedule(namespace, SETTLE_TIME);
                }
            }
        }
    }

    /// Returns the idle namespace that is due first, unless [`MAX_RECONCILES`] reconciles are running.
    fn next(&self) -> Option<(Instant, String)> {
        let idle = self
            .due
            .iter()
            .filter(|(namespace, _)| !self.running.values().any(|busy| busy == *namespace));
        let (namespace, time) = idle.min_by_key(|(_, time)| **time)?;
        (self.running.len() < MAX_RECONCILES).then(|| (*time, namespace.clone()))
    }

    fn start(&mut self, namespace: String, issuer: Arc<Issuer>) {
        self.due.remove(&namespace);
        let name = namespace.clone();
        let span = tracing::info_span!("reconcile", controller = "acme", key = %namespace);
        let reconcile = async move { issuer.reconcile(&name).await };
        let task = self.reconciles.spawn(reconcile.instrument(span));
        self.running.insert(task.id(), namespace);
    }

    fn finish(&mut self, ended: Result<(task::Id, Outcome), JoinError>) {
        let (id, outcome) = match ended {
            Ok((id, outcome)) => (id, outcome.map_err(|error| skiff_support::chain(&error))),
            Err(panic) => (panic.id(), Err(panic.to_string())),
        };
        let namespace = self.running.remove(&id).unwrap_or_default();
        let delay = outcome.unwrap_or_else(|error| {
            tracing::warn!(namespace, error, "cannot manage ACME certificates");
            Some(RETRY_DELAY)
        });
        if let Some(delay) = delay {
            self.schedule(&namespace, delay);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_history_gives_a_turn_to_a_namespace_without_requests() {
        let plan = Plan::from([("asking".to_owned(), Default::default())]);
        let mut queue = Queue::default();
        for (namespace, name) in [
            ("kube-system", "skiff-acme.ended"),
            ("kube-system", "skiff-acme.asking"),
            ("tenant", "skiff-acme.forged"),
        ] {
            let json = serde_json::json!({"metadata": {"namespace": namespace, "name": name}});
            queue.schedule_secret(&WatchEvent::Applied(json.to_string().into()), &plan);
        }
        assert_eq!(Vec::from_iter(queue.due.keys()), ["ended"]);
    }
}
