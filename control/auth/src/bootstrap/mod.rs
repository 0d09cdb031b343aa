//! The roles and bindings every Kubernetes cluster starts with (Kubernetes, "Default roles and role
//! bindings").
//!
//! A rule is written `verbs @ groups : resources`, or `verbs @ /paths`; `core` is the empty group, `R`, `W`
//! and `RW` stand for the read verbs, the write verbs, and both.
//!
//! A role grants no more than the role of that name in Kubernetes 1.37, and `docs/reference/security.md`
//! lists the roles that Kubernetes lacks. The controllers in the server's process do not pass through
//! authorization, so a role need not cover all that they do. Stored roles keep their rules: list one that you
//! narrow in `retired.rs`.

mod add_ons;
mod retired;

use serde_json::{Map, Value, json};

pub use self::retired::retired_rules;

const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];
const EVENTS: &str = "create patch update @ core events.k8s.io : events";

/// A ClusterRole: name, the role it is aggregated to (or empty), rules.
const CLUSTER_ROLES: &[(&str, &str, &[&str])] = &[
    ("cluster-admin", "", &["* @ * : *", "* @ *"]),
    (
        "system:discovery",
        "",
        &["get @ /api /api/* /apis /apis/* /healthz /livez /openapi /openapi/* /readyz /version /version/"],
    ),
    (
        "system:basic-user",
        "",
        &[
            "create @ authorization.k8s.io : selfsubjectaccessreviews selfsubjectrulesreviews",
            "create @ authentication.k8s.io : selfsubjectreviews",
        ],
    ),
    (
        "system:public-info-viewer",
        "",
        &["get @ /healthz /livez /readyz /version /version/"],
    ),
    (
        "system:monitoring",
        "",
        &[
            "get @ /healthz /healthz/* /livez /livez/* /metrics /metrics/slis /readyz /readyz/*",
            "get @ core : nodes/metrics",
            "get @ /flagz /statusz",
        ],
    ),
    (
        "system:cluster-trust-bundle-discovery",
        "",
        &["R @ certificates.k8s.io : clustertrustbundles"],
    ),
    (
        "system:service-account-issuer-discovery",
        "",
        &[
            "get @ /.well-known/openid-configuration /.well-known/openid-configuration/ /openid/v1/jwks /openid/v1/jwks/",
        ],
    ),
    (
        "system:auth-delegator",
        "",
        &[
            "create @ authentication.k8s.io : tokenreviews",
            "create @ authorization.k8s.io : subjectaccessreviews",
        ],
    ),
    (
        "system:aggregate-to-admin",
        "admin",
        &[
            "create @ authorization.k8s.io : localsubjectaccessreviews",
            "RW @ rbac.authorization.k8s.io : roles rolebindings",
        ],
    ),
    (
        "system:aggregate-to-edit",
        "edit",
        &[
            "R @ core : pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy",
            "impersonate @ core : serviceaccounts",
            "W @ core : pods pods/attach pods/exec pods/portforward pods/proxy",
            "create @ core : pods/eviction",
            "W @ core : configmaps events persistentvolumeclaims replicationcontrollers replicationcontrollers/scale \
             secrets serviceaccounts services services/proxy",
            "create @ core : serviceaccounts/token",
            "W @ apps : daemonsets deployments deployments/rollback deployments/scale replicasets replicasets/scale \
             statefulsets statefulsets/scale",
            "W @ autoscaling : horizontalpodautoscalers",
            "W @ batch : cronjobs jobs",
            "W @ networking.k8s.io : ingresses networkpolicies",
            "W @ policy : poddisruptionbudgets",
            "RW @ coordination.k8s.io : leases",
            "W @ resource.k8s.io : resourceclaims resourceclaimtemplates",
            "W @ events.k8s.io : events",
            // The `extensions` group is not served, but charts name it in Roles, and users can only grant
            // what they hold.
            "W @ extensions : daemonsets deployments deployments/rollback deployments/scale ingresses networkpolicies \
             replicasets replicasets/scale replicationcontrollers/scale",
        ],
    ),
    (
        "system:aggregate-to-view",
        "view",
        &[
            "R @ core : configmaps endpoints persistentvolumeclaims persistentvolumeclaims/status pods \
             replicationcontrollers replicationcontrollers/scale serviceaccounts services services/status",
            "R @ core : bindings events limitranges namespaces/status pods/log pods/status \
             replicationcontrollers/status resourcequotas resourcequotas/status",
            "R @ core : namespaces",
            "R @ events.k8s.io : events",
            "R @ discovery.k8s.io : endpointslices",
            "R @ apps : controllerrevisions daemonsets daemonsets/status deployments deployments/scale \
             deployments/status replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale \
             statefulsets/status",
            "R @ autoscaling : horizontalpodautoscalers horizontalpodautoscalers/status",
            "R @ batch : cronjobs cronjobs/status jobs jobs/status",
            "R @ networking.k8s.io : ingresses ingresses/status networkpolicies",
            "R @ policy : poddisruptionbudgets poddisruptionbudgets/status",
            "R @ resource.k8s.io : resourceclaims resourceclaims/status resourceclaimtemplates",
            "R @ extensions : daemonsets daemonsets/status deployments deployments/scale deployments/status ingresses \
             ingresses/status networkpolicies replicasets replicasets/scale replicasets/status \
             replicationcontrollers/scale",
        ],
    ),
    // The charts of metrics-server create `system:aggregated-metrics-reader`, and Helm refuses to take over
    // an existing object.
    (
        "system:skiff:metrics-reader",
        "view",
        &[
            "R @ metrics.k8s.io : nodes pods",
            // By name, so that an adapter that takes over the group decides who may read its other metrics.
            "get @ custom.metrics.k8s.io : ingresses.networking.k8s.io/requests_per_second pods/active_connections \
             pods/connections_per_second services/active_connections services/connections_per_second \
             services/requests_per_second",
        ],
    ),
    // This role is unbound, because the Node authorizer authorizes nodes. Administrators may bind it
    // themselves.
    (
        "system:node",
        "",
        &[
            "create @ authentication.k8s.io : tokenreviews",
            "create @ authorization.k8s.io : localsubjectaccessreviews subjectaccessreviews",
            "R @ core : services",
            "create get list watch @ core : nodes",
            "patch update @ core : nodes nodes/status",
            "create patch update @ core : events",
            "R @ core : pods",
            "delete @ core : pods",
            "patch update @ core : pods/status",
            "create @ core : pods/eviction",
            "R @ core : configmaps secrets",
            "get @ core : persistentvolumeclaims persistentvolumes",
            "create @ core : serviceaccounts/token",
            "create delete get patch update @ coordination.k8s.io : leases",
            "create @ core : pods",
            "get @ core : endpoints serviceaccounts",
            "get patch update @ core : persistentvolumeclaims/status",
            "R create @ certificates.k8s.io : certificatesigningrequests",
            "get @ storage.k8s.io : volumeattachments",
            "R @ storage.k8s.io : csidrivers",
            "create delete get patch update @ storage.k8s.io : csinodes",
            "R @ node.k8s.io : runtimeclasses",
            "get @ resource.k8s.io : resourceclaims",
            "deletecollection @ resource.k8s.io : resourceslices",
            "create patch update @ events.k8s.io : events",
            "R @ certificates.k8s.io : clustertrustbundles",
            "R create @ certificates.k8s.io : podcertificaterequests",
        ],
    ),
    (
        "system:node-proxier",
        "",
        &[
            "list watch @ core : endpoints services",
            "R @ core : nodes",
            "create patch update @ core events.k8s.io : events",
            "list watch @ discovery.k8s.io : endpointslices",
            "list watch @ networking.k8s.io : servicecidrs",
        ],
    ),
    (
        "system:kube-scheduler",
        "",
        &[
            "create patch update @ core events.k8s.io : events",
            "R @ core : nodes namespaces services replicationcontrollers persistentvolumeclaims persistentvolumes",
            "delete get list watch @ core : pods",
            "create @ core : bindings pods/binding",
            "patch update @ core : pods/status",
            "R @ apps : replicasets statefulsets",
            "R @ policy : poddisruptionbudgets",
            "create @ coordination.k8s.io : leases",
            "R update @ coordination.k8s.io : leases = kube-scheduler",
            "RW @ coordination.k8s.io : leasecandidates",
            "R @ extensions : replicasets",
            "update @ core : pods/finalizers",
            "create @ authentication.k8s.io : tokenreviews",
            "create @ authorization.k8s.io : subjectaccessreviews",
            "R @ storage.k8s.io : csidrivers csinodes csistoragecapacities volumeattachments",
            "R @ resource.k8s.io : deviceclasses resourceslices",
            "R patch update @ resource.k8s.io : resourceclaims resourceclaims/status",
            "create delete @ resource.k8s.io : resourceclaims",
            "patch update @ resource.k8s.io : resourceclaims/binding",
            "R @ resource.k8s.io : devicetaintrules",
        ],
    ),
    (
        "system:volume-scheduler",
        "",
        &[
            "R patch update @ core : persistentvolumeclaims persistentvolumes",
            "R @ storage.k8s.io : storageclasses",
        ],
    ),
    (
        "system:kube-controller-manager",
        "",
        &[
            "create patch update @ core events.k8s.io : events",
            "create @ core : secrets serviceaccounts serviceaccounts/token",
            "delete @ core : secrets",
            "get @ core : configmaps namespaces secrets serviceaccounts",
            "update @ core : secrets serviceaccounts",
            "create @ authentication.k8s.io : tokenreviews",
            "create @ authorization.k8s.io : subjectaccessreviews",
            "list watch @ * : *",
            "create @ coordination.k8s.io : leases",
            "get update @ coordination.k8s.io : leases = kube-controller-manager",
        ],
    ),
];

