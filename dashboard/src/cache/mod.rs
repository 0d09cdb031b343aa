//! Cluster state for the pages: the feeds that the diagnosis shares, and those for search, usage, traffic,
//! Helm, permissions and the filter for Secrets.

mod access;
pub mod index;
pub mod traffic;
pub mod usage;

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;
pub use skiff_diagnosis::cache::{Collection, LINGER, Lookup, Representation, Snapshot};
use skiff_diagnosis::cache::{Feed, Feeds};

use self::{index::Index, traffic::Traffic, usage::Usage};
use crate::{
    api::SECRETS,
    helm::{self, Release},
    object::Object as _,
    secret_filter::{self, SecretFilter},
};

const INDEX_POLL: Duration = Duration::from_secs(30);
const RELEASE_POLL: Duration = Duration::from_secs(300);
const ACCESS_POLL: Duration = Duration::from_secs(10);

/// A filter, with the state of the Secrets from which it was built.
type BuiltFilter = (Weak<Collection>, Arc<SecretFilter>);

/// The addresses of this machine that forward to nodes which it cannot reach directly, as under
/// `skiff up --nodes`.
#[derive(Clone, Copy)]
pub struct ForwardedAddresses {
    /// The address for Ingresses and Gateways.
    pub ingress: IpAddr,
    /// The address for NodePorts.
    pub node_ports: IpAddr,
}

#[derive(Clone)]
pub struct Cache {
    pub cluster: skiff_diagnosis::cache::Cache,
    pub forwarded: Option<ForwardedAddresses>,
    releases: Feeds<Value>,
    indexes: Feeds<Index>,
    permissions: Feeds<bool>,
    /// The filter of each namespace whose Secrets are watched.
    filters: Arc<Mutex<HashMap<String, BuiltFilter>>>,
    traffic: Feeds<Traffic>,
    usage: Feeds<Usage>,
    /// The usage samples outlive their feeds, so that charts continue when a page comes back.
    history: Arc<Mutex<HashMap<String, Usage>>>,
}

impl Cache {
    pub fn new(cluster: skiff_diagnosis::cache::Cache, forwarded: Option<ForwardedAddresses>) -> Self {
        Self {
            cluster,
            forwarded,
            releases: Feeds::default(),
            indexes: Feeds::default(),
            permissions: Feeds::default(),
            filters: Arc::default(),
            traffic: Feeds::default(),
            usage: Feeds::default(),
            history: Arc::default(),
        }
    }

    /// Reads the part that `extract` takes from the Secret of a Helm revision.
    pub fn release(&self, record: &Value, part: &str, extract: fn(Release) -> Value) -> Snapshot<Value> {
        let path = SECRETS.object(record.namespace(), record.name());
        let version = format!(
            "{part} {} {}",
            record.uid(),
            record.text("metadata.resourceVersion")
        );
        self.cluster
            .poll(&self.releases, &path, &version, RELEASE_POLL, move |api, path| {
                helm::read(api, path, extract)
            })
    }

    /// Reads whether the user may make the request with these attributes of a SelfSubjectAccessReview.
    pub fn permission(&self, attributes: Value) -> Snapshot<bool> {
        self.cluster.poll(
            &self.permissions,
            &attributes.to_string(),
            "",
            ACCESS_POLL,
            move |api, _| access::allows(api, attributes.clone()),
        )
    }

    /// Reads whether the user may create any object in a namespace.
    pub fn permission_to_create(&self, namespace: &str) -> Snapshot<bool> {
        self.cluster.poll(
            &self.permissions,
            namespace,
            "create",
            ACCESS_POLL,
            access::allows_creating,
        )
    }

    /// Reads the filter for the texts about the objects of a namespace. A tenant's Secrets thus cannot hide
    /// the texts of another namespace.
    pub fn secret_filter(&self, namespace: &str) -> Snapshot<SecretFilter> {
        if namespace.is_empty() {
            return Snapshot {
                loaded: true,
                ..Snapshot::default()
            };
        }
        let path = SECRETS.collection(namespace);
        let secrets = self
            .cluster
            .collection(&path, secret_filter::FIELDS, Representation::Objects);
        let data = if secrets.loaded {
            self.built_filter(namespace, &secrets.data)
        } else if secrets.is_forbidden() {
            Arc::default()
        } else {
            Arc::new(SecretFilter::withholding())
        };
        Snapshot {
            data,
            loaded: secrets.loaded,
            failure: secrets.failure,
        }
    }

    /// Returns the filter for these Secrets. It is built outside the lock, so that no other namespace waits.
    fn built_filter(&self, namespace: &str, secrets: &Arc<Collection>) -> Arc<SecretFilter> {
        let source = Arc::downgrade(secrets);
        if let Some((known, filter)) = self.filters.lock().get(namespace)
            && known.ptr_eq(&source)
        {
            return filter.clone();
        }
        let filter = Arc::new(SecretFilter::new(secrets.iter()));
        let mut filters = self.filters.lock();
        filters.retain(|_, (source, _)| source.strong_count() > 0);
        filters.insert(namespace.into(), (source, filter.clone()));
        filter
    }

    /// Reads the search index of one namespace, or of the cluster for an empty one.
    pub fn index(&self, namespace: &str) -> Snapshot<Index> {
        self.cluster
            .poll(&self.indexes, namespace, "", INDEX_POLL, |api, namespace| {
                index::PLAN.fetch(api, namespace)
            })
    }

    /// Reads the usage history of the nodes or pods at a path of the metrics API.
    pub fn usage(&self, path: &str) -> Snapshot<Usage> {
        self.cluster.read(&self.usage, path.to_owned(), |feed| {
            usage::run(self.clone(), path.to_owned(), feed)
        })
    }

    /// Reads the traffic through the proxies of all nodes.
    pub fn traffic(&self) -> Snapshot<Traffic> {
        self.cluster.read(&self.traffic, String::new(), |feed| {
            traffic::run(self.cluster.clone(), feed)
        })
    }
}
