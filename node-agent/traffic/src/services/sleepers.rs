//! Tells the pod side of the agent about Services that sleep.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt as _;
use skiff_pod_spec::pod;
use skiff_protocol::sleep::{FOOTPRINT, Footprint, Reason};

use super::Table;

impl Table {
    /// Returns whether a waking Service selects the pod.
    pub fn is_waking(&self, pod: &Pod) -> bool {
        let waking = self.in_namespace(pod::namespace(pod), |service| {
            let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            let has = |(key, value)| pod.labels().get::<String>(key) == Some(value);
            selector.is_some_and(|selector| selector.iter().all(has)) && is_asleep_or_waking(service)
        });
        !waking.is_empty()
    }

    /// Returns the images that sleeping Services need to wake.
    pub fn sleeping_images(&self) -> BTreeSet<String> {
        let services = self.services.read();
        let sleeping = services.values().filter(|service| is_asleep_or_waking(service));
        let footprints =
            sleeping.filter_map(|service| Footprint::parse(service.annotations().get(FOOTPRINT)?));
        footprints.flat_map(|footprint| footprint.images).collect()
    }
}

/// Whether a Service is asleep or waking. The two are not told apart, because a woken pod may arrive before
/// its Service's new state.
fn is_asleep_or_waking(service: &Service) -> bool {
    let reason = crate::sleep::state(service).and_then(Reason::parse);
    reason.is_some_and(Reason::is_asleep_or_waking)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};
    use skiff_protocol::sleep::CONDITION;

    use super::*;

    #[test]
    fn only_the_pods_and_images_of_sleeping_services_are_special() {
        let table = Table::default();
        for reason in ["Awake", "Asleep", "Waking"] {
            let footprint = Footprint::new([], [reason.to_owned()]).to_string();
            let condition = json!({"type": CONDITION, "reason": reason, "status": "", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let service = json!({"metadata": {"annotations": {FOOTPRINT: footprint}},
                "spec": {"selector": {"app": reason}}, "status": {"conditions": [condition]}});
            table
                .services
                .write()
                .insert(format!("shop/{reason}"), Arc::new(from_value(service).unwrap()));
        }
        assert_eq!(Vec::from_iter(table.sleeping_images()), ["Asleep", "Waking"]);
        for (namespace, app, expected) in [
            ("shop", "Waking", true),
            ("shop", "Awake", false),
            ("sho", "Waking", false),
        ] {
            let pod = json!({"metadata": {"namespace": namespace, "labels": {"app": app}}});
            assert_eq!(
                table.is_waking(&from_value(pod).unwrap()),
                expected,
                "{namespace}/{app}"
            );
        }
    }
}