/// Controllers, each with the service account of its name in kube-system.
const CONTROLLERS: &[(&str, &[&str])] = &[
    (
        "deployment-controller",
        &[
            "R update @ apps : deployments",
            "update @ apps : deployments/finalizers deployments/status",
            "create delete R patch update @ apps : replicasets",
            "R update @ core : pods",
        ],
    ),
    (
        "replicaset-controller",
        &[
            "R update @ apps : replicasets",
            "update @ apps : replicasets/finalizers replicasets/status",
            "create delete list patch watch @ core : pods",
        ],
    ),
    (
        "replication-controller",
        &[
            "R update @ core : replicationcontrollers",
            "update @ core : replicationcontrollers/finalizers replicationcontrollers/status",
            "create delete list patch watch @ core : pods",
        ],
    ),
    (
        "statefulset-controller",
        &[
            "R @ apps : statefulsets",
            "update @ apps : statefulsets/finalizers statefulsets/status",
            "create delete R patch update @ apps : controllerrevisions",
            "create delete R patch update @ core : pods",
            "update @ core : pods/finalizers",
            "create R update @ core : persistentvolumeclaims",
            "delete @ core : persistentvolumeclaims",
        ],
    ),
    (
        "daemon-set-controller",
        &[
            "R @ apps : daemonsets",
            "update @ apps : daemonsets/finalizers daemonsets/status",
            "create delete R patch update @ apps : controllerrevisions",
            "list watch @ core : nodes",
            "create delete list patch watch @ core : pods",
            "create @ core : pods/binding",
        ],
    ),
    (
        "job-controller",
        &[
            "R patch update @ batch : jobs",
            "update @ batch : jobs/finalizers jobs/status",
            "create delete list patch watch @ core : pods",
        ],
    ),
    (
        "cronjob-controller",
        &[
            "R update @ batch : cronjobs",
            "update @ batch : cronjobs/finalizers cronjobs/status",
            "create delete R patch update @ batch : jobs",
            "delete list @ core : pods",
            "watch @ core : pods",
        ],
    ),
    ("ttl-after-finished-controller", &["delete R @ batch : jobs"]),
    (
        "resourcequota-controller",
        &["list watch @ * : *", "update @ core : resourcequotas/status"],
    ),
    (
        "persistent-volume-binder",
        &[
            "R update @ core : persistentvolumeclaims persistentvolumes",
            "update @ core : persistentvolumeclaims/status persistentvolumes/status",
            "list watch @ core : nodes",
            "R @ core : pods",
            "R @ storage.k8s.io : storageclasses",
            "create delete @ core : persistentvolumes pods",
            "watch @ core : events",
        ],
    ),
    (
        "attachdetach-controller",
        &[
            "list watch @ core : persistentvolumeclaims persistentvolumes",
            "R @ core : nodes",
            "patch update @ core : nodes/status",
            "list watch @ core : pods",
            "R create delete @ storage.k8s.io : volumeattachments",
            "R @ storage.k8s.io : csidrivers",
            "R @ storage.k8s.io : csinodes",
        ],
    ),
    (
        "pvc-protection-controller",
        &[
            "R update @ core : persistentvolumeclaims",
            "R @ core : pods",
            "update @ core : persistentvolumeclaims/status",
        ],
    ),
    (
        "pv-protection-controller",
        &["R update @ core : persistentvolumes"],
    ),
    (
        "volumeattributesclass-protection-controller",
        &[
            "R update @ storage.k8s.io : volumeattributesclasses",
            "R @ core : persistentvolumeclaims persistentvolumes",
        ],
    ),
    (
        "ephemeral-volume-controller",
        &[
            "R @ core : pods",
            "update @ core : pods/finalizers",
            "create R @ core : persistentvolumeclaims",
        ],
    ),
    (
        "local-volume-provisioner",
        &[
            "create delete R patch update @ core : persistentvolumes",
            "R patch update @ core : persistentvolumeclaims",
            "patch update @ core : persistentvolumeclaims/status",
            "R @ core : nodes",
            "R @ storage.k8s.io : storageclasses",
        ],
    ),
    (
        "volume-snapshot-controller",
        &[
            "create delete R @ core : persistentvolumeclaims",
            "R patch @ core : persistentvolumes",
            "R patch @ snapshot.storage.k8s.io : volumesnapshots",
            "create delete R patch @ snapshot.storage.k8s.io : volumesnapshotcontents",
            "patch @ snapshot.storage.k8s.io : volumesnapshotcontents/status volumesnapshots/status",
            "create R @ snapshot.storage.k8s.io : volumesnapshotclasses",
        ],
    ),
    (
        "volume-placement-controller",
        &[
            "R patch @ core : persistentvolumeclaims persistentvolumes",
            "delete R patch @ core : pods",
            "create @ core : pods/eviction",
            "patch @ core : pods/status",
            "R @ core : nodes",
            "R @ policy : poddisruptionbudgets",
            "R @ storage.k8s.io : storageclasses",
        ],
    ),
    (
        "endpointslice-controller",
        &[
            "R @ core : nodes pods services",
            "update @ core : services/finalizers",
            "create delete R update @ discovery.k8s.io : endpointslices",
        ],
    ),
    (
        "endpointslicemirroring-controller",
        &[
            "R @ core : endpoints services",
            "update @ core : endpoints/finalizers services/finalizers",
            "create delete R update @ discovery.k8s.io : endpointslices",
        ],
    ),
    (
        "acme-controller",
        &[
            "R @ core : events namespaces nodes",
            "create R update @ core : secrets",
            "create get patch @ core : configmaps",
            "R @ networking.k8s.io : ingressclasses ingresses",
            "R @ gateway.networking.k8s.io : gatewayclasses gateways grpcroutes httproutes listenersets tlsroutes",
        ],
    ),
    (
        "endpoint-controller",
        &[
            "R @ core : pods services",
            "create delete R update @ core : endpoints",
            "create @ core : endpoints/restricted",
        ],
    ),
    (
        "ingress-status-controller",
        &[
            "R @ core : nodes",
            "R @ networking.k8s.io : ingressclasses ingresses",
            "patch update @ networking.k8s.io : ingresses/status",
        ],
    ),
    (
        "gateway-controller",
        &[
            "R @ core : configmaps namespaces nodes secrets",
            "RW @ core : services",
            "R @ gateway.networking.k8s.io : *",
            "create delete @ gateway.networking.k8s.io : gatewayclasses",
            "patch @ gateway.networking.k8s.io : */status",
        ],
    ),
    (
        "service-controller",
        &[
            "list watch @ core : nodes",
            "R @ core : services",
            "patch update @ core : services/status",
        ],
    ),
    (
        "namespace-controller",
        &[
            "delete R @ core : namespaces",
            "update @ core : namespaces/finalize namespaces/status",
            "delete deletecollection get list @ * : *",
            "watch @ * : *",
        ],
    ),
    ("service-account-controller", &["create @ core : serviceaccounts"]),
    (
        "crd-controller",
        &[
            "R patch @ apiextensions.k8s.io : customresourcedefinitions customresourcedefinitions/status",
            "delete list @ * : *",
        ],
    ),
    (
        "certificate-controller",
        &[
            "R delete @ certificates.k8s.io : certificatesigningrequests",
            "update @ certificates.k8s.io : certificatesigningrequests/status",
            "sign @ certificates.k8s.io : signers = kubernetes.io/kube-apiserver-client \
             kubernetes.io/kube-apiserver-client-kubelet kubernetes.io/kubelet-serving",
            "approve @ certificates.k8s.io : signers = kubernetes.io/kube-apiserver-client-kubelet",
            "sign @ certificates.k8s.io : signers = kubernetes.io/legacy-unknown",
            "update @ certificates.k8s.io : certificatesigningrequests/approval",
            "create @ authorization.k8s.io : subjectaccessreviews",
        ],
    ),
    (
        "podcertificaterequestcleaner",
        &["R delete @ certificates.k8s.io : podcertificaterequests"],
    ),
    ("root-ca-cert-publisher", &["create update @ core : configmaps"]),
    ("generic-garbage-collector", &["delete R patch update @ * : *"]),
    (
        "node-controller",
        &[
            "delete get list patch update @ core : nodes",
            "patch update @ core : nodes/status",
            "patch update @ core : pods/status",
            "delete list @ core : pods",
            "watch @ core : nodes",
            "get watch @ core : pods",
            "R @ coordination.k8s.io : leases",
        ],
    ),
    (
        "disruption-controller",
        &[
            "R @ apps : deployments replicasets statefulsets",
            "R @ core : replicationcontrollers",
            "R @ policy : poddisruptionbudgets",
            "get @ * : */scale",
            "update @ policy : poddisruptionbudgets/status",
            "patch update @ core : pods/status",
        ],
    ),
    (
        "sleep-controller",
        &[
            "R @ core : nodes pods services",
            "update @ core : services/status",
            "get update @ * : */scale",
        ],
    ),
    (
        "horizontal-pod-autoscaler",
        &[
            "R @ autoscaling : horizontalpodautoscalers",
            "update @ autoscaling : horizontalpodautoscalers/status",
            "get update @ * : */scale",
            "list watch @ core : pods",
            "list watch @ metrics.k8s.io : pods",
            "R @ custom.metrics.k8s.io : *",
            "R @ external.metrics.k8s.io : *",
        ],
    ),
    (
        "clusterrole-aggregation-controller",
        &["escalate R patch update @ rbac.authorization.k8s.io : clusterroles"],
    ),
    (
        "pod-garbage-collector",
        &[
            "delete list watch @ core : pods",
            "get list @ core : nodes",
            "patch @ core : pods/status",
            "watch @ core : nodes",
        ],
    ),
];

