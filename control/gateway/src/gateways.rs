//! Finds the Gateways of skiff's classes, with their addresses and ListenerSets.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

use skiff_protocol::gateway::{self as config, Item, Socket};
use skiff_protocol::ports::NodePortRange;

use crate::{
    BUILT_IN_CLASS, CONTROLLER, Fault, Kind, Meta,
    certificates::Certificates,
    feed::{Items, encode},
    listeners::Listener,
    objects::{Object, Objects, oldest_first},
    reservations, spec,
};

/// A Gateway of one of skiff's classes.
pub struct Gateway {
    pub(crate) object: Arc<Object<spec::Gateway>>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) sets: Vec<ListenerSet>,
    /// Why the Gateway is not accepted, apart from its listeners.
    pub(crate) refusal: Option<Fault>,
    /// Why `spec.addresses` cannot be honoured.
    pub(crate) unusable_address: Option<Fault>,
    /// The pool address that the Gateway holds.
    pub(crate) address: Option<IpAddr>,
    /// The item key of the Gateway's client certificate; empty if the certificate is unusable.
    pub(crate) identity: Option<String>,
    pub(crate) unresolved: Option<Fault>,
    /// The address that `spec.addresses` asks for.
    pub requested_address: Option<IpAddr>,
    /// Whether nodes get the Gateway's listeners.
    pub is_served: bool,
}

pub struct ListenerSet {
    pub object: Arc<Object<spec::ListenerSet>>,
    /// The set's listeners; empty if its Gateway does not allow it.
    pub listeners: Vec<Listener>,
    pub is_allowed: bool,
}

/// A Gateway or ListenerSet, reduced to what routes depend on.
#[derive(PartialEq)]
pub struct Parent {
    pub namespace: String,
    /// `namespace/name` of the Gateway.
    pub gateway: String,
    pub listeners: Vec<Listener>,
    pub identity: Option<String>,
    pub is_served: bool,
}

pub type Parents = HashMap<(Kind, String), Parent>;

/// Returns why a class of skiff's is not accepted.
pub fn class_refusal(class: &spec::Class) -> Option<Fault> {
    class.parameters_ref.as_ref().map(|_| {
        Fault::new(
            "InvalidParameters",
            "skiff takes no parameters; remove parametersRef from the GatewayClass",
        )
    })
}

/// Returns skiff's Gateways, oldest first, and the UIDs of other controllers'. `previous` is the last result.
pub fn resolve(
    objects: &Objects,
    certificates: &mut Certificates,
    has_pool: bool,
    node_ports: NodePortRange,
    previous: &[Gateway],
) -> (Vec<Gateway>, BTreeSet<String>) {
    // The key includes the namespace, because anyone can name any UID as the owner of a Service.
    let addresses = objects.services.iter().filter_map(|(key, service)| {
        let (uid, address) = service.address.as_ref()?;
        Some(((key.split_once('/')?.0, &**uid), *address))
    });
    let addresses: HashMap<_, _> = if has_pool {
        addresses.collect()
    } else {
        HashMap::new()
    };
    let mut gateways = Vec::new();
    let mut foreign = BTreeSet::new();
    for object in oldest_first(&objects.gateways) {
        let meta = &object.meta;
        let spec = &object.spec;
        let class_fault = match objects.classes.get(&format!("/{}", spec.gateway_class_name)) {
            Some(class) if class.spec.controller_name == CONTROLLER => class_refusal(&class.spec),
            Some(_) => {
                foreign.insert(meta.uid.clone());
                continue;
            }
            // The built-in class is about to be recreated, and traffic need not stop for that.
            None if spec.gateway_class_name == BUILT_IN_CLASS => None,
            None => continue,
        };
        let address = addresses.get(&(&*meta.namespace, &*meta.uid)).copied();
        let mut gateway = Gateway::new(object, class_fault, address, has_pool);
        if let Some(reference) = &spec.tls.backend.client_certificate_ref {
            let (key, fault) = certificates.certificate(
                objects,
                (Kind::Gateway, &meta.namespace),
                reference,
                "InvalidClientCertificateRef",
            );
            gateway.identity = Some(key.unwrap_or_default());
            gateway.unresolved = fault;
        }
        gateways.push(gateway);
    }
    add_listeners(objects, certificates, &mut gateways, has_pool);
    place_listeners(objects, &mut gateways, node_ports, previous);
    (gateways, foreign)
}

