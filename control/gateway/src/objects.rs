//! The objects that routes depend on, and the rules for references between namespaces.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use skiff_protocol::gateway::SERVICE_ANNOTATION;
use skiff_protocol::names::load_balancer::FROM_POOL;

use crate::{
    Fault, Kind,
    certificates::Source,
    reservations::ListenerDecision,
    spec::{self, Labels, Reference},
};

/// The metadata of an object.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Meta {
    /// The namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The UID.
    pub uid: String,
    /// The resource version.
    pub resource_version: String,
    /// The generation.
    pub generation: i64,
    /// The annotations, without kubectl's copy of the object.
    pub annotations: Labels,
    /// The time at which the deletion began.
    pub deletion_timestamp: Option<String>,
    pub(crate) labels: Labels,
    pub(crate) creation_timestamp: String,
    owner_references: Vec<Value>,
}

impl Meta {
    pub(crate) fn parse(json: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Part {
            metadata: Meta,
        }
        let mut meta = serde_json::from_slice::<Part>(json)?.metadata;
        meta.annotations
            .remove("kubectl.kubernetes.io/last-applied-configuration");
        Ok(meta)
    }

    /// Returns `namespace/name`.
    pub fn key(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

/// An object with its decoded `spec`.
pub struct Object<S> {
    pub meta: Meta,
    pub spec: S,
    /// The whole object, in bytes that are shared with the store.
    json: Bytes,
    decisions: OnceLock<Vec<ListenerDecision>>,
}

impl<S: DeserializeOwned + Default> Object<S> {
    pub fn parse(meta: Meta, json: Bytes) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Part<S> {
            spec: Option<S>,
        }
        let spec = serde_json::from_slice::<Part<S>>(&json)?.spec.unwrap_or_default();
        Ok(Self {
            meta,
            spec,
            json,
            decisions: OnceLock::new(),
        })
    }
}

impl<S> Object<S> {
    /// Returns the stored decisions about the listeners of a Gateway or ListenerSet.
    pub fn decisions(&self) -> &[ListenerDecision] {
        self.decisions
            .get_or_init(|| ListenerDecision::read_all(&self.status()))
    }

    /// Decodes the stored status; null if there is none.
    pub fn status(&self) -> Value {
        #[derive(Deserialize)]
        struct Part {
            status: Value,
        }
        // The object was decoded when it was inserted, so the only possible error is a missing status.
        serde_json::from_slice::<Part>(&self.json)
            .map(|part| part.status)
            .unwrap_or_default()
    }
}

#[derive(PartialEq)]
pub struct Service {
    pub spec: spec::Service,
    /// The UID of a Gateway, and the pool address that this Service holds for it.
    pub address: Option<(String, IpAddr)>,
}

impl From<Object<spec::Service>> for Service {
    fn from(object: Object<spec::Service>) -> Self {
        let address = || {
            object.meta.annotations.get(SERVICE_ANNOTATION)?;
            let status = object.status();
            let mut conditions = status["conditions"].as_array()?.iter();
            conditions.find(|known| known["type"] == FROM_POOL && known["status"] == "True")?;
            let ip = status["loadBalancer"]["ingress"][0]["ip"]
                .as_str()?
                .parse()
                .ok()?;
            Some((
                object.meta.owner_references.first()?["uid"].as_str()?.to_owned(),
                ip,
            ))
        };
        Self {
            address: address(),
            spec: object.spec,
        }
    }
}

/// Objects by `namespace/name`.
pub type ByKey<S> = BTreeMap<String, Arc<Object<S>>>;

/// Orders objects by age, and those created in the same second by key.
pub fn oldest_first<S>(objects: &ByKey<S>) -> Vec<&Arc<Object<S>>> {
    let mut all: Vec<_> = objects.values().collect();
    all.sort_by_key(|object| &object.meta.creation_timestamp);
    all
}

/// All inputs except routes. The key of a cluster-scoped object is `/name`.
#[derive(Default)]
pub struct Objects {
    pub classes: ByKey<spec::Class>,
    pub gateways: ByKey<spec::Gateway>,
    pub listener_sets: ByKey<spec::ListenerSet>,
    pub grants: ByKey<spec::Grant>,
    pub policies: ByKey<spec::Policy>,
    pub namespaces: BTreeMap<String, Labels>,
    pub services: BTreeMap<String, Service>,
    /// The Secrets and ConfigMaps that hold certificates.
    pub sources: HashMap<(Kind, String), Source>,
}

/// The kind and namespace of an object that has a reference.
pub type Referrer<'a> = (Kind, &'a str);

impl Objects {
    /// Checks that a reference stays in its namespace, or that a ReferenceGrant allows it. Returns the
    /// target's key.
    pub fn permit(
        &self,
        (from, own): Referrer<'_>,
        to: Kind,
        reference: &Reference,
    ) -> Result<String, Fault> {
        let namespace = reference.namespace.as_deref().unwrap_or(own);
        let is_referrer =
            |entry: &Reference| entry.kind_or(from) == Some(from) && entry.namespace.as_deref() == Some(own);
        let is_target = |entry: &Reference| {
            entry.kind_or(to) == Some(to) && (entry.name.is_empty() || entry.name == reference.name)
        };
        let is_granted = || {
            let grants = self
                .grants
                .range(format!("{namespace}/")..)
                .map(|(_, grant)| grant);
            grants
                .take_while(|grant| grant.meta.namespace == namespace)
                .any(|grant| grant.spec.from.iter().any(is_referrer) && grant.spec.to.iter().any(is_target))
        };
        let key = reference.key(own);
        if namespace == own || is_granted() {
            return Ok(key);
        }
        let message = format!("no ReferenceGrant allows the reference to {} {key}", to.name());
        Err(Fault::new("RefNotPermitted", message))
    }

    /// Whether an object in the namespace `own` admits attachments from `other`. `default` applies if `from`
    /// is absent.
    pub fn admits(&self, allowed: &spec::Namespaces, default: &str, own: &str, other: &str) -> bool {
        match allowed.from.as_deref().unwrap_or(default) {
            "All" => true,
            "Same" => own == other,
            "Selector" => {
                let both = allowed
                    .selector
                    .as_ref()
                    .zip(self.namespaces.get(&format!("/{other}")));
                both.is_some_and(|(selector, labels)| selector.matches(labels))
            }
            _ => false,
        }
    }
}