/// The [`CONTROLLERS`] whose roles lack the rule [`EVENTS`], which all others have.
const WITHOUT_EVENTS: [&str; 4] = [
    "clusterrole-aggregation-controller",
    "namespace-controller",
    "pod-garbage-collector",
    "podcertificaterequestcleaner",
];

/// ClusterRoleBindings: the name of the binding and its role, and subjects (`Group/…` or `User/…`).
const CLUSTER_ROLE_BINDINGS: &[(&str, &[&str])] = &[
    ("cluster-admin", &["Group/system:masters"]),
    ("system:discovery", &["Group/system:authenticated"]),
    ("system:basic-user", &["Group/system:authenticated"]),
    (
        "system:public-info-viewer",
        &["Group/system:authenticated", "Group/system:unauthenticated"],
    ),
    ("system:monitoring", &["Group/system:monitoring"]),
    (
        "system:service-account-issuer-discovery",
        &["Group/system:serviceaccounts"],
    ),
    (
        "system:cluster-trust-bundle-discovery",
        &["Group/system:serviceaccounts"],
    ),
    ("system:node-proxier", &["User/system:kube-proxy"]),
    ("system:kube-scheduler", &["User/system:kube-scheduler"]),
    ("system:volume-scheduler", &["User/system:kube-scheduler"]),
    (
        "system:kube-controller-manager",
        &["User/system:kube-controller-manager"],
    ),
];

