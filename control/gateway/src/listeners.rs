//! Validates listeners: each by itself, and against the earlier listeners on its port.

use std::collections::HashMap;

use skiff_protocol::gateway::{Clients, Protocol};

use crate::{
    Fault, Kind, Meta,
    certificates::Certificates,
    hostname,
    objects::{Object, Objects},
    spec,
};

/// Limits on what the Gateways and ListenerSets of one namespace make every node hold.
const NAMESPACE_LISTENERS: usize = 1024;
const NAMESPACE_PORTS: usize = 128;
/// The most ports in a cluster, because a node's report on all of them must fit into an annotation.
const CLUSTER_PORTS: usize = 768;

/// A listener of a Gateway or ListenerSet.
#[derive(Clone, Default, PartialEq)]
pub struct Listener {
    /// The key of the listener's item.
    pub key: String,
    pub spec: spec::Listener,
    /// The protocol, or `None` if it is not supported.
    pub protocol: Option<Protocol>,
    /// The kinds of routes that may attach to the listener.
    pub kinds: Vec<Kind>,
    pub certificates: Vec<String>,
    pub clients: Option<Clients>,
    /// Why the listener is not accepted.
    pub refusal: Option<Fault>,
    pub unresolved: Option<Fault>,
    /// Whether the listener holds its host name on its port. A listener without certificates or CAs still does, and refuses its clients.
    pub has_port: bool,
}

impl Listener {
    pub fn new(
        objects: &Objects,
        certificates: &mut Certificates,
        gateway: &Object<spec::Gateway>,
        (kind, owner): (Kind, &Meta),
        spec: &spec::Listener,
    ) -> Self {
        let protocol = protocol(spec);
        let mut listener = Self {
            key: format!("{}/{}/{}", kind.name(), owner.key(), spec.name),
            spec: spec.clone(),
            protocol,
            ..Self::default()
        };
        let Some(protocol) = protocol else {
            let message =
                "the protocol must be HTTP, HTTPS, TLS, TCP or UDP, and only TLS can be passed through";
            listener.refusal = Some(Fault::new("UnsupportedProtocol", message));
            return listener;
        };
        if protocol.terminates_tls() {
            listener.resolve_certificates(objects, certificates, kind, &owner.namespace);
            listener.resolve_clients(objects, certificates, gateway);
        }
        listener.resolve_kinds(protocol);
        listener
    }

    /// Whether the listener can take traffic.
    pub fn is_valid(&self) -> bool {
        self.refusal.is_none()
            && !(self.protocol.is_some_and(Protocol::terminates_tls) && self.certificates.is_empty())
    }

    pub fn is_udp(&self) -> bool {
        self.protocol == Some(Protocol::Udp)
    }

    fn note(&mut self, fault: Option<Fault>) {
        self.unresolved = self.unresolved.take().or(fault);
    }

    fn resolve_kinds(&mut self, protocol: Protocol) {
        self.kinds = match protocol {
            Protocol::Http | Protocol::Https => vec![Kind::HttpRoute, Kind::GrpcRoute],
            Protocol::Terminate | Protocol::Passthrough => vec![Kind::TlsRoute],
            Protocol::Tcp => vec![Kind::TcpRoute],
            Protocol::Udp => vec![Kind::UdpRoute],
        };
        let named = self.spec.allowed_routes.kinds.iter();
        let named: Vec<_> = named.map(|entry| entry.kind_or(Kind::HttpRoute)).collect();
        if named
            .iter()
            .any(|kind| kind.is_none_or(|kind| !self.kinds.contains(&kind)))
        {
            let message = format!(
                "allowedRoutes names a kind that {} does not carry",
                self.spec.protocol
            );
            self.note(Some(Fault::new("InvalidRouteKinds", message)));
        }
        self.kinds
            .retain(|kind| named.is_empty() || named.contains(&Some(*kind)));
    }

    fn resolve_certificates(
        &mut self,
        objects: &Objects,
        certificates: &mut Certificates,
        kind: Kind,
        namespace: &str,
    ) {
        const INVALID: &str = "InvalidCertificateRef";
        if self.spec.tls.certificate_refs.is_empty() {
            self.note(Some(Fault::new(INVALID, "tls.certificateRefs is empty")));
        }
        for reference in self.spec.tls.certificate_refs.clone() {
            let (key, fault) = certificates.certificate(objects, (kind, namespace), &reference, INVALID);
            self.certificates.extend(key);
            self.note(fault);
        }
    }

    fn resolve_clients(
        &mut self,
        objects: &Objects,
        certificates: &mut Certificates,
        gateway: &Object<spec::Gateway>,
    ) {
        let frontend = &gateway.spec.tls.frontend;
        let of_port = frontend
            .per_port
            .iter()
            .find(|entry| entry.port == self.spec.port);
        let validation = of_port
            .map_or(&frontend.default, |entry| &entry.tls)
            .validation
            .as_ref();
        let Some(validation) = validation.or(self.spec.tls.frontend_validation.as_ref()) else {
            return;
        };
        let from = (Kind::Gateway, &*gateway.meta.namespace);
        let (roots, fault) = certificates.roots(
            objects,
            from,
            &validation.ca_certificate_refs,
            "InvalidCACertificateKind",
        );
        self.clients = roots.map(|roots| Clients {
            roots,
            optional: validation.is_optional(),
        });
        self.note(fault);
        if self.clients.is_none() {
            self.certificates.clear();
            self.refusal = Some(Fault::new(
                "NoValidCACertificate",
                "there is no CA to check clients with",
            ));
        }
    }
}

