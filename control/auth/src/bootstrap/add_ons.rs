//! The default roles of Kubernetes 1.37 that skiff itself does not use. Charts and add-ons bind to them.

use serde_json::{Value, json};

use super::{binding, controller_role, object, rule, subject};

/// Names and rules.
type Roles = &'static [(&'static str, &'static [&'static str])];

const CLUSTER_ROLES: Roles = &[
    (
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &["create @ certificates.k8s.io : certificatesigningrequests/nodeclient"],
    ),
    (
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &["create @ certificates.k8s.io : certificatesigningrequests/selfnodeclient"],
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        &["approve @ certificates.k8s.io : signers = kubernetes.io/kube-apiserver-client"],
    ),
    (
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &["approve @ certificates.k8s.io : signers = kubernetes.io/kube-apiserver-client-kubelet"],
    ),
    (
        "system:certificates.k8s.io:kubelet-serving-approver",
        &["approve @ certificates.k8s.io : signers = kubernetes.io/kubelet-serving"],
    ),
    (
        "system:certificates.k8s.io:legacy-unknown-approver",
        &["approve @ certificates.k8s.io : signers = kubernetes.io/legacy-unknown"],
    ),
    (
        "system:heapster",
        &[
            "R @ core : events namespaces nodes pods",
            "R @ extensions : deployments",
        ],
    ),
    ("system:kube-aggregator", &["R @ core : endpoints services"]),
    ("system:kube-dns", &["list watch @ core : endpoints services"]),
    (
        "system:kubelet-api-admin",
        &[
            "R @ core : nodes",
            "proxy @ core : nodes",
            "* @ core : nodes/log nodes/metrics nodes/proxy nodes/stats",
            "* @ core : nodes/configz nodes/healthz nodes/pods",
        ],
    ),
    (
        "system:node-bootstrapper",
        &["R create @ certificates.k8s.io : certificatesigningrequests"],
    ),
    (
        "system:node-problem-detector",
        &[
            "get @ core : nodes",
            "patch @ core : nodes/status",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "system:persistent-volume-provisioner",
        &[
            "R create delete @ core : persistentvolumes",
            "R update @ core : persistentvolumeclaims",
            "R @ storage.k8s.io : storageclasses",
            "watch @ core : events",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
];

/// The roles of controllers that skiff lacks, for a kube-controller-manager that runs them.
const OTHER_CONTROLLERS: Roles = &[
    (
        "device-taint-eviction-controller",
        &[
            "R delete @ core : pods",
            "patch update @ core : pods/status",
            "R @ resource.k8s.io : deviceclasses devicetaintrules resourceclaims resourceslices",
            "patch update @ resource.k8s.io : devicetaintrules/status",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "expand-controller",
        &[
            "R patch update @ core : persistentvolumes",
            "patch update @ core : persistentvolumeclaims/status",
            "R @ core : persistentvolumeclaims",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "kube-apiserver-serving-clustertrustbundle-publisher",
        &[
            "create delete list update watch @ certificates.k8s.io : clustertrustbundles",
            "attest @ certificates.k8s.io : signers = kubernetes.io/kube-apiserver-serving",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "legacy-service-account-token-cleaner",
        &[
            "get @ core : configmaps = kube-apiserver-legacy-service-account-token-tracking",
            "delete patch @ core : secrets",
        ],
    ),
    (
        "resource-claim-controller",
        &[
            "R @ core : pods",
            "update @ core : pods/finalizers",
            "R create delete @ resource.k8s.io : resourceclaims",
            "patch update @ resource.k8s.io : resourceclaims resourceclaims/status",
            "patch update @ resource.k8s.io : resourceclaims/binding",
            "patch update @ core : pods/status",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "route-controller",
        &[
            "list watch @ core : nodes",
            "patch @ core : nodes/status",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "selinux-warning-controller",
        &[
            "create patch update @ core events.k8s.io : events",
            "R @ core : persistentvolumes",
            "R @ core : persistentvolumeclaims",
            "R @ core : pods",
            "R @ storage.k8s.io : csidrivers",
        ],
    ),
    (
        "service-cidrs-controller",
        &[
            "R patch update @ networking.k8s.io : servicecidrs",
            "patch update @ networking.k8s.io : servicecidrs/finalizers",
            "patch update @ networking.k8s.io : servicecidrs/status",
            "R @ networking.k8s.io : ipaddresses",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "storage-version-migrator-controller",
        &[
            "list patch @ * : *",
            "get @ apiextensions.k8s.io : customresourcedefinitions",
            "patch @ apiextensions.k8s.io : customresourcedefinitions/status",
            "update @ storagemigration.k8s.io : storageversionmigrations/status",
        ],
    ),
    (
        "ttl-controller",
        &[
            "list patch update watch @ core : nodes",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
    (
        "validatingadmissionpolicy-status-controller",
        &[
            "R @ admissionregistration.k8s.io : validatingadmissionpolicies",
            "get patch update @ admissionregistration.k8s.io : validatingadmissionpolicies/status",
            "create patch update @ core events.k8s.io : events",
        ],
    ),
];

const KUBE_SYSTEM_ROLES: Roles = &[
    (
        "extension-apiserver-authentication-reader",
        &["R @ core : configmaps = extension-apiserver-authentication"],
    ),
    (
        "system::leader-locking-kube-controller-manager",
        &[
            "R create update @ coordination.k8s.io : leases",
            "R create update @ coordination.k8s.io : leasecandidates",
        ],
    ),
    (
        "system::leader-locking-kube-scheduler",
        &[
            "R create update @ coordination.k8s.io : leases",
            "R create update @ coordination.k8s.io : leasecandidates",
        ],
    ),
];

/// RoleBindings in kube-system: name, role and subjects.
const KUBE_SYSTEM_BINDINGS: &[(&str, &str, &[&str])] = &[
    (
        "system::extension-apiserver-authentication-reader",
        "extension-apiserver-authentication-reader",
        &["system:kube-controller-manager", "system:kube-scheduler"],
    ),
    (
        "system::leader-locking-kube-controller-manager",
        "system::leader-locking-kube-controller-manager",
        &[
            "system:kube-controller-manager",
            "ServiceAccount/kube-controller-manager",
            "ServiceAccount/leader-election-controller",
        ],
    ),
    (
        "system::leader-locking-kube-scheduler",
        "system::leader-locking-kube-scheduler",
        &["system:kube-scheduler", "ServiceAccount/kube-scheduler"],
    ),
];

pub(super) fn objects() -> Vec<Value> {
    let role = |kind: &str, namespace: &str, name: &str, rules: &[&str]| {
        let mut role = object(kind, namespace, name);
        role["rules"] = rules.iter().copied().map(rule).collect();
        role
    };
    let mut objects = vec![binding(
        "system:kube-dns",
        vec![subject("ServiceAccount/kube-dns")],
    )];
    for (name, rules) in CLUSTER_ROLES {
        objects.push(role("ClusterRole", "", name, rules));
    }
    for (name, rules) in OTHER_CONTROLLERS {
        objects.extend(controller_role(name, rules.iter().copied()));
    }
    for (name, rules) in KUBE_SYSTEM_ROLES {
        objects.push(role("Role", "kube-system", name, rules));
    }
    for (name, role, subjects) in KUBE_SYSTEM_BINDINGS {
        let mut binding = object("RoleBinding", "kube-system", name);
        binding["roleRef"] = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role});
        binding["subjects"] = subjects.iter().copied().map(subject).collect();
        objects.push(binding);
    }
    objects
}