/// ClusterRoles, ClusterRoleBindings, Roles and RoleBindings to create at start, and to reconcile (unless
/// annotated `rbac.authorization.kubernetes.io/autoupdate: "false"`) at every start.
pub fn objects() -> Vec<Value> {
    let mut objects: Vec<Value> = CLUSTER_ROLES
        .iter()
        .map(|(name, aggregated_to, rules)| {
            let mut role = object("ClusterRole", "", name);
            if !aggregated_to.is_empty() {
                role["metadata"]["labels"][aggregate_label(aggregated_to)] = "true".into();
            }
            role["rules"] = rules.iter().map(|r| rule(r)).collect();
            role
        })
        .collect();
    // Each of these roles aggregates the next: `admin` includes the rules of `edit`, and `edit` those of
    // `view`.
    for (name, taken_in_by) in [("admin", None), ("edit", Some("admin")), ("view", Some("edit"))] {
        let mut role = object("ClusterRole", "", name);
        if let Some(by) = taken_in_by {
            role["metadata"]["labels"][aggregate_label(by)] = "true".into();
        }
        role["aggregationRule"] =
            json!({"clusterRoleSelectors": [{"matchLabels": {aggregate_label(name): "true"}}]});
        role["rules"] = aggregated_rules(name);
        objects.push(role);
    }
    for (name, subjects) in CLUSTER_ROLE_BINDINGS {
        objects.push(binding(name, subjects.iter().map(|s| subject(s)).collect()));
    }
    for (name, rules) in CONTROLLERS {
        let events = (!WITHOUT_EVENTS.contains(name)).then_some(EVENTS);
        objects.extend(controller_role(name, rules.iter().copied().chain(events)));
    }
    objects.extend(add_ons::objects());
    objects
}

