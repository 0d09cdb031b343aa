//! The containers of a pod's spec, which may also be that of a template.
//!
//! These are functions and not methods, because a JSON value could not tell a spec from a pod.
//! [`PodFacts`](crate::PodFacts) has the same facts for a pod.

use k8s_openapi::api::core::v1::{Container, ContainerPort, PodSpec};
use serde_json::Value;

use crate::items;

/// The fields of a pod's spec that list containers.
pub const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// A container in a pod's spec.
pub trait ContainerFacts {
    /// The type of one port.
    type Port;

    /// Returns the container's own `restartPolicy`.
    fn own_restart_policy(&self) -> Option<&str>;

    /// Returns `ports`.
    fn container_ports(&self) -> &[Self::Port];

    /// Whether this init container keeps running beside the main containers. Do not ask a main container,
    /// which may have the same restart policy.
    fn is_sidecar(&self) -> bool {
        self.own_restart_policy() == Some("Always")
    }
}

/// A pod's spec.
pub trait Spec {
    /// The type of one container.
    type Container: ContainerFacts;

    /// Returns `containers` and `initContainers`.
    fn main_and_init(&self) -> [&[Self::Container]; 2];
}

/// Returns the init containers and then the main containers, without the ephemeral ones.
pub fn init_and_main<S: Spec>(spec: &S) -> impl Iterator<Item = &S::Container> + Clone {
    let [main, init] = spec.main_and_init();
    init.iter().chain(main)
}

/// Returns the containers that run for the life of a pod: the main containers and then the sidecars.
pub fn long_running<S: Spec>(spec: &S) -> impl Iterator<Item = &S::Container> + Clone {
    let [main, init] = spec.main_and_init();
    main.iter().chain(init.iter().filter(|it| it.is_sidecar()))
}

/// Returns the ports of the [`long_running`] containers. Only these count, as host ports and as the named
/// ports of Services and NetworkPolicies.
///
/// Source: `GetHostPorts` in Kubernetes' scheduler, and `FindPort` in its EndpointSlice controller.
pub fn ports<S: Spec>(spec: &S) -> impl Iterator<Item = &<S::Container as ContainerFacts>::Port> + Clone {
    long_running(spec).flat_map(ContainerFacts::container_ports)
}

impl ContainerFacts for Value {
    type Port = Value;

    fn own_restart_policy(&self) -> Option<&str> {
        self["restartPolicy"].as_str()
    }

    fn container_ports(&self) -> &[Value] {
        items(&self["ports"])
    }
}

impl ContainerFacts for Container {
    type Port = ContainerPort;

    fn own_restart_policy(&self) -> Option<&str> {
        self.restart_policy.as_deref()
    }

    fn container_ports(&self) -> &[ContainerPort] {
        self.ports.as_deref().unwrap_or_default()
    }
}

impl Spec for Value {
    type Container = Value;

    fn main_and_init(&self) -> [&[Value]; 2] {
        [items(&self["containers"]), items(&self["initContainers"])]
    }
}

impl Spec for PodSpec {
    type Container = Container;

    fn main_and_init(&self) -> [&[Container]; 2] {
        [
            &self.containers,
            self.init_containers.as_deref().unwrap_or_default(),
        ]
    }
}
