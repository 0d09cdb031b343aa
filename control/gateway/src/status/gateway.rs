//! The statuses of a Gateway and its ListenerSets, which also depend on what the nodes report.

use std::{collections::BTreeSet, net::IpAddr};

use serde_json::{Value, json};
use skiff_formats::json::list;
use skiff_protocol::{
    gateway::{Protocol, Report},
    messages::ListenFailure,
};

use super::{Condition, Fault, Update, merge};
use crate::{
    Awaited, GROUP, Gateway, Kind, Meta, Resolution, Stall, gateways::ListenerSet, hostname::covers,
    listeners::Listener, reservations,
};

/// The API's limit on `status.addresses`.
const MAX_ADDRESSES: usize = 16;

/// A node that takes traffic from outside.
#[derive(Debug, PartialEq)]
pub struct NodeState {
    /// The node's name.
    pub name: String,
    /// The node's addresses for clients.
    pub addresses: Vec<IpAddr>,
    /// The state of the node's sockets.
    pub report: Report,
}

impl Resolution {
    /// Returns the changes to the statuses of a Gateway and its ListenerSets. `allocation` says why the
    /// Gateway did not get its requested address, and `now` is in RFC 3339.
    pub fn gateway_updates(
        &self,
        gateway: &Gateway,
        nodes: &[NodeState],
        allocation: Option<&Fault>,
        now: &str,
    ) -> Vec<Update> {
        let builder = Builder {
            resolution: self,
            gateway,
            nodes,
            now,
        };
        let sets = gateway.sets.iter().filter_map(|set| builder.listener_set(set));
        builder.gateway(allocation).into_iter().chain(sets).collect()
    }

    /// Returns the address or the first port that a Gateway waits for. The arguments are those of
    /// [`Self::gateway_updates`].
    pub fn gateway_stall(
        &self,
        gateway: &Gateway,
        nodes: &[NodeState],
        allocation: Option<&Fault>,
    ) -> Option<Stall> {
        let builder = Builder {
            resolution: self,
            gateway,
            nodes,
            now: "",
        };
        let stall = |awaited, message| Some(Stall::new(Kind::Gateway, gateway.meta(), awaited, message));
        if let Some(failure) = gateway
            .all_listeners()
            .find_map(|listener| builder.bind_failure(listener))
        {
            return stall(Awaited::Port, failure);
        }
        if let Some(fault) = gateway.unusable_address.as_ref().or(allocation) {
            return stall(
                Awaited::Address,
                format!("Waiting for an address: {}.", fault.message),
            );
        }
        let is_pending = |listener: &Listener| {
            builder
                .unprogrammed(listener)
                .is_some_and(|fault| fault.reason == "Pending")
        };
        if gateway.is_served && nodes.is_empty() && gateway.all_listeners().any(is_pending) {
            return stall(
                Awaited::Address,
                "Waiting for a ready node that load balancers may use.".to_owned(),
            );
        }
        None
    }
}

struct Builder<'a> {
    resolution: &'a Resolution,
    gateway: &'a Gateway,
    nodes: &'a [NodeState],
    now: &'a str,
}