/// Returns the role of a controller, and its binding to the controller's service account.
fn controller_role<'a>(name: &str, rules: impl Iterator<Item = &'a str>) -> [Value; 2] {
    let role_name = format!("system:controller:{name}");
    let mut role = object("ClusterRole", "", &role_name);
    role["rules"] = rules.map(rule).collect();
    let account = subject(&format!("ServiceAccount/{name}"));
    [role, binding(&role_name, vec![account])]
}

fn aggregate_label(role: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{role}")
}

/// The rules an aggregated role has at start, so that a reader of the object sees them.
fn aggregated_rules(name: &str) -> Value {
    let takes_in: &[&str] = match name {
        "admin" => &["admin", "edit", "view"],
        "edit" => &["edit", "view"],
        _ => &["view"],
    };
    let parts = CLUSTER_ROLES.iter().filter(|(_, to, _)| takes_in.contains(to));
    parts
        .flat_map(|(_, _, rules)| rules.iter())
        .map(|r| rule(r))
        .collect()
}

fn object(kind: &str, namespace: &str, name: &str) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {AUTOUPDATE: "true"},
    });
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": metadata})
}

fn binding(role: &str, subjects: Vec<Value>) -> Value {
    let mut binding = object("ClusterRoleBinding", "", role);
    binding["roleRef"] =
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
    binding["subjects"] = subjects.into();
    binding
}

