//! The rules that releases up to 0.5.0 put into default roles, and that grant more than Kubernetes' roles.
//!
//! Reconciliation otherwise only adds rules. It removes these at every start and not just once, because a
//! server of an earlier release that restarts during an upgrade adds them again.

use serde_json::Value;

use super::{EVENTS, rule};

const ALL_LEASES: &str = "RW @ coordination.k8s.io : leases";

/// The name of a role, and its former rules exactly as they were written.
const RETIRED: &[(&str, &[&str])] = &[
    ("system:kube-scheduler", &[ALL_LEASES]),
    (
        "system:kube-controller-manager",
        &[
            ALL_LEASES,
            "create @ core : namespaces secrets serviceaccounts serviceaccounts/token",
        ],
    ),
    (
        "system::leader-locking-kube-controller-manager",
        &[
            "watch @ core : configmaps",
            "get update @ core : configmaps = kube-controller-manager",
        ],
    ),
    (
        "system::leader-locking-kube-scheduler",
        &[
            "watch @ core : configmaps",
            "get update @ core : configmaps = kube-scheduler",
        ],
    ),
    (
        "system:controller:certificate-controller",
        &["patch update @ certificates.k8s.io : certificatesigningrequests/status"],
    ),
    ("system:controller:clusterrole-aggregation-controller", &[EVENTS]),
    (
        "system:controller:disruption-controller",
        &[
            "R @ core : pods",
            "R @ core : pods replicationcontrollers",
            "patch update @ policy : poddisruptionbudgets/status",
        ],
    ),
    ("system:controller:expand-controller", &["get @ core : services"]),
    (
        "system:controller:horizontal-pod-autoscaler",
        &["patch update @ autoscaling : horizontalpodautoscalers/status"],
    ),
    ("system:controller:namespace-controller", &[EVENTS]),
    (
        "system:controller:persistent-volume-binder",
        &[
            "R patch update @ core : persistentvolumeclaims persistentvolumes",
            "patch update @ core : persistentvolumeclaims/status persistentvolumes/status",
            "R @ core : nodes pods",
        ],
    ),
    ("system:controller:pod-garbage-collector", &[EVENTS]),
    ("system:controller:podcertificaterequestcleaner", &[EVENTS]),
    (
        "system:controller:pv-protection-controller",
        &["R patch update @ core : persistentvolumes"],
    ),
    (
        "system:controller:pvc-protection-controller",
        &["R patch update @ core : persistentvolumeclaims"],
    ),
    (
        "system:controller:service-account-controller",
        &["R patch @ core : secrets"],
    ),
    (
        "system:controller:service-controller",
        &[
            "R @ core : nodes services",
            "R @ discovery.k8s.io : endpointslices",
        ],
    ),
    (
        "system:controller:volumeattributesclass-protection-controller",
        &["R patch update @ storage.k8s.io : volumeattributesclasses"],
    ),
];

/// Returns the rules to remove from the default role of this name. A rule that differs from them in any way
/// is an administrator's.
pub fn retired_rules(role: &str) -> Vec<Value> {
    let matching = RETIRED.iter().filter(|(name, _)| *name == role);
    matching
        .flat_map(|(_, rules)| rules.iter().copied().map(rule))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_retired_rule_is_of_a_default_role_that_no_longer_has_it() {
        let objects = super::super::objects();
        for (name, _) in RETIRED {
            let mut named = objects
                .iter()
                .filter(|object| object["metadata"]["name"] == *name);
            let rules = named.find_map(|object| object["rules"].as_array()).expect(name);
            for retired in retired_rules(name) {
                assert!(!rules.contains(&retired), "{name}: {retired}");
            }
        }
    }
}