impl Builder<'_> {
    fn gateway(&self, allocation: Option<&Fault>) -> Option<Update> {
        let gateway = self.gateway;
        let meta = self.gateway.meta();
        let stored = self.gateway.object.status();
        let accepted = match &gateway.refusal {
            Some(fault) => Condition::unless("Accepted", Some(fault)),
            None => accepted(&gateway.listeners, |listener| self.refusal(listener).is_none()),
        };
        let has_address = gateway.is_served
            && gateway
                .requested_address
                .is_none_or(|wanted| Some(wanted) == gateway.address);
        let unprogrammed = (gateway
            .refusal
            .as_ref()
            .map(|fault| Fault::new("Invalid", &fault.message)))
        .or_else(|| gateway.unusable_address.as_ref().or(allocation).cloned())
        .or_else(|| {
            (!has_address && accepted.is_true)
                .then(|| Fault::new("AddressNotAssigned", "waiting for an address"))
        })
        .or_else(|| self.none_programmed(gateway.all_listeners()));
        let of_listener = gateway
            .listeners
            .iter()
            .find_map(|listener| listener.unresolved.as_ref());
        let of_listener = of_listener.map(|fault| Fault::new("ListenersNotResolved", &fault.message));
        let mut conditions = vec![
            accepted,
            Condition::unless("Programmed", unprogrammed.as_ref()),
            Condition::unless(
                "ResolvedRefs",
                gateway.unresolved.as_ref().or(of_listener.as_ref()),
            ),
        ];
        let frontend = &gateway.object.spec.tls.frontend;
        let settings = frontend
            .per_port
            .iter()
            .map(|entry| &entry.tls)
            .chain([&frontend.default]);
        if settings
            .flat_map(|tls| &tls.validation)
            .any(|validation| validation.is_optional())
        {
            let detail = Fault::new(
                "ConfigurationChanged",
                "clients without a valid certificate are let in",
            );
            conditions.push(Condition::with("InsecureFrontendValidationMode", detail));
        }
        let addresses = self.addresses().into_iter().take(MAX_ADDRESSES);
        let addresses: Vec<_> = addresses
            .map(|ip| json!({"type": "IPAddress", "value": ip}))
            .collect();
        let status = json!({
            "addresses": addresses,
            "conditions": merge(&stored, &conditions, meta, self.now),
            "listeners": self.listeners(&gateway.listeners, meta, &stored),
            "attachedListenerSets": gateway.sets.iter().filter(|set| self.set_accepted(set).is_true).count(),
        });
        Update::unless_stored(Kind::Gateway, meta, &stored, status)
    }

    /// Returns the pool address, or those of the nodes that have opened the most of the Gateway's ports.
    fn addresses(&self) -> BTreeSet<IpAddr> {
        if self.gateway.address.is_some() || !self.gateway.is_served {
            return self.gateway.address.into_iter().collect();
        }
        let sockets = self.gateway.sockets();
        let open = |node: &NodeState| {
            node.report
                .open
                .iter()
                .filter(|socket| sockets.contains(socket))
                .count()
        };
        let most = self.nodes.iter().map(open).fold(1, usize::max);
        let best = self.nodes.iter().filter(|node| open(node) == most);
        best.flat_map(|node| node.addresses.iter().copied()).collect()
    }

    fn set_accepted(&self, set: &ListenerSet) -> Condition {
        let fault = if !set.is_allowed {
            Fault::new(
                "NotAllowed",
                "the Gateway's allowedListeners does not include this namespace",
            )
        } else if self.gateway.refusal.is_some() {
            Fault::new("ParentNotAccepted", "the Gateway is not accepted")
        } else {
            return accepted(&set.listeners, |listener| {
                listener.is_valid() && self.refusal(listener).is_none()
            });
        };
        Condition::unless("Accepted", Some(&fault))
    }

    fn listener_set(&self, set: &ListenerSet) -> Option<Update> {
        let meta = &set.object.meta;
        let stored = set.object.status();
        let accepted = self.set_accepted(set);
        let unprogrammed = if accepted.is_true {
            self.none_programmed(set.listeners.iter())
        } else {
            Some(accepted.detail.clone())
        };
        let conditions = [accepted, Condition::unless("Programmed", unprogrammed.as_ref())];
        let status = json!({
            "conditions": merge(&stored, &conditions, meta, self.now),
            "listeners": self.listeners(&set.listeners, meta, &stored),
        });
        Update::unless_stored(Kind::ListenerSet, meta, &stored, status)
    }

    fn listeners(&self, listeners: &[Listener], meta: &Meta, stored: &Value) -> Vec<Value> {
        let entry = |listener: &Listener| {
            let known = list(stored, "listeners")
                .iter()
                .find(|known| known["name"] == listener.spec.name);
            let kinds: Vec<_> = listener
                .kinds
                .iter()
                .map(|kind| json!({"group": GROUP, "kind": kind.name()}))
                .collect();
            json!({
                "name": listener.spec.name,
                "supportedKinds": kinds,
                "attachedRoutes": self.resolution.attached_routes.get(&listener.key).unwrap_or(&0),
                "conditions": merge(known.unwrap_or(&Value::Null), &self.conditions(listener), meta, self.now),
            })
        };
        listeners.iter().map(entry).collect()
    }

    fn conditions(&self, listener: &Listener) -> Vec<Condition> {
        let conflict = listener
            .refusal
            .clone()
            .filter(|fault| matches!(fault.reason, "HostnameConflict" | "ProtocolConflict"));
        let unprogrammed = conflict.clone().or_else(|| self.unprogrammed(listener));
        let warning = (!listener.spec.tls.options.is_empty()).then_some("tls.options has no effect");
        let mut conditions = vec![
            Condition::unless("Accepted", self.refusal(listener).as_ref()).with_message(warning),
            Condition::unless("Programmed", unprogrammed.as_ref())
                .with_message(self.bind_failure(listener).as_deref()),
            Condition::unless("ResolvedRefs", listener.unresolved.as_ref()),
            Condition {
                name: "Conflicted",
                is_true: conflict.is_some(),
                detail: conflict.unwrap_or(Fault::new("NoConflicts", "")),
            },
            match reservations::record(listener) {
                Some(record) => Condition::with(reservations::CONDITION, Fault::new("Held", record)),
                None => Condition::unless(reservations::CONDITION, Some(&Fault::new("NotHeld", ""))),
            },
        ];
        let is_https = |one: &Listener| one.has_port && one.protocol == Some(Protocol::Https);
        let overlaps = |other: &Listener| {
            let own = &listener.spec;
            let other = &other.spec;
            own.port == other.port
                && covers(&own.hostname, &other.hostname) != covers(&other.hostname, &own.hostname)
        };
        if is_https(listener)
            && self
                .gateway
                .all_listeners()
                .any(|other| is_https(other) && overlaps(other))
        {
            let detail = Fault::new(
                "OverlappingHostnames",
                "a request on another listener's connection gets 421",
            );
            conditions.push(Condition::with("OverlappingTLSConfig", detail));
        }
        conditions
    }

    fn is_open(&self, listener: &Listener) -> bool {
        let socket = self.gateway.socket(listener);
        self.gateway.is_served && self.nodes.iter().any(|node| node.report.open.contains(&socket))
    }

    fn bind_failure(&self, listener: &Listener) -> Option<String> {
        if !self.gateway.is_served {
            return None;
        }
        let socket = self.gateway.socket(listener);
        self.nodes.iter().find_map(|node| {
            let (_, cause) = node.report.failed.iter().find(|(failed, _)| *failed == socket)?;
            let failure = ListenFailure {
                node: &node.name,
                port: socket.port,
                cause,
            };
            Some(failure.to_string())
        })
    }

    fn refusal(&self, listener: &Listener) -> Option<Fault> {
        if listener.refusal.is_some() || self.is_open(listener) {
            return listener.refusal.clone();
        }
        Some(Fault::new("PortUnavailable", self.bind_failure(listener)?))
    }

    fn unprogrammed(&self, listener: &Listener) -> Option<Fault> {
        let unresolved = || {
            if listener.is_valid() {
                None
            } else {
                listener.unresolved.clone()
            }
        };
        match self.refusal(listener).or_else(unresolved) {
            Some(fault) => Some(Fault::new("Invalid", fault.message)),
            None => (!self.is_open(listener)).then(|| Fault::new("Pending", "no ready node listens yet")),
        }
    }

    /// Returns the fault of the first listener, if all have one.
    fn none_programmed<'l>(&self, listeners: impl Iterator<Item = &'l Listener>) -> Option<Fault> {
        let faults: Option<Vec<_>> = listeners.map(|listener| self.unprogrammed(listener)).collect();
        faults?.into_iter().next()
    }
}

/// Returns a condition that holds if any listener is valid, and names the others.
fn accepted(listeners: &[Listener], is_valid: impl Fn(&Listener) -> bool) -> Condition {
    let invalid = listeners.iter().filter(|listener| !is_valid(listener));
    let invalid: Vec<_> = invalid.map(|listener| &*listener.spec.name).collect();
    if invalid.is_empty() {
        return Condition::unless("Accepted", None);
    }
    let detail = Fault::new(
        "ListenersNotValid",
        format!("invalid listeners: {}", invalid.join(", ")),
    );
    Condition {
        name: "Accepted",
        is_true: invalid.len() < listeners.len(),
        detail,
    }
}