/// Places the listeners of all Gateways before those of any ListenerSet, so that a set gains nothing from the
/// age of its Gateway.
fn place_listeners(
    objects: &Objects,
    gateways: &mut [Gateway],
    node_ports: NodePortRange,
    previous: &[Gateway],
) {
    let mut ports = reservations::reserve(objects, gateways, previous);
    let mut sets = HashMap::new();
    for gateway in gateways {
        ports.place(&mut gateway.listeners, node_ports);
        sets.extend(gateway.sets.iter_mut().map(|set| (set.object.meta.key(), set)));
    }
    for object in oldest_first(&objects.listener_sets) {
        if let Some(set) = sets.get_mut(&object.meta.key()) {
            ports.place(&mut set.listeners, node_ports);
        }
    }
}

/// Gives the Gateways their own listeners and their ListenerSets.
fn add_listeners(
    objects: &Objects,
    certificates: &mut Certificates,
    gateways: &mut [Gateway],
    has_pool: bool,
) {
    let mut resolve = |gateway: &Gateway, owner: (Kind, &Meta), specs: &[spec::Listener]| {
        let is_alone = has_pool || !gateway.is_served;
        let scope = if is_alone { &gateway.meta().uid } else { "" };
        let new = |spec| Listener::new(objects, certificates, &gateway.object, owner, scope, spec);
        specs.iter().map(new).collect::<Vec<_>>()
    };
    let mut by_key = HashMap::new();
    for gateway in gateways {
        gateway.listeners = resolve(
            gateway,
            (Kind::Gateway, gateway.meta()),
            &gateway.object.spec.listeners,
        );
        by_key.insert((Some(Kind::Gateway), gateway.meta().key()), gateway);
    }
    for set in oldest_first(&objects.listener_sets) {
        let parent = &set.spec.parent_ref;
        let namespace = &set.meta.namespace;
        let Some(gateway) = by_key.get_mut(&(parent.kind_or(Kind::Gateway), parent.key(namespace))) else {
            continue;
        };
        let allowed = &gateway.object.spec.allowed_listeners.namespaces;
        let is_allowed = objects.admits(allowed, "None", &gateway.meta().namespace, namespace);
        let specs = if is_allowed { &set.spec.listeners[..] } else { &[] };
        let listeners = resolve(gateway, (Kind::ListenerSet, &set.meta), specs);
        gateway.sets.push(ListenerSet {
            object: Arc::clone(set),
            listeners,
            is_allowed,
        });
    }
}

fn requested_address(addresses: &[spec::Typed], has_pool: bool) -> Result<Option<IpAddr>, Fault> {
    let unusable = |message| Fault::new("AddressNotUsable", message);
    match addresses {
        _ if addresses.iter().all(|address| address.value.is_empty()) => Ok(None),
        _ if !has_pool => Err(unusable(
            "spec.addresses needs a cluster with --load-balancer-pool",
        )),
        [one] => one
            .value
            .parse()
            .map(Some)
            .map_err(|_| unusable("spec.addresses has no valid IP address")),
        _ => Err(unusable("a Gateway can have only one address")),
    }
}

