//! Probes each APIService in a task of its own, so that a slow one delays no other, and keeps its `Available`
//! condition.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::FutureExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_resources::{
    Part, Resource,
    kinds::api_service,
    value::{list, set},
};
use skiff_tasks::Tasks;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Aggregator, ApiService, GROUP, PLURAL, client, context, is_leader, probe};
use crate::{
    dialer::Dialer,
    registry::{Registry, Target},
    status::Status,
    storage::meta,
};

/// Between probes of an available APIService.
const INTERVAL: Duration = Duration::from_secs(10);
/// After a failed probe or status update.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Monitor {
    aggregator: Arc<Aggregator>,
    registry: Registry,
    dialer: Arc<Dialer>,
    resource: &'static Resource,
    /// The `APIResourceList` of the last successful probe of each APIService, by uid.
    last_known: Arc<Mutex<HashMap<String, Arc<Value>>>>,
}

/// Runs until the store closes or the future is dropped.
pub(crate) async fn run(aggregator: Arc<Aggregator>, registry: Registry, dialer: Arc<Dialer>, probes: Tasks) {
    let Ok(resource) = registry.built_in(GROUP, PLURAL) else {
        return;
    };
    let mut follower = registry.follow(resource, |_| true);
    let monitor = Monitor {
        aggregator,
        registry,
        dialer,
        resource,
        last_known: Arc::default(),
    };
    let mut tasks: HashMap<String, (ApiService, DropGuard)> = HashMap::new();
    while follower.next().await.is_some() {
        let mut previous = std::mem::take(&mut tasks);
        for service in monitor.aggregator.services(&monitor.registry).iter() {
            let task = match previous.remove(service.name()) {
                Some((known, task)) if !monitor.needs_probe(&known, service) => task,
                _ => {
                    let stop = CancellationToken::new();
                    let probe = monitor.clone().keep_checking(service.clone());
                    probes.spawn(stop.clone().run_until_cancelled_owned(probe).map(drop));
                    stop.drop_guard()
                }
            };
            tasks.insert(service.name().to_owned(), (service.clone(), task));
        }
        drop(previous);
        let aggregator = &monitor.aggregator;
        let exists = |name: &String| tasks.contains_key(name);
        aggregator.discovered.write().retain(|name, _| exists(name));
        aggregator.openapi_hashes.write().retain(|name, _| exists(name));
        monitor.publish_collectable();
    }
}

fn has_same_spec(a: &Value, b: &Value) -> bool {
    meta::uid(a) == meta::uid(b) && a["spec"] == b["spec"]
}

impl Monitor {
    /// Whether a change calls for a probe at once: a new spec, or a new condition that contradicts this
    /// server's last probe.
    fn needs_probe(&self, old: &ApiService, new: &ApiService) -> bool {
        let passed = new.is_local() || self.aggregator.resources(new.name()).is_some();
        !has_same_spec(&old.0, &new.0)
            || (old.is_available() != new.is_available() && new.is_available() != passed)
    }

    async fn keep_checking(self, service: ApiService) {
        loop {
            let (available, reason, message) = self.check(&service).await;
            let reported = self.report(&service, available, reason, &message).await;
            if let Err(error) = &reported {
                tracing::debug!(name = service.name(), %error, "updating the status of an APIService failed");
            }
            if available && !service.is_local() {
                self.check_openapi(&service).await;
            }
            tokio::time::sleep(if available && reported.is_ok() {
                INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
        }
    }

    /// Updates the discovery cache, and returns the status, reason and message of the condition.
    async fn check(&self, service: &ApiService) -> (bool, &'static str, String) {
        if service.is_local() {
            return (true, "Local", "Local APIServices are always available".to_owned());
        }
        let probed = probe::run(&self.registry, &self.dialer, service).await;
        match probed {
            Ok(document) => {
                let document = Arc::new(document);
                let uid = meta::uid(&service.0).to_owned();
                self.last_known.lock().insert(uid, document.clone());
                self.publish_collectable();
                self.aggregator
                    .discovered
                    .write()
                    .insert(service.name().to_owned(), document);
                (true, "Passed", "all checks passed".to_owned())
            }
            Err((reason, message)) => {
                self.aggregator.discovered.write().remove(service.name());
                (false, reason, message)
            }
        }
    }

    /// Updates the resources that controllers follow, and forgets those of APIServices that are gone.
    fn publish_collectable(&self) {
        let mut known = self.last_known.lock();
        let services = self.aggregator.services(&self.registry);
        let remote = || services.iter().filter(|service| !service.is_local());
        known.retain(|uid, _| remote().any(|service| meta::uid(&service.0) == uid));
        let documents = remote().filter_map(|service| Some((service, &**known.get(meta::uid(&service.0))?)));
        let resources = Arc::new(client::collectable(documents));
        self.aggregator
            .collectable
            .send_if_modified(|current| std::mem::replace(current, resources.clone()) != resources);
    }

    /// Notes the hash of the OpenAPI document. A failure keeps the last one, and has no effect on
    /// availability.
    async fn check_openapi(&self, service: &ApiService) {
        let hashes = &self.aggregator.openapi_hashes;
        match probe::openapi_hash(&self.registry, &self.dialer, service).await {
            Ok(Some(hash)) => {
                hashes.write().insert(service.name().to_owned(), hash);
            }
            Ok(None) => {
                hashes.write().remove(service.name());
            }
            Err(error) => tracing::debug!(
                name = service.name(),
                error = error.to_string(),
                "reading the OpenAPI index of an APIService failed"
            ),
        }
    }

    /// Writes the `Available` condition if it has changed.
    async fn report(
        &self,
        service: &ApiService,
        available: bool,
        reason: &str,
        message: &str,
    ) -> Result<(), Status> {
        let live = self.registry.peek(GROUP, PLURAL, "", service.name());
        let Some(live) = live.filter(|live| is_leader(&self.registry) && has_same_spec(live, &service.0))
        else {
            return Ok(());
        };
        let old = api_service::available(&live);
        let status = if available { "True" } else { "False" };
        let since = match old {
            Some(old) if old["status"] == status => old["lastTransitionTime"].clone(),
            _ => meta::rfc3339(meta::now()).into(),
        };
        let condition = json!({"type": "Available", "status": status, "reason": reason, "message": message, "lastTransitionTime": since});
        if old == Some(&condition) {
            return Ok(());
        }
        let mut conditions = list(&live, "status.conditions").to_vec();
        conditions.retain(|other| other["type"] != "Available");
        conditions.insert(0, condition);
        let mut new = (*live).clone();
        set(&mut new, "status.conditions", conditions);
        let target = Target::new(self.resource, "", service.name());
        self.registry
            .update(&context(), &target, Part::Status, new)
            .await
            .map(drop)
    }
}
