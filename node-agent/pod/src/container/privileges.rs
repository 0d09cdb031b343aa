//! Warns about the privileges that a container asks for, and that a rootless node cannot give.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_objects::PodFacts as _;
use skiff_protocol::privileges::root_only_use;

use crate::context::{Context, USE_A_ROOT_NODE};

/// Records an event if the container's privileges over the host have no effect on this node.
pub(super) fn warn_if_limited(context: &Context, pod: &Pod, container: &Container) {
    // The network of a node that is a machine of its own belongs to its user namespace.
    let has_hosts_network = pod.uses_host_network() && !context.config.paths.is_machine();
    if context.config.rootless
        && let Some(message) = warning(container, has_hosts_network)
    {
        context.node.events.warn_pod(pod, "PrivilegesLimited", message);
    }
}

fn warning(container: &Container, host_network: bool) -> Option<String> {
    let security = container.security_context.as_ref()?;
    let name = &container.name;
    if security.privileged == Some(true) {
        return Some(format!(
            "Container {name} is privileged only within its pod, because this node runs rootless: it cannot load \
             kernel modules, mount disks, or change the host's network or sysctls; if it must, {USE_A_ROOT_NODE}"
        ));
    }
    let added = security.capabilities.as_ref()?.add.iter().flatten();
    let uses: BTreeSet<_> = added
        .filter_map(|name| root_only_use(name, host_network))
        .collect();
    if uses.is_empty() {
        return None;
    }
    let uses = Vec::from_iter(uses).join(", ");
    Some(format!(
        "Container {name} adds capabilities for what a rootless node cannot allow ({uses}); if it needs them, \
         {USE_A_ROOT_NODE}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_privileges_over_the_host_are_warned_about() {
        let warn = |security: Value, host_network| {
            let container = from_value(json!({"name": "c", "securityContext": security})).unwrap();
            warning(&container, host_network)
        };
        let adding = |name: &str| json!({"capabilities": {"add": [name]}});
        assert_eq!(warn(json!({"privileged": false}), true), None);
        assert_eq!(warn(adding("NET_ADMIN"), false), None);
        for (message, cause) in [
            (
                warn(json!({"privileged": true}), false),
                "privileged only within its pod",
            ),
            (warn(adding("NET_ADMIN"), true), "the host's network"),
            (warn(adding("cap_ipc_lock"), false), "locking more memory"),
        ] {
            let message = message.unwrap();
            assert!(
                message.contains(cause) && message.ends_with(USE_A_ROOT_NODE),
                "{message}"
            );
        }
    }
}