fn subject(text: &str) -> Value {
    let (kind, name) = text.split_once('/').unwrap_or(("User", text));
    if kind == "ServiceAccount" {
        return json!({"kind": kind, "name": name, "namespace": "kube-system"});
    }
    json!({"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": name})
}

/// Parses one rule of the tables above.
fn rule(text: &str) -> Value {
    let words = |text: &str| -> Vec<String> { text.split_whitespace().map(str::to_owned).collect() };
    let (verbs, what) = text.split_once('@').unwrap_or((text, ""));
    let mut rule = Map::new();
    let verbs = words(verbs).into_iter().flat_map(|verb| match verb.as_str() {
        "R" => READ.iter().map(|v| (*v).to_owned()).collect(),
        "W" => WRITE.iter().map(|v| (*v).to_owned()).collect(),
        "RW" => READ.iter().chain(WRITE).map(|v| (*v).to_owned()).collect(),
        _ => vec![verb],
    });
    rule.insert("verbs".into(), verbs.collect());
    let Some((groups, resources)) = what.split_once(':') else {
        rule.insert("nonResourceURLs".into(), words(what).into());
        return rule.into();
    };
    let groups = words(groups)
        .into_iter()
        .map(|g| if g == "core" { String::new() } else { g });
    rule.insert("apiGroups".into(), groups.collect());
    let (resources, names) = resources.split_once('=').unwrap_or((resources, ""));
    rule.insert("resources".into(), words(resources).into());
    if !names.is_empty() {
        rule.insert("resourceNames".into(), words(names).into());
    }
    rule.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_binding_refers_to_a_role_and_names_are_unique() {
        let objects = objects();
        let names: BTreeSet<_> = objects
            .iter()
            .map(|o| (o["kind"].to_string(), o["metadata"]["name"].to_string()))
            .collect();
        assert_eq!(names.len(), objects.len());
        for binding in objects.iter().filter(|o| o["kind"] == "ClusterRoleBinding") {
            let role = (
                "\"ClusterRole\"".to_owned(),
                binding["roleRef"]["name"].to_string(),
            );
            assert!(names.contains(&role), "{role:?}");
        }
    }

    #[test]
    fn the_roles_that_charts_bind_to_exist() {
        let objects = objects();
        for name in [
            "system:auth-delegator",
            "extension-apiserver-authentication-reader",
            "system:certificates.k8s.io:kubelet-serving-approver",
            "system:controller:horizontal-pod-autoscaler",
            "system:kube-dns",
            "system:kubelet-api-admin",
            "system:node-problem-detector",
            "system:persistent-volume-provisioner",
        ] {
            let is_it = |object: &Value| object["metadata"]["name"] == name && object["rules"][0].is_object();
            assert!(objects.iter().any(is_it), "{name}");
        }
    }

    #[test]
    fn the_rule_notation_reads_as_written() {
        assert_eq!(
            rule("R create @ core apps : pods pods/log = a b"),
            json!({"verbs": ["get", "list", "watch", "create"], "apiGroups": ["", "apps"],
                "resources": ["pods", "pods/log"], "resourceNames": ["a", "b"]})
        );
        assert_eq!(
            rule("get @ /api /api/*"),
            json!({"verbs": ["get"], "nonResourceURLs": ["/api", "/api/*"]})
        );
        assert_eq!(rule("* @ *"), json!({"verbs": ["*"], "nonResourceURLs": ["*"]}));
        assert_eq!(
            rule("* @ * : *"),
            json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]})
        );
    }

    #[test]
    fn every_controller_role_is_bound_to_its_service_account() {
        let objects = objects();
        for role in objects.iter().filter(|object| object["kind"] == "ClusterRole") {
            let name = role["metadata"]["name"].as_str().unwrap();
            if let Some(account) = name.strip_prefix("system:controller:") {
                let subjects =
                    json!([{"kind": "ServiceAccount", "namespace": "kube-system", "name": account}]);
                let binds =
                    |object: &Value| object["roleRef"]["name"] == name && object["subjects"] == subjects;
                assert!(objects.iter().any(binds), "{name}");
            }
        }
    }
}