impl Gateway {
    fn new(
        object: &Arc<Object<spec::Gateway>>,
        class_fault: Option<Fault>,
        address: Option<IpAddr>,
        has_pool: bool,
    ) -> Self {
        let spec = &object.spec;
        let parameters = spec.infrastructure.parameters_ref.as_ref();
        let parameters = parameters.map(|_| {
            Fault::new(
                "InvalidParameters",
                "skiff takes no parameters; remove infrastructure.parametersRef",
            )
        });
        let parameters = parameters.or(class_fault);
        let mut types = spec.addresses.iter().flat_map(|address| &address.r#type);
        let unsupported = types.any(|name| name != "IPAddress").then(|| {
            Fault::new(
                "UnsupportedAddress",
                "only addresses of type IPAddress are supported",
            )
        });
        let requested = requested_address(&spec.addresses, has_pool);
        // A Gateway keeps its current address after an invalid edit of `spec.addresses`.
        let has_address = if has_pool {
            address.is_some()
        } else {
            unsupported.is_none() && requested.is_ok() || object.status()["addresses"][0].is_object()
        };
        Self {
            object: Arc::clone(object),
            listeners: Vec::new(),
            sets: Vec::new(),
            is_served: has_address && parameters.is_none(),
            refusal: parameters.or(unsupported),
            requested_address: requested.clone().unwrap_or_default(),
            unusable_address: requested.err(),
            address,
            identity: None,
            unresolved: None,
        }
    }

    /// Returns the Gateway's metadata.
    pub fn meta(&self) -> &Meta {
        &self.object.meta
    }

    /// Returns the labels and the annotations for the objects that are created for the Gateway.
    pub fn infrastructure(&self) -> [&BTreeMap<String, String>; 2] {
        let infrastructure = &self.object.spec.infrastructure;
        [&infrastructure.labels, &infrastructure.annotations]
    }

    /// Whether the Gateway may get a first or a different address.
    pub fn may_allocate(&self) -> bool {
        self.refusal.is_none() && self.unusable_address.is_none() && self.meta().deletion_timestamp.is_none()
    }

    /// Returns the sockets of the listeners that have their ports.
    pub fn sockets(&self) -> BTreeSet<Socket> {
        let placed = self.all_listeners().filter(|listener| listener.has_port);
        placed.map(|listener| self.socket(listener)).collect()
    }

    pub(crate) fn socket(&self, listener: &Listener) -> Socket {
        Socket {
            address: self.address,
            port: listener.spec.port,
            udp: listener.is_udp(),
        }
    }

    /// Returns the Gateway itself and its ListenerSets, each with its listeners.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (Kind, &Meta, &[Listener])> {
        let sets = self
            .sets
            .iter()
            .map(|set| (Kind::ListenerSet, &set.object.meta, &set.listeners[..]));
        [(Kind::Gateway, self.meta(), &self.listeners[..])]
            .into_iter()
            .chain(sets)
    }

    pub(crate) fn all_listeners(&self) -> impl Iterator<Item = &Listener> {
        self.owners().flat_map(|(_, _, listeners)| listeners)
    }

    pub(crate) fn parents(&self) -> impl Iterator<Item = ((Kind, String), Parent)> {
        self.owners().map(|(kind, meta, listeners)| {
            let parent = Parent {
                namespace: meta.namespace.clone(),
                gateway: self.meta().key(),
                listeners: listeners.to_vec(),
                identity: self.identity.clone(),
                is_served: self.is_served,
            };
            ((kind, meta.key()), parent)
        })
    }

    /// Adds the items of the Gateway's listeners, and of the certificates that they use.
    pub(crate) fn add_items(&self, certificates: &Items, items: &mut Items) {
        for listener in self
            .all_listeners()
            .filter(|listener| self.is_served && listener.has_port)
        {
            let Some(protocol) = listener.protocol else {
                continue;
            };
            let roots = listener.clients.iter().map(|clients| &clients.roots);
            for key in listener.certificates.iter().chain(roots).chain(&self.identity) {
                items.extend(
                    certificates
                        .get(&**key)
                        .map(|line| (key.as_str().into(), line.clone())),
                );
            }
            let item = Item::Listener(config::Listener {
                gateway: self.meta().key(),
                socket: self.socket(listener),
                protocol,
                host: listener.spec.hostname.clone(),
                certificates: listener.certificates.clone(),
                clients: listener.clients.clone(),
            });
            items.insert(listener.key.as_str().into(), encode(&listener.key, item));
        }
    }
}
