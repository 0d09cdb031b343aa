//! API aggregation: the APIServices, and the discovery documents of their servers.
//!
//! Requests only read what is here. `monitor` fills it in the background, `publish` tells extension API
//! servers whom to trust, and `handlers::stream::aggregated` proxies. Controllers use `client`, `follow` and
//! `metrics`.

mod client;
mod follow;
pub(crate) mod headers;
mod metrics;
mod monitor;
mod probe;
pub(crate) mod publish;

use std::{collections::HashMap, sync::Arc};

use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use skiff_auth::User;
use skiff_resources::{
    kinds::api_service,
    value::{flag, has, int, text},
};
use tokio::{sync::watch, time::Instant};

pub use client::{ExtensionResource, Extensions};
pub(crate) use monitor::run as monitor;

use crate::{
    RequestContext,
    dialer::{Remote, Trust},
    discovery::Extension,
    status::Status,
    storage::{DerivedCache, Storage, meta},
};

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";

/// A stored APIService.
#[derive(Clone)]
pub(crate) struct ApiService(Arc<Value>);

impl ApiService {
    pub(crate) fn name(&self) -> &str {
        meta::name(&self.0)
    }

    fn group(&self) -> &str {
        text(&self.0, "spec.group")
    }

    fn version(&self) -> &str {
        text(&self.0, "spec.version")
    }

    fn openapi_path(&self) -> String {
        skiff_schema::openapi::group_path(self.group(), self.version())
    }

    /// Whether this server serves the group and version itself.
    fn is_local(&self) -> bool {
        !has(&self.0, "spec.service") || api_service::is_built_in(self.group(), self.version())
    }

    fn is_available(&self) -> bool {
        api_service::available(&self.0).is_some_and(|condition| condition["status"] == "True")
    }

    /// Returns 503 unless the `Available` condition is true.
    pub(crate) fn require_available(&self) -> Result<(), Status> {
        if self.is_available() {
            return Ok(());
        }
        let reason = api_service::available(&self.0).map_or("not checked yet", |found| text(found, "reason"));
        Err(Status::unavailable(format!(
            "APIService \"{}\" is not available: {reason}",
            self.name()
        )))
    }

    /// The extension API server, with the front-proxy client certificate.
    pub(crate) fn remote(&self, storage: &Storage) -> Remote {
        let mut remote = Remote::from_config(&self.0["spec"]);
        if flag(&self.0, "spec.insecureSkipTLSVerify") {
            remote.trust = Trust::Anyone;
        }
        remote.identity = storage.front_proxy().identity.clone();
        remote
    }
}

/// The APIServices as this server sees them.
pub(crate) struct Aggregator {
    services: DerivedCache<Vec<ApiService>>,
    /// The `APIResourceList` of each APIService whose last probe passed, by name.
    discovered: RwLock<HashMap<String, Arc<Value>>>,
    /// The hash of the OpenAPI v3 document of each APIService that has one, by name.
    openapi_hashes: RwLock<HashMap<String, String>>,
    /// The resources for garbage collection and namespace deletion.
    collectable: watch::Sender<Arc<Vec<ExtensionResource>>>,
    /// Until when the requests of controllers to an APIService fail at once, by name.
    breakers: Mutex<HashMap<String, Instant>>,
}

impl Default for Aggregator {
    fn default() -> Self {
        Self {
            services: DerivedCache::new(GROUP, PLURAL, |objects| {
                objects.iter().cloned().map(ApiService).collect()
            }),
            discovered: RwLock::default(),
            openapi_hashes: RwLock::default(),
            collectable: watch::Sender::default(),
            breakers: Mutex::default(),
        }
    }
}

impl Aggregator {
    /// Empty once the store is closed.
    fn services(&self, storage: &Storage) -> Arc<Vec<ApiService>> {
        self.services.get(storage).unwrap_or_default()
    }

    /// The APIService that sends this group and version to another server.
    pub(crate) fn find(&self, storage: &Storage, group: &str, version: &str) -> Option<ApiService> {
        let services = self.services(storage);
        let found = services
            .iter()
            .find(|service| service.group() == group && service.version() == version);
        found.filter(|service| !service.is_local()).cloned()
    }

    /// Whether an APIService sends any version of this group to another server.
    pub(crate) fn has_group(&self, storage: &Storage, group: &str) -> bool {
        let services = self.services(storage);
        services
            .iter()
            .any(|service| service.group() == group && !service.is_local())
    }

    /// The `APIResourceList` of an APIService, if its last probe passed.
    pub(crate) fn resources(&self, name: &str) -> Option<Arc<Value>> {
        self.discovered.read().get(name).cloned()
    }

    /// The path below `/openapi/v3/` and the hash of the document of each APIService that is available and
    /// has one.
    pub(crate) fn openapi_documents(&self, storage: &Storage) -> Vec<(String, String)> {
        let services = self.services(storage);
        let hashes = self.openapi_hashes.read();
        let available = services
            .iter()
            .filter(|service| !service.is_local() && service.is_available());
        available
            .filter_map(|service| Some((service.openapi_path(), hashes.get(service.name())?.clone())))
            .collect()
    }

    /// The contribution of each APIService to discovery.
    pub(crate) fn extensions(&self, storage: &Storage) -> Vec<Extension> {
        let extension = |service: &ApiService| Extension {
            group: service.group().to_owned(),
            version: service.version().to_owned(),
            group_priority: int(&service.0, "spec.groupPriorityMinimum").unwrap_or_default(),
            version_priority: int(&service.0, "spec.versionPriority").unwrap_or_default(),
            is_local: service.is_local(),
            resources: self.resources(service.name()),
        };
        self.services(storage).iter().map(extension).collect()
    }
}

/// The user of probes and of the aggregator's own writes.
fn user() -> User {
    User::authenticated("system:kube-aggregator", &["system:masters"])
}

fn context() -> RequestContext {
    RequestContext::internal(user(), "kube-apiserver")
}

/// Only the leader writes, so that servers that disagree do not overwrite each other.
fn is_leader(storage: &Storage) -> bool {
    storage.store().leadership().borrow().is_leader
}