fn protocol(spec: &spec::Listener) -> Option<Protocol> {
    Some(
        match (&*spec.protocol, spec.tls.mode.as_deref().unwrap_or("Terminate")) {
            ("HTTP", _) => Protocol::Http,
            ("HTTPS", "Terminate") => Protocol::Https,
            ("TLS", "Terminate") => Protocol::Terminate,
            ("TLS", "Passthrough") => Protocol::Passthrough,
            ("TCP", _) => Protocol::Tcp,
            ("UDP", _) => Protocol::Udp,
            _ => return None,
        },
    )
}

/// A listener's hold on a port.
struct Claim {
    protocol: Protocol,
    host: String,
    gateway_uid: String,
    /// The namespace of the Gateway or ListenerSet.
    namespace: String,
}

impl Claim {
    fn of(gateway: &Meta, namespace: &str, listener: &Listener) -> Option<Self> {
        Some(Self {
            protocol: listener.protocol?,
            host: listener.spec.hostname.clone(),
            gateway_uid: gateway.uid.clone(),
            namespace: namespace.to_owned(),
        })
    }

    /// Returns the conflict with an earlier claim. The message is for a tenant, so it does not name the other tenant.
    fn conflict(&self, earlier: &Self) -> Option<Fault> {
        let can_share = |is: fn(Protocol) -> bool| is(self.protocol) && is(earlier.protocol);
        if !can_share(Protocol::is_tls) && !can_share(|protocol| protocol == Protocol::Http) {
            return Some(Fault::new(
                "ProtocolConflict",
                "another listener has this port, and their protocols cannot share it",
            ));
        }
        let message = if self.host == earlier.host {
            "another listener has this port and host name"
        } else if self.namespace != earlier.namespace
            && self.gateway_uid != earlier.gateway_uid
            && hostname::covers(&earlier.host, &self.host)
        {
            "a Gateway of another namespace covers this host name on this port"
        } else {
            return None;
        };
        Some(Fault::new("HostnameConflict", message))
    }
}

/// Allocates ports to listeners, first come, first served.
#[derive(Default)]
pub struct Ports {
    /// The claims by address scope, port, and whether the port is UDP.
    claims: HashMap<(String, u16, bool), Vec<Claim>>,
    /// The numbers of listeners and ports by namespace.
    used: HashMap<String, (usize, usize)>,
}

impl Ports {
    /// Places the listeners of one object in `namespace`. Listeners with the same `scope` share their addresses.
    pub fn place(&mut self, scope: &str, gateway: &Meta, namespace: &str, listeners: &mut [Listener]) {
        let port = |listener: &Listener| (scope.to_owned(), listener.spec.port, listener.is_udp());
        let mut candidates = Vec::new();
        for (index, listener) in listeners.iter_mut().enumerate() {
            let Some(claim) = Claim::of(gateway, namespace, listener) else {
                continue;
            };
            let mut earlier = self.claims.get(&port(listener)).into_iter().flatten();
            match earlier.find_map(|earlier| claim.conflict(earlier)) {
                Some(fault) => listener.refusal = Some(fault),
                None => candidates.push((index, port(listener), claim)),
            }
        }
        // If listeners of one object conflict, the specification allows no winner.
        let conflicts = candidates.iter().map(|(index, port, claim)| {
            let mut siblings = candidates
                .iter()
                .filter(|other| other.0 != *index && other.1 == *port);
            siblings.find_map(|(_, _, other)| claim.conflict(other))
        });
        let conflicts: Vec<_> = conflicts.collect();
        for ((index, port, claim), conflict) in candidates.into_iter().zip(conflicts) {
            let placed = match conflict {
                Some(fault) => Err(fault),
                None => self.charge(namespace, !self.claims.contains_key(&port)),
            };
            match placed {
                Err(fault) => listeners[index].refusal = Some(fault),
                Ok(()) => {
                    listeners[index].has_port = true;
                    self.claims.entry(port).or_default().push(claim);
                }
            }
        }
    }

    fn charge(&mut self, namespace: &str, is_new_port: bool) -> Result<(), Fault> {
        let (listeners, ports) = self.used.entry(namespace.to_owned()).or_default();
        let limit = if *listeners == NAMESPACE_LISTENERS {
            format!("{NAMESPACE_LISTENERS} listeners in a namespace")
        } else if is_new_port && *ports == NAMESPACE_PORTS {
            format!("{NAMESPACE_PORTS} ports in a namespace")
        } else if is_new_port && self.claims.len() == CLUSTER_PORTS {
            format!("{CLUSTER_PORTS} ports in a cluster")
        } else {
            *listeners += 1;
            *ports += usize::from(is_new_port);
            return Ok(());
        };
        Err(Fault::new(
            "PortUnavailable",
            format!("the limit of {limit} is reached"),
        ))
    }
}
