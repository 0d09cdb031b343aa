//! The rules about ports on which the API, the controllers and the agent must agree.

use std::ops::RangeInclusive;

/// The node ports of a cluster. The API gives each number to one Service, on all nodes.
pub const NODE_PORTS: RangeInclusive<u16> = 30000..=32767;

/// The most `hostIP`s with which a pod may ask for one host port. A node compares the claims on one port with
/// each other.
pub const MAX_HOST_IPS: usize = 16;

/// Returns the containers that run for the life of a pod: its regular ones, and then its sidecars. Only their
/// ports count, as host ports or as targets of Services. Each init container comes with its `restartPolicy`.
///
/// Source: `GetHostPorts` in Kubernetes' scheduler.
pub fn lasting_containers<'a, C>(
    containers: impl IntoIterator<Item = C>,
    init_containers: impl IntoIterator<Item = (C, Option<&'a str>)>,
) -> impl Iterator<Item = C> {
    let sidecars = init_containers
        .into_iter()
        .filter(|(_, restart_policy)| *restart_policy == Some("Always"))
        .map(|(container, _)| container);
    containers.into_iter().chain(sidecars)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_init_container_lasts_only_as_a_sidecar() {
        let init = [
            ("once", None),
            ("sidecar", Some("Always")),
            ("retried", Some("OnFailure")),
        ];
        assert_eq!(
            Vec::from_iter(lasting_containers(["main"], init)),
            ["main", "sidecar"]
        );
    }
}
