//! The parts of Ingresses, Gateways, routes and classes that certificates depend on.

use std::net::IpAddr;

use serde_json::Value;
use skiff_formats::json::{list, text};
use skiff_objects::Conditions as _;
use skiff_protocol::ingress::{
    Size,
    claims::{self, Claim, Record},
    class::{CLASS_ANNOTATION, Class},
};

use crate::{
    mirror::Key,
    objects::{annotation, is_true},
};

/// The annotation that requests certificates when its value is `true`.
pub const ANNOTATION: &str = "skiff.dev/acme";
/// The annotation whose change ends the backoff after a failure.
const RETRY_ANNOTATION: &str = "skiff.dev/acme-retry";
const CERT_MANAGER_ANNOTATIONS: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];

/// The summary of a watched object.
#[derive(PartialEq)]
pub enum Input {
    IngressClass(String, Class),
    /// The name of a class that the nodes serve.
    GatewayClass(String),
    Source(Box<Source>),
}

/// The subject of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl std::fmt::Display for Reference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

/// An object that names hosts.
#[derive(PartialEq)]
pub struct Source {
    pub reference: Reference,
    pub role: Role,
    /// The hosts that the object names. An empty string stands for all hosts.
    pub hosts: Vec<String>,
    /// The requested certificates; empty without [`ANNOTATION`].
    pub entries: Vec<TlsEntry>,
    pub uses_cert_manager: bool,
    /// Whether the object's status says that a node listens.
    pub is_reachable: bool,
    /// The ports of the object's HTTP listeners.
    pub http_ports: Vec<u16>,
    /// The first two addresses of a Gateway: the pool gives it one of each family.
    pub addresses: Vec<IpAddr>,
    pub retry: String,
    created: String,
    late_claims: Record,
    shared_with: String,
}

#[derive(PartialEq)]
pub enum Role {
    Ingress {
        class: Option<String>,
    },
    Gateway {
        class: String,
    },
    ListenerSet {
        gateway: Key,
    },
    /// A route, with the parents that have accepted it.
    Route {
        parents: Vec<Key>,
    },
}

/// A `tls` entry, or a listener that terminates TLS.
#[derive(PartialEq)]
pub struct TlsEntry {
    /// The name of the Secret; empty if the reference is not to a Secret in the same namespace.
    pub secret: String,
    pub hosts: Vec<String>,
}

impl Input {
    pub fn from_object(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let name = text(object, "metadata.name").to_owned();
        let source = match text(object, "kind") {
            "IngressClass" => {
                let class = Class::new(spec["controller"].as_str(), |key| annotation(object, key));
                return Some(Self::IngressClass(name, class));
            }
            "GatewayClass" => {
                return (spec["controllerName"] == skiff_gateway::CONTROLLER)
                    .then_some(Self::GatewayClass(name));
            }
            "Ingress" => ingress(object)?,
            "Gateway" => listeners(
                object,
                Role::Gateway {
                    class: text(spec, "gatewayClassName").to_owned(),
                },
            ),
            "ListenerSet" => listener_set(object)?,
            _ => route(object),
        };
        Some(Self::Source(Box::new(source)))
    }
}

impl Source {
    fn new(object: &Value, role: Role, hosts: Vec<String>, entries: impl Iterator<Item = TlsEntry>) -> Self {
        let field = |path| text(object, path).to_owned();
        let note = |key| annotation(object, key).unwrap_or_default();
        Self {
            reference: Reference {
                api_version: field("apiVersion"),
                kind: field("kind"),
                namespace: field("metadata.namespace"),
                name: field("metadata.name"),
                uid: field("metadata.uid"),
            },
            is_reachable: match role {
                Role::Ingress { .. } => !list(object, "status.loadBalancer.ingress").is_empty(),
                Role::Gateway { .. } => !list(object, "status.addresses").is_empty(),
                Role::ListenerSet { .. } | Role::Route { .. } => true,
            },
            role,
            addresses: list(object, "status.addresses")
                .iter()
                .filter_map(|address| text(address, "value").parse().ok())
                .take(2)
                .collect(),
            http_ports: list(object, "spec.listeners")
                .iter()
                .filter(|listener| listener["protocol"] == "HTTP")
                .filter_map(|listener| listener["port"].as_u64()?.try_into().ok())
                .collect(),
            hosts,
            entries: entries.take_while(|_| note(ANNOTATION) == "true").collect(),
            uses_cert_manager: CERT_MANAGER_ANNOTATIONS.iter().any(|key| !note(key).is_empty()),
            retry: note(RETRY_ANNOTATION).chars().take(64).collect(),
            created: field("metadata.creationTimestamp"),
            late_claims: Record::parse(note(claims::ANNOTATION)),
            shared_with: note(claims::SHARED_WITH_ANNOTATION).to_owned(),
        }
    }

    pub fn namespace(&self) -> &str {
        &self.reference.namespace
    }

