//! Validates each listener by itself. `ports` decides between listeners.

use skiff_protocol::gateway::{Clients, Protocol};

use crate::{
    Fault, Kind, Meta,
    certificates::Certificates,
    objects::{Object, Objects},
    ports::Claim,
    spec,
};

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
    /// The port and host name that the listener asks for; `None` if its protocol is not supported.
    pub claim: Option<Claim>,
    /// Whether the listener holds its host name on its port. A listener without certificates or CAs still
    /// does, and refuses its clients.
    pub has_port: bool,
}

impl Listener {
    /// Resolves a listener of `owner`. Listeners with the same `scope` share their addresses.
    pub fn new(
        objects: &Objects,
        certificates: &mut Certificates,
        gateway: &Object<spec::Gateway>,
        (kind, owner): (Kind, &Meta),
        scope: &str,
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
        listener.claim = Some(Claim {
            port: spec.port,
            protocol,
            hostname: spec.hostname.clone(),
            gateway: gateway.meta.uid.clone(),
            scope: scope.to_owned(),
            namespace: owner.namespace.clone(),
            is_of_set: kind == Kind::ListenerSet,
        });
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
