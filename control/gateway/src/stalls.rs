//! Finds the Gateways and routes that wait for something, unless another controller may be meant.

use crate::{
    BUILT_IN_CLASS, Kind, Meta,
    objects::{Object, Objects},
    routes::Binding,
    spec::{self, Reference},
};

/// The reason why an object serves no traffic, or less than it asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The object's kind.
    pub kind: Kind,
    /// The object's namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// The object's UID.
    pub uid: String,
    /// The thing that the object waits for.
    pub awaited: Awaited,
    /// A sentence that names that thing.
    pub message: String,
}

/// The things that an object can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// A GatewayClass that does not exist.
    Class,
    /// A parent that accepts the route.
    Parent,
    /// An address of the pool, or a node that listens.
    Address,
    /// A port that a node has failed to open.
    Port,
}

impl Stall {
    pub(crate) fn new(kind: Kind, meta: &Meta, awaited: Awaited, message: String) -> Self {
        Self {
            kind,
            namespace: meta.namespace.clone(),
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            awaited,
            message,
        }
    }
}

fn lacks_class(objects: &Objects, gateway: &spec::Gateway) -> bool {
    let name = &gateway.gateway_class_name;
    name != BUILT_IN_CLASS && !objects.classes.contains_key(&format!("/{name}"))
}

/// Returns the stalls of the Gateways whose class does not exist.
pub(crate) fn for_gateways(objects: &Objects) -> Vec<Stall> {
    let mut stalls = Vec::new();
    for gateway in objects.gateways.values() {
        if lacks_class(objects, &gateway.spec) {
            let class = &gateway.spec.gateway_class_name;
            let message = format!("Waiting for the GatewayClass {class}, which does not exist.");
            stalls.push(Stall::new(Kind::Gateway, &gateway.meta, Awaited::Class, message));
        }
    }
    stalls
}

/// Returns the stall of a route that none of its parents can serve. The message is about the first parent.
pub(crate) fn for_route(
    objects: &Objects,
    kind: Kind,
    route: &Object<spec::Route>,
    binding: &Binding,
) -> Option<Stall> {
    if binding.parents.iter().any(|(_, refusal)| refusal.is_none()) {
        return None;
    }
    let mut first = None;
    for reference in &route.spec.parent_refs {
        let message = obstacle(objects, &route.meta.namespace, reference, binding)?;
        first.get_or_insert(message);
    }
    Some(Stall::new(kind, &route.meta, Awaited::Parent, first?))
}

/// Explains why a parent does not serve a route; `None` if it may be another controller's.
fn obstacle(objects: &Objects, namespace: &str, reference: &Reference, binding: &Binding) -> Option<String> {
    let kind = reference.kind_or(Kind::Gateway)?;
    let key = reference.key(namespace);
    let parent = format!("{} {key}", kind.name());
    if let Some((_, refusal)) = binding.parents.iter().find(|(known, _)| known == reference) {
        let cause = &refusal.as_ref()?.message;
        return Some(format!("Waiting for the {parent} to accept the route: {cause}."));
    }
    let is_missing = match kind {
        Kind::Gateway => objects
            .gateways
            .get(&key)
            .is_none_or(|gateway| lacks_class(objects, &gateway.spec)),
        Kind::ListenerSet => !objects.listener_sets.contains_key(&key),
        _ => false,
    };
    // The message does not tell the cases apart, because the parent may be in another tenant's namespace.
    is_missing.then(|| format!("Waiting for the {parent}, which does not exist or has no controller."))
}