    pub fn key(&self) -> Key {
        (self.reference.namespace.clone(), self.reference.name.clone())
    }

    pub fn is_ingress(&self) -> bool {
        matches!(self.role, Role::Ingress { .. })
    }

    /// Returns the sort key that puts the oldest object first.
    pub fn seniority(&self) -> [&str; 3] {
        [&self.created, self.namespace(), &self.reference.name]
    }

    /// Returns the sort key of an Ingress's claim to a host. The senior claim comes first, as on the nodes.
    pub fn claim_rank(&self, host: &str) -> (Option<i64>, [&str; 3]) {
        (self.late_claims.get(Claim::Host(host)), self.seniority())
    }

    /// Whether `namespace` is the object's own, one that its annotation lists, or that of a Gateway to which
    /// it is attached.
    pub fn shares_with(&self, namespace: &str) -> bool {
        let parents = match &self.role {
            Role::Route { parents } => parents.as_slice(),
            Role::ListenerSet { gateway } => std::slice::from_ref(gateway),
            Role::Ingress { .. } | Role::Gateway { .. } => &[],
        };
        self.namespace() == namespace
            || parents.iter().any(|parent| parent.0 == namespace)
            || self
                .shared_with
                .split(',')
                .any(|name| [namespace, "*"].contains(&name.trim()))
    }
}

fn texts(object: &Value, path: &str) -> Vec<String> {
    list(object, path)
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Returns the target of a reference in `object`.
fn target(object: &Value, reference: &Value) -> Key {
    let namespace = reference["namespace"]
        .as_str()
        .unwrap_or(text(object, "metadata.namespace"));
    (namespace.to_owned(), text(reference, "name").to_owned())
}

fn ingress(object: &Value) -> Option<Source> {
    let rules = list(object, "spec.rules");
    let tls = list(object, "spec.tls");
    let size = Size {
        rules: rules.len(),
        paths: rules.iter().map(|rule| list(rule, "http.paths").len()).sum(),
        tls_entries: tls.len(),
        tls_hosts: tls.iter().map(|entry| list(entry, "hosts").len()).sum(),
    };
    if size.exceeded_limit().is_some() {
        return None;
    }
    let entries = tls.iter().map(|entry| TlsEntry {
        secret: text(entry, "secretName").to_owned(),
        hosts: texts(entry, "hosts"),
    });
    let tls_hosts = entries
        .clone()
        .filter(|entry| !entry.secret.is_empty())
        .flat_map(|entry| entry.hosts);
    let hosts = rules
        .iter()
        .map(|rule| text(rule, "host").to_owned())
        .chain(tls_hosts);
    let class = object["spec"]["ingressClassName"]
        .as_str()
        .or(annotation(object, CLASS_ANNOTATION));
    let role = Role::Ingress {
        class: class.map(str::to_owned),
    };
    Some(Source::new(object, role, hosts.collect(), entries))
}

fn listeners(object: &Value, role: Role) -> Source {
    let listeners = list(object, "spec.listeners").iter();
    let hosts = listeners
        .clone()
        .map(|listener| text(listener, "hostname").to_owned());
    // A listener is accepted even while it lacks its certificate.
    let is_accepted = |listener: &Value| {
        list(object, "status.listeners")
            .iter()
            .any(|status| status["name"] == listener["name"] && is_true(status, "Accepted"))
    };
    let entries = listeners
        .filter(|listener| is_accepted(listener) && text(listener, "tls.mode") != "Passthrough")
        .filter_map(|listener| {
            let reference = list(listener, "tls.certificateRefs").first()?;
            let (namespace, name) = target(object, reference);
            // A ReferenceGrant permits reading a Secret, not writing it.
            let is_own = namespace == text(object, "metadata.namespace")
                && matches!(
                    (text(reference, "group"), text(reference, "kind")),
                    ("", "" | "Secret")
                );
            Some(TlsEntry {
                secret: if is_own { name } else { String::new() },
                hosts: listener["hostname"]
                    .as_str()
                    .map(str::to_owned)
                    .into_iter()
                    .collect(),
            })
        });
    Source::new(object, role, hosts.collect(), entries)
}

/// Summarizes a ListenerSet. One that its Gateway allows counts even if it is not accepted, because it may
/// only lack its certificate.
fn listener_set(object: &Value) -> Option<Source> {
    let accepted = object.condition("Accepted")?;
    let gateway = target(object, &object["spec"]["parentRef"]);
    (accepted["status"] == "True" || accepted["reason"] == "ListenersNotValid")
        .then(|| listeners(object, Role::ListenerSet { gateway }))
}

fn route(object: &Value) -> Source {
    let accepted = list(object, "status.parents")
        .iter()
        .filter(|parent| is_true(parent, "Accepted"));
    let parents = accepted
        .map(|parent| target(object, &parent["parentRef"]))
        .collect();
    Source::new(
        object,
        Role::Route { parents },
        texts(object, "spec.hostnames"),
        std::iter::empty(),
    )
}
